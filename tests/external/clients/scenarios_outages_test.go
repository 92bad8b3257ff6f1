//go:build clients

package clients

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
)

func outageScenarios() []scenario {
	return []scenario{
		{name: "proxy pages for claims", run: proxyPages(isClaim), cli: true},
		{name: "proxy pages for acks", run: proxyPages(carriesAck), cli: true},
		{name: "proxy page for an extension", run: failedExtension(htmlPage(http.StatusNotFound)), cli: true},
		{name: "unanswered extension", run: failedExtension(hang()), cli: true},
		{name: "failed token refresh", run: failedTokenRefresh},
		{name: "claim expires while disconnected", run: claimExpires(disconnect())},
		{name: "claim expires with a hung server", run: claimExpires(hang())},
	}
}

// proxyPages gives a running consumer responses that do not come from Spillway, each for one of the matching requests.
func proxyPages(matches func(*request) bool) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		f.create(workerTopic, longClaims())
		g := f.startGateway()
		consumer := f.worker.start(t, "consume", g.url, f.handlerURL)
		f.expectWorking(consumer)
		for _, p := range []page{
			htmlPage(http.StatusNotFound),
			htmlPage(http.StatusRequestTimeout),
			htmlPage(http.StatusUnauthorized),
			htmlPage(http.StatusOK),
			{http.StatusForbidden, "application/json", `{"message": "Forbidden"}`},
			{http.StatusOK, "application/json", `{"messages": [`},
			{http.StatusOK, "application/json", `{"status": "maintenance"}`},
		} {
			t.Logf("responding with %v", p)
			served := g.interceptOnce(matches, p)
			f.expectWorking(consumer)
			consumer.await("the page to be served", served)
			f.expectWorking(consumer)
		}
		consumer.stop()
	}
}

// failedExtension passes the first extension of a claim to fault. The consumer must try again before the claim expires.
func failedExtension(fault http.Handler) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		// In the last round too, a request that hangs until the general request timeout loses the claim.
		withGrowingTimeout(t, f, 7*time.Second, func(f *fixture, visibility time.Duration) error {
			f.create(workerTopic, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(visibility)})
			g := f.startGateway()
			failed := g.interceptOnce(isExtension, fault)
			f.send("a long")
			// The consumer has free slots, so it would receive the message again if the claim expired.
			consumer := f.worker.start(t, "consume", g.url, f.handlerURL)
			running := f.next(consumer)
			original := f.pending("")[0]

			var lost error
			consumer.await("the claim to be extended", func() bool {
				extended := failed() && f.pending("")[0].ClaimExpiresAt > original.ClaimExpiresAt
				lost = f.checkClaimKept(running)
				return extended || lost != nil
			})
			cancelled := strings.Contains(consumer.output(), running.cancellation())
			running.succeed()
			repeated := f.drain(consumer)
			f.stopConsumer(consumer)
			return errors.Join(lost, checkValue("the handler was cancelled", cancelled, false), checkEqual("repeated", repeated, nil))
		})
	}
}

// failedTokenRefresh makes the function that signs requests fail while a consumer has a message to acknowledge.
func failedTokenRefresh(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	token := filepath.Join(t.TempDir(), "token")
	write(t, token, "old")
	g := f.startGateway()
	f.send("a first")
	consumer := f.workerWith(settings{"token_file": token, "wait": 1}).start(t, "consume", g.url, f.handlerURL)
	running := f.next(consumer)

	must(t, os.Remove(token))
	running.succeed()
	consumer.await("three failed refreshes", func() bool { return len(consumer.linesAfter("token refresh failed")) >= 3 })
	write(t, token+".new", "new")
	must(t, os.Rename(token+".new", token))

	f.expectWorking(consumer)
	consumer.stop()
	if unsigned := g.received(func(r *request) bool { return r.header.Get("Authorization") == "" }); len(unsigned) > 0 {
		t.Errorf("the request for %s had no token", unsigned[0].path)
	}
}

// claimExpires passes all requests to outage while a handler runs. The consumer must cancel the handler without hearing from the server.
func claimExpires(outage http.Handler) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		f.create(workerTopic, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(3 * time.Second)})
		g := f.startGateway()
		f.send("a long")
		consumer := f.workerWith(settings{"concurrency": 1, "wait": 1, "retry_for": 600}).start(t, "consume", g.url, f.handlerURL)
		running := f.next(consumer)
		g.intercept(anyRequest, outage)
		consumer.awaitOutput(running.cancellation())

		g.setRule(nil)
		running.fail()
		expectEqual(t, "handled after the outage", slices.Compact(f.drain(consumer)), []string{running.message})
		f.stopConsumer(consumer)
	}
}
