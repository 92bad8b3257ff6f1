//go:build clients

package clients

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
)

func healthScenarios() []scenario {
	return []scenario{
		{name: "health from start to stop", run: healthFromStartToStop},
		{name: "health in an outage", run: healthInOutage},
		{name: "health with a hung handler", run: healthWithHungHandler},
		{name: "health after a permanent error", run: healthAfterPermanentError},
	}
}

// health is a snapshot that a worker has printed.
type health struct {
	State             string
	Healthy, HasError bool
	Active, Waiting   int
}

// healthHistory returns the snapshots that a consumer has printed, and checks that each is consistent.
func healthHistory(consumer *program) []health {
	consumer.t.Helper()
	var history []health
	for _, line := range consumer.linesAfter("health ") {
		var h health
		must(consumer.t, json.Unmarshal([]byte(line), &h))
		needsError := h.State == "retrying" || h.State == "failed"
		if h.Healthy != (h.State == "running") || needsError && !h.HasError {
			consumer.t.Fatalf("inconsistent health: %+v", h)
		}
		history = append(history, h)
	}
	return history
}

// awaitHealth waits until the consumer's latest snapshot has the given state and numbers of messages.
func awaitHealth(consumer *program, state string, active, waiting int) {
	consumer.t.Helper()
	consumer.await(fmt.Sprintf("the state %s with %d active and %d waiting messages", state, active, waiting), func() bool {
		history := healthHistory(consumer)
		if len(history) == 0 {
			return false
		}
		h := history[len(history)-1]
		return h.State == state && h.Active == active && h.Waiting == waiting
	})
}

func healthFromStartToStop(t *testing.T, f *fixture) {
	f.create(workerTopic, longOrderedClaims())
	consumer := f.workerWith(settings{"health": true, "concurrency": 4}).start(t, "consume", f.URL(), f.handlerURL)
	awaitHealth(consumer, "running", 0, 0)
	if first := healthHistory(consumer)[0]; first != (health{State: "not_started"}) {
		t.Errorf("the health before the start is %+v", first)
	}

	f.send(numbered(3, "a")...)
	running := f.next(consumer)
	awaitHealth(consumer, "running", 1, 2)
	consumer.terminate()
	consumer.await("the state stopping", func() bool {
		return slices.ContainsFunc(healthHistory(consumer), func(h health) bool { return h.State == "stopping" })
	})
	running.succeed()
	consumer.expectExit(0)
	awaitHealth(consumer, "stopped", 0, 0)
}

// healthInOutage has one outage at the start and one later. Both must show long before retry_for has passed.
func healthInOutage(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
	g := f.startGateway()
	g.intercept(anyRequest, disconnect())
	consumer := f.workerWith(settings{"health": true, "wait": 1, "retry_for": 600}).start(t, "consume", g.url, f.handlerURL)
	awaitHealth(consumer, "retrying", 0, 0)
	if slices.ContainsFunc(healthHistory(consumer), func(h health) bool { return h.Healthy }) {
		t.Error("the consumer was healthy before its first response")
	}
	g.setRule(nil)
	awaitHealth(consumer, "running", 0, 0)

	g.intercept(anyRequest, htmlPage(http.StatusBadGateway))
	awaitHealth(consumer, "retrying", 0, 0)
	g.setRule(nil)
	awaitHealth(consumer, "running", 0, 0)
	consumer.stop()
}

func healthWithHungHandler(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	f.send("a hung")
	consumer := f.workerWith(settings{"health": true, "concurrency": 1, "timeout": 2}).start(t, "consume", f.URL(), f.handlerURL)
	hung := f.next(consumer)
	awaitHealth(consumer, "stalled", 1, 0)
	hung.fail()
	f.drain(consumer)
	awaitHealth(consumer, "running", 0, 0)
	consumer.stop()
}

// healthAfterPermanentError deletes the subscription. Unlike a proxy's status 404, Spillway's own must end the consumer.
func healthAfterPermanentError(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
	consumer := f.workerWith(settings{"health": true, "wait": 1}).start(t, "consume", f.URL(), f.handlerURL)
	awaitHealth(consumer, "running", 0, 0)
	must(t, f.client.DeleteSubscription(t.Context(), workerTopic, workerSubscription))
	consumer.expectFailure("error subscription_not_found: ")
	awaitHealth(consumer, "failed", 0, 0)
}
