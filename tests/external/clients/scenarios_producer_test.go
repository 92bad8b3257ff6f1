//go:build clients

package clients

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/sizelimit"
)

func producerScenarios() []scenario {
	return []scenario{
		{name: "shared flush", run: sharedFlush},
		{name: "flush after a failure", run: flushAfterFailure},
		{name: "flush ignores later messages", run: flushIgnoresLaterMessages},
		{name: "retry_for", run: retryForBoundsSend, cli: true},
		{name: "proxy limit", run: sendThroughLimit(sizelimit.AfterBody), cli: true},
		{name: "proxy limit with reset", run: sendThroughLimit(sizelimit.BeforeBody), cli: true},
		{name: "message above proxy limit", run: messageAboveLimit, cli: true},
	}
}

// rejection is an error response of Spillway that no SDK retries.
func rejection() page {
	return page{http.StatusForbidden, "application/json", `{"error": {"code": "forbidden", "message": "no right to send"}}`}
}

// startFlush starts a flush, and returns once that has ended or waits for the messages so far.
func startFlush(producer *program) {
	producer.t.Helper()
	before := len(producer.linesAfter("flush started"))
	producer.writeLines([]string{"flush"})
	producer.await("the flush to start", func() bool { return len(producer.linesAfter("flush started")) > before })
}

// flushResults waits until n flushes have ended, and returns "succeeded" or "failed" for each.
func flushResults(producer *program, n int) (results []string) {
	producer.t.Helper()
	producer.await("the flushes to end", func() bool {
		results = slices.DeleteFunc(producer.linesAfter("flush "), func(event string) bool { return event == "started" })
		return len(results) >= n
	})
	return results
}

// sharedFlush fails a message while two flushes wait for it.
func sharedFlush(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
	g := f.startGateway()
	respond := g.hold(isProduce)
	producer := f.worker.start(t, "produce", g.url)
	producer.writeLines([]string{"a lost"})
	startFlush(producer)
	startFlush(producer)
	respond(rejection())

	want := []string{"failed", "failed"}
	if f.name == "go" {
		want = []string{"failed", "succeeded"} // Producer.Flush is documented to report the failures since the last Flush
	}
	expectEqual(t, "flushes", sorted(flushResults(producer, 2)), want)
}

// flushAfterFailure expects a failure that nobody has seen to be reported by the next flush, and only by that one.
func flushAfterFailure(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
	g := f.startGateway()
	rejected := g.interceptOnce(isProduce, rejection())
	producer := f.worker.start(t, "produce", g.url)
	producer.writeLines([]string{"a lost"})
	producer.await("the rejection", rejected)
	producer.writeLines([]string{"b stored"})
	producer.await("the second message", func() bool { return len(f.stored(workerTopic)) == 1 })

	startFlush(producer)
	expectEqual(t, "flushes", flushResults(producer, 1), []string{"failed"})
	startFlush(producer)
	expectEqual(t, "flushes", flushResults(producer, 2), []string{"failed", "succeeded"})
}

// flushIgnoresLaterMessages expects a flush to return although a message that was sent after it gets no response.
func flushIgnoresLaterMessages(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
	g := f.startGateway()
	respond := g.hold(isProduce)
	producer := f.worker.start(t, "produce", g.url)
	producer.writeLines([]string{"a earlier"})
	g.await(producer, 1, isProduce) // the later message cannot join this batch
	startFlush(producer)
	producer.writeLines([]string{"a later"})
	startFlush(producer) // this one never ends, and only shows that the later message is queued
	respond(g.forward)

	expectEqual(t, "flushes", flushResults(producer, 1), []string{"succeeded"})
	expectEqual(t, "stored", f.stored(workerTopic), []string{"a earlier"})
}

// retryForBoundsSend expects retry_for to end an attempt that gets no response.
func retryForBoundsSend(t *testing.T, f *fixture) {
	withGrowingTimeout(t, f, 2*time.Second, func(f *fixture, retryFor time.Duration) error {
		f.create(workerTopic, client.SubscriptionConfig{})
		g := f.startGateway()
		g.intercept(isProduce, hang())
		producer := f.workerWith(settings{"retry_for": retryFor.Seconds()}).start(t, "produce", g.url)
		reference := f.startHungRequest()
		producer.writeLines(numbered(1, "a"))
		if producer.wait() == 0 {
			t.Fatal("the producer reported success")
		}
		return errors.Join(
			checkValue("the send lasted until the general request timeout", reference.finished.Load(), false),
			checkValue("the producer made an attempt", len(g.received(isProduce)) > 0, true))
	})
}

// proxyLimit is the default limit of nginx.
const proxyLimit = 1 << 20

// padded returns n messages of about 26 KB as "KEY BODY".
func padded(n int) []string {
	messages := numbered(n, "a", "b", "c")
	for i := range messages {
		messages[i] += strings.Repeat("-", 26_000)
	}
	return messages
}

// expectStoredInOrder compares the topic's messages with those that a worker was given, without printing their bodies.
func expectStoredInOrder(t *testing.T, f *fixture, want []string) {
	t.Helper()
	shorten := func(messages []string) (short []string) {
		for _, m := range messages {
			m = strings.TrimPrefix(m, " ") // the command line sends whole lines, without a key
			short = append(short, fmt.Sprintf("%.6s (%d bytes)", m, len(m)))
		}
		return byKey(short)
	}
	expectEqual(t, "stored", shorten(f.stored(workerTopic)), shorten(want))
}

// sendThroughLimit expects batches to be split for a proxy, and the producer to remember the limit.
func sendThroughLimit(mode sizelimit.Mode) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		f.create(workerTopic, client.SubscriptionConfig{})
		g := f.startGateway()
		respond := g.hold(isProduce) // full batches are queued meanwhile
		proxy := sizelimit.Start(t, g.url, proxyLimit, mode)
		messages := padded(800)
		producer := f.worker.start(t, "produce", proxy.URL)
		producer.writeLines(messages)
		respond(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			g.setRule(nil)
			g.forward.ServeHTTP(w, r)
		}))
		producer.expectExit(0)
		expectStoredInOrder(t, f, messages)
		// The messages fill 5 batches of 4 MiB. Without a memory, each would cause at least 3 refusals.
		if n := proxy.Refused(); n < 1 || n > 12 {
			t.Errorf("the proxy refused %d requests, want 1 to 12", n)
		}
	}
}

// messageAboveLimit expects only the message that no request can carry to fail, with an error that names the cause.
func messageAboveLimit(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
	proxy := sizelimit.Start(t, f.URL(), 40_000, sizelimit.AfterBody)
	messages := padded(10)
	producer := f.worker.start(t, "produce", proxy.URL)
	producer.writeLines(slices.Insert(slices.Clone(messages), 5, "a "+strings.Repeat("x", 50_000)))
	if producer.wait() == 0 {
		t.Error("the producer reported success")
	}
	producer.awaitOutput("a proxy or gateway refused the request")
	expectStoredInOrder(t, f, messages)
}
