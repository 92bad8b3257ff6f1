//go:build clients

package clients

import (
	"fmt"
	"net/http"
	"path"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func stopScenarios() []scenario {
	return []scenario{
		{name: "orderly stop", run: orderlyStop},
		{name: "stop keeps reasons", run: stopKeepsReasons, cli: true},
		{name: "failure during a stop", run: failureDuringStop, cli: true},
		{name: "dead letter during a stop", run: deadLetterDuringStop},
		{name: "stop ends the poll", run: stopEndsPoll, cli: true},
		{name: "stop behind a proxy", run: stopBehindProxy, cli: true},
		{name: "stop with a hung server", run: stopWithHungServer},
		{name: "stop with a hung handler", run: stopWithHungHandler},
		{name: "stop with a hung handler of a key", run: stopWithHungHandlerOfKey},
		{name: "drain timeout", run: drainTimeout},
		{name: "drain timeout with ordering", run: drainTimeoutWithOrdering},
	}
}

// orderlyStop stops a consumer whose handlers are all busy, while the subscription has further messages.
func orderlyStop(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	messages := numbered(30, "a", "b", "c")
	f.produce(messages)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	var running []delivery
	for range workerConcurrency {
		running = append(running, f.next(consumer))
	}
	consumer.terminate()
	consumer.awaitOutput("stopping\n")
	var seen []string
	for _, d := range running {
		seen = append(seen, d.message)
		d.succeed()
	}
	consumer.expectExit(0) // a handler that started after the signal would block this

	rest, err := f.client.Claim(t.Context(), workerTopic, workerSubscription, client.ClaimOptions{MaxMessages: len(messages)})
	must(t, err)
	for _, m := range rest {
		seen = append(seen, fmt.Sprintf("%s %s", m.Key, m.Body))
		if m.Attempt != 1 {
			t.Errorf("the stop counted a delivery of %s: this is attempt %d", m.Body, m.Attempt)
		}
	}
	expectEqual(t, "handled or available", sorted(seen), sorted(messages))
	if n := f.unfinished(workerTopic, workerSubscription); n != uint64(len(rest)) {
		t.Errorf("%d messages are unfinished, want the %d that no handler received", n, len(rest))
	}
}

// stopKeepsReasons stops a consumer that holds unstarted messages which have failed before. Their attempts and reasons must not change.
func stopKeepsReasons(t *testing.T, f *fixture) {
	const reason = "KeyError: 'email'"
	// No message can be added once the consumer runs. A handler that is too slow for a lookahead takes longer than wait.Limit for these.
	const backlogSize = 400
	f.create(workerTopic, longClaims())
	f.send(numbered(backlogSize, "a")...)
	claimed, err := f.client.Claim(t.Context(), workerTopic, workerSubscription, client.ClaimOptions{MaxMessages: backlogSize})
	must(t, err)
	var receipts []client.Receipt
	for _, m := range claimed {
		receipts = append(receipts, m.Receipt)
	}
	_, err = f.client.Release(t.Context(), workerTopic, workerSubscription, receipts, client.ReleaseOptions{Reason: reason})
	must(t, err)

	g := f.startGateway()
	consumer := f.workerWith(settings{"concurrency": 1}).start(t, "consume", g.url, f.handlerURL)
	_, blocked := f.blockWithLookahead(consumer, func(int) {})
	consumer.terminate()
	g.await(consumer, 1, isExcuse)
	blocked.succeed()
	f.expectCleanExit(consumer)

	rest := f.pending("")
	if len(rest) == 0 {
		t.Fatal("the consumer handled every message despite the stop")
	}
	for _, m := range rest {
		if m.State != wire.PendingWaiting || m.Attempts != 1 || m.Reason != reason {
			t.Fatalf("got %+v, want a released message with 1 attempt and the reason %q", m, reason)
		}
	}
}

// failureDuringStop fails a handler on its last attempt once its worker is stopping, as a child that got the same signal does.
func failureDuringStop(t *testing.T, f *fixture) {
	f.endDuringStop(page{status: http.StatusInternalServerError})
	expectEqual(t, "dead letters", f.stored("dead"), nil)
	second := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	expectEqual(t, "handled", checkAttempts(t, f.succeedNext(second, 1)), []string{"a job"})
	f.stopConsumer(second)
}

func deadLetterDuringStop(t *testing.T, f *fixture) {
	f.endDuringStop(withHeader("Dead-Letter", "declined", page{status: http.StatusOK}))
	expectEqual(t, "dead letters", f.stored("dead"), []string{"a job"})
}

// endDuringStop stops a consumer that runs a message with one delivery, and then ends its handler with the given response.
func (f *fixture) endDuringStop(response http.Handler) {
	f.t.Helper()
	f.create("dead", client.SubscriptionConfig{})
	config := longClaims()
	config.MaxDeliveries, config.DeadLetterTopic = new(1), new("dead")
	f.create(workerTopic, config)
	f.send("a job")
	g := f.startGateway()
	consumer := f.worker.start(f.t, "consume", g.url, f.handlerURL)
	running := f.next(consumer)
	consumer.terminate()
	g.await(consumer, 1, isExcuse)
	running.response <- response
	consumer.expectExit(consumer.stopStatus)
}

// stopEndsPoll stops an idle consumer, which must ask the server to end its long poll.
func stopEndsPoll(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	g := f.startGateway()
	consumer := f.workerWith(settings{"wait": 20}).start(t, "consume", g.url, f.handlerURL)
	g.await(consumer, 1, isLongPoll)
	consumer.stop()

	ended := path.Base(g.await(consumer, 1, isEndPoll)[0].path)
	polls := g.received(isLongPoll)
	if id := polls[len(polls)-1].header.Get(wire.HeaderPollID); ended != id {
		t.Errorf("the consumer ended the poll %q, but its last poll was %q", ended, id)
	}
}

// stopBehindProxy stops an idle consumer whose long poll cannot be ended and continues after a disconnect, as on Lambda. That poll then
// claims a message that has only one delivery.
func stopBehindProxy(t *testing.T, f *fixture) {
	f.create("dead", client.SubscriptionConfig{})
	config := longClaims()
	config.MaxDeliveries, config.DeadLetterTopic = new(1), new("dead")
	f.create(workerTopic, config)
	g := f.startGateway()
	ignoreDisconnect := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { g.forward.ServeHTTP(w, r.WithContext(t.Context())) })
	g.setRule(func(r *request) http.Handler {
		if isEndPoll(r) {
			return htmlPage(http.StatusMethodNotAllowed)
		}
		return ignoreDisconnect
	})
	consumer := f.workerWith(settings{"wait": 20}).start(t, "consume", g.url, f.handlerURL)
	poll := g.await(consumer, 1, isLongPoll)[0]
	consumer.terminate()
	g.await(consumer, 1, isEndPoll)
	time.Sleep(500 * time.Millisecond) // gives a faulty consumer time to abandon its poll; a correct one passes with any delay
	f.send("a late")
	consumer.expectExit(consumer.stopStatus)
	wait.For(t, "the poll to finish", poll.finished.Load)

	available, err := f.client.Claim(t.Context(), workerTopic, workerSubscription, client.ClaimOptions{})
	must(t, err)
	if len(available) != 1 || available[0].Attempt != 1 {
		t.Errorf("the stop used up the message's delivery: %d messages are available", len(available))
	}
	expectEqual(t, "dead letters", f.stored("dead"), nil)
}

// stopWithHungServer stops a consumer whose claim request and last ack get no response. Its previous claim was full, as in a backlog.
// Without a drain timeout, it would retry the acks for as long as their claims last.
func stopWithHungServer(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	g := f.startGateway()
	f.send(numbered(2, "a")...)
	consumer := f.workerWith(settings{"concurrency": 2, "max_messages": 2, "drain_timeout": 30}).start(t, "consume", g.url, f.handlerURL)
	first := f.next(consumer)
	last := f.next(consumer)
	reference := f.startHungRequest()
	g.intercept(anyRequest, hang())
	claims := len(g.received(isClaim))
	first.succeed()
	g.await(consumer, claims+1, isClaim)

	consumer.terminate()
	last.succeed()
	consumer.wait()
	if reference.finished.Load() {
		t.Error("the stop lasted until the general request timeout")
	}
	if len(g.received(carriesAck)) == 0 {
		t.Error("the consumer did not attempt to acknowledge its messages")
	}
}

func stopWithHungHandler(t *testing.T, f *fixture) {
	expectHungHandlerKeepsClaim(t, f, longClaims())
}

func stopWithHungHandlerOfKey(t *testing.T, f *fixture) {
	expectHungHandlerKeepsClaim(t, f, longOrderedClaims())
}

// expectHungHandlerKeepsClaim stops a consumer whose handler ignores its cancellation. After a release, another worker would
// handle the message while that handler is still running.
func expectHungHandlerKeepsClaim(t *testing.T, f *fixture, config client.SubscriptionConfig) {
	t.Helper()
	f.create(workerTopic, config)
	f.send("a hung")
	consumer := f.workerWith(settings{"drain_timeout": 1}).start(t, "consume", f.URL(), f.handlerURL)
	hung := f.next(consumer)
	consumer.terminate()
	consumer.awaitOutput(hung.cancellation())
	consumer.awaitOutput("run returned\n")
	if len(f.pending(wire.PendingInFlight)) != 1 {
		t.Error("the message of the hung handler was acknowledged or released")
	}
}

func drainTimeout(t *testing.T, f *fixture) {
	expectUncountedCancellation(t, f, longClaims(), numbered(2, "a", "b"))
}

func drainTimeoutWithOrdering(t *testing.T, f *fixture) {
	expectUncountedCancellation(t, f, longOrderedClaims(), numbered(6, "a", "b"))
}

// expectUncountedCancellation stops a consumer whose handlers for the keys a and b run until they are cancelled. Their messages have
// only one delivery, and must be available again at once.
func expectUncountedCancellation(t *testing.T, f *fixture, config client.SubscriptionConfig, messages []string) {
	t.Helper()
	f.create("dead", client.SubscriptionConfig{})
	config.MaxDeliveries, config.DeadLetterTopic = new(1), new("dead")
	f.create(workerTopic, config)
	f.send(messages...)
	consumer := f.workerWith(settings{"concurrency": workerConcurrency, "drain_timeout": 1}).start(t, "await-cancellation", f.URL())
	consumer.awaitOutput("handling a\n")
	consumer.awaitOutput("handling b\n")
	consumer.stop()

	expectEqual(t, "dead letters", f.stored("dead"), nil)
	claimed, err := f.client.Claim(t.Context(), workerTopic, workerSubscription, client.ClaimOptions{MaxMessages: len(messages)})
	must(t, err)
	var available []string
	for _, m := range claimed {
		available = append(available, fmt.Sprintf("%s %s", m.Key, m.Body))
		if m.Attempt != 1 {
			t.Errorf("the stop counted a delivery of %s: this is attempt %d", m.Body, m.Attempt)
		}
	}
	expectEqual(t, "available", byKey(available), byKey(messages))
}
