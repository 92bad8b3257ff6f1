//go:build clients

package clients

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

func deliveryScenarios() []scenario {
	return []scenario{
		{name: "failing handlers", run: failingHandlers},
		{name: "slow key", run: slowKey},
		{name: "server restart", run: serverRestart},
		{name: "long retry", run: longRetry},
		{name: "throwing hooks", run: throwingHooks},
	}
}

// failingHandlers fails 5% of the messages twice, on a subscription without a backoff.
func failingHandlers(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	messages := numbered(200, "a", "b", "c")
	f.produce(messages)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)

	var handled []string
	failedAt := map[string]time.Time{}
	for len(handled) < len(messages) {
		d := f.next(consumer)
		if at, failed := failedAt[d.message]; failed {
			// This is a lower bound, so a slow machine cannot break it. The server rounds times to milliseconds.
			if waited, want := time.Since(at), time.Second<<(d.attempt-2); waited < want-10*time.Millisecond {
				t.Errorf("attempt %d of %q came %v after the failure, want at least %v", d.attempt, d.message, waited, want)
			}
			if reason := lastFailure(t, f, d.id); reason != f.failure {
				t.Errorf("the reason of %q is %q, want %q", d.message, reason, f.failure)
			}
		}
		if slices.Index(messages, d.message)%20 == 0 && d.attempt <= 2 {
			failedAt[d.message] = time.Now()
			d.fail()
			continue
		}
		handled = append(handled, d.message)
		d.succeed()
	}
	if len(failedAt) != len(messages)/20 {
		t.Errorf("%d messages failed, want %d", len(failedAt), len(messages)/20)
	}
	expectEqual(t, "handled", sorted(append(handled, f.drain(consumer)...)), sorted(messages))
	f.stopConsumer(consumer)
}

// lastFailure returns the reason that the server has recorded for a pending message.
func lastFailure(t *testing.T, f *fixture, id string) string {
	t.Helper()
	for _, m := range f.pending("") {
		if m.ID == id {
			return m.Reason
		}
	}
	t.Fatalf("message %s is not pending", id)
	return ""
}

// slowKey blocks the first message of one key until all messages of the other keys are handled and acknowledged.
func slowKey(t *testing.T, f *fixture) {
	f.create(workerTopic, longOrderedClaims())
	const perKey = 20
	slow, others := numbered(perKey, "slow"), numbered(5*perKey, "a", "b", "c", "d", "e")
	f.produce(slow)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	blocked := f.next(consumer)
	f.produce(others) // only now, so that the consumer has to claim again while its handler is running

	handled := f.handle(consumer, len(others))
	expectEqual(t, "handled while the slow key is blocked", byKey(handled), byKey(others))
	consumer.await("the other keys' acknowledgements", func() bool { return f.unfinished(workerTopic, workerSubscription) == perKey })
	blocked.succeed()
	expectEqual(t, "the slow key", append([]string{blocked.message}, f.drain(consumer)...), slow)
	f.stopConsumer(consumer)
}

// serverRestart kills the server while a handler is running, and after a batch is stored but before the producer has the response.
func serverRestart(t *testing.T, f *fixture) {
	// A claim whose response the kill destroys hides its messages for this long.
	f.create(workerTopic, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(3 * time.Second)})
	var loseResponse atomic.Bool
	stored, killed := make(chan struct{}), make(chan struct{})
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: f.Addr})
	forward.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost || !loseResponse.CompareAndSwap(true, false) {
			forward.ServeHTTP(w, r)
			return
		}
		forward.ServeHTTP(httptest.NewRecorder(), r)
		close(stored)
		select {
		case <-killed:
		case <-t.Context().Done():
		}
		panic(http.ErrAbortHandler)
	}))
	t.Cleanup(gateway.Close)

	messages := numbered(150, "a", "b", "c")
	producer, consumer := f.worker.start(t, "produce", gateway.URL), f.worker.start(t, "consume", f.URL(), f.handlerURL)
	producer.writeLines(messages[:50])
	handled := f.handle(consumer, 49)
	running := f.next(consumer)
	loseResponse.Store(true)
	producer.writeLines(messages[50:100])
	wait.Receive(t, "a batch to be stored", stored)

	f.Kill()
	close(killed)
	running.succeed()
	producer.writeLines(messages[100:])
	f.Start()

	producer.expectExit(0)
	expectEqual(t, "stored", byKey(f.stored(workerTopic)), byKey(messages))
	// Delivery is at least once, so a message may have been handled twice.
	handled = slices.Concat(handled, []string{running.message}, f.drain(consumer))
	expectEqual(t, "handled", slices.Compact(sorted(handled)), sorted(messages))
	f.stopConsumer(consumer)
}

// longRetry has a handler ask for a longer delay than a claim can last.
func longRetry(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	f.send("a tomorrow")
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	start := time.Now()
	f.next(consumer).retryAfter(24 * time.Hour)

	var waiting []*client.PendingMessage
	consumer.await("the release", func() bool {
		waiting = f.pending(wire.PendingWaiting)
		return len(waiting) == 1
	})
	if delay := waiting[0].NextAttemptAt.Millis().Time().Sub(start); delay < 24*time.Hour-time.Second {
		t.Fatalf("the message waits for %v, want a day", delay)
	}
	f.stopConsumer(consumer)
}

// throwingHooks triggers hooks that throw, with a server's warning, a failed handler and a proxy's error page.
func throwingHooks(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	g := f.startGateway()
	g.intercept(isClaim, withHeader(wire.HeaderWarning, "a warning", g.forward))
	f.send("a flaky")
	consumer := f.workerWith(settings{"throwing_hooks": true}).start(t, "consume", g.url, f.handlerURL)
	first := f.next(consumer)
	g.interceptOnce(isClaim, htmlPage(http.StatusNotFound))
	first.fail()

	second := f.next(consumer)
	if reason := lastFailure(t, f, second.id); reason != f.failure {
		t.Errorf("the reason is %q, want the handler's %q", reason, f.failure)
	}
	second.succeed()
	f.expectWorking(consumer)
	f.stopConsumer(consumer)
	if !strings.Contains(consumer.output(), "HookError") {
		t.Error("the failure of the hooks was not logged")
	}
}
