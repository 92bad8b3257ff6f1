//go:build clients

package clients

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func retryScenarios() []scenario {
	return []scenario{
		{name: "postpone", run: postponeLastDelivery},
		{name: "dead letter without a topic", run: deadLetterWithoutTopic},
		{name: "dead letter to a sealed topic", run: deadLetterToSealedTopic},
		{name: "secrets in a reason", run: secretsInReason},
		{name: "jitter of the backoff", run: jitterOfBackoff},
		{name: "jitter of the default backoff", run: jitterOfDefaultBackoff},
	}
}

// postponeLastDelivery postpones the first message of a key twice, although it has only one delivery.
func postponeLastDelivery(t *testing.T, f *fixture) {
	f.create("dead", client.SubscriptionConfig{})
	f.create(workerTopic, client.SubscriptionConfig{
		Ordering: client.Of(wire.OrderingKey), MaxDeliveries: client.Of(1), DeadLetterTopic: client.Of("dead"),
	})
	messages := numbered(5, "a")
	f.send(messages...)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	d := f.next(consumer)
	for range 2 {
		postponedAt := time.Now()
		d.response <- withHeader("Postpone", "1", page{status: http.StatusOK})
		d = f.next(consumer)
		if waited := time.Since(postponedAt); d.message != messages[0] || d.attempt != 1 || waited < 990*time.Millisecond {
			t.Fatalf("attempt %d of %q came %v after the postponement", d.attempt, d.message, waited)
		}
		if reason := lastFailure(t, f, d.id); reason != queue.ReasonPostponed {
			t.Errorf("the reason is %q", reason)
		}
	}
	d.succeed()
	expectEqual(t, "the followers", f.drain(consumer), messages[1:])
	expectEqual(t, "dead letters", f.stored("dead"), nil)
	f.stopConsumer(consumer)
	if output := consumer.output(); strings.Contains(output, "fail") {
		t.Errorf("the worker has logged a failure:\n%s", output)
	}
}

// deadLetterWithoutTopic asks for a dead letter that the server rejects as a whole request.
func deadLetterWithoutTopic(t *testing.T, f *fixture) {
	config := longClaims()
	config.Ordering = new(wire.OrderingKey)
	f.create(workerTopic, config)
	expectRetryOfDeadLetter(t, f, "no dead-letter topic")
}

// deadLetterToSealedTopic asks for a dead letter that the server rejects in the result of its receipt.
func deadLetterToSealedTopic(t *testing.T, f *fixture) {
	f.create("dead", client.SubscriptionConfig{})
	config := longClaims()
	config.Ordering = new(wire.OrderingKey)
	config.MaxDeliveries, config.DeadLetterTopic = new(5), new("dead")
	f.create(workerTopic, config)
	_, err := f.client.SealTopic(t.Context(), "dead", client.SealOptions{})
	must(t, err)
	expectRetryOfDeadLetter(t, f, "sealed")
}

// expectRetryOfDeadLetter asks for a dead letter for the first message of a key. The worker must report the rejection, and retry the
// message after the default backoff and before the others of its key.
func expectRetryOfDeadLetter(t *testing.T, f *fixture, rejection string) {
	t.Helper()
	const reason = "invalid JSON"
	messages := numbered(3, "a")
	f.send(messages...)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	d := f.next(consumer)
	failedAt := time.Now()
	d.response <- withHeader("Dead-Letter", reason, page{status: http.StatusOK})
	d = f.next(consumer)
	if waited := time.Since(failedAt); d.message != messages[0] || d.attempt != 2 || waited < 990*time.Millisecond {
		t.Fatalf("attempt %d of %q came %v after the failure", d.attempt, d.message, waited)
	}
	if got := lastFailure(t, f, d.id); got != reason {
		t.Errorf("the reason is %q, want %q", got, reason)
	}
	consumer.awaitOutput(rejection)
	d.succeed()
	expectEqual(t, "the followers", f.drain(consumer), messages[1:])
	f.stopConsumer(consumer)
}

// secretsInReason gives a reason that has a password of the worker's environment and a signed URL.
func secretsInReason(t *testing.T, f *fixture) {
	const database = "postgres://app:correct-horse@db/shop" // #nosec G101 -- of no database
	f.create(workerTopic, longClaims())
	f.send("a job")
	f.worker.env = append(f.worker.env, "DATABASE_URL="+database)
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	f.next(consumer).response <- withHeader("Dead-Letter", database+" http://host/body?signature=c2lnbmVk", page{status: http.StatusOK})
	retried := f.next(consumer) // there is no dead-letter topic
	expectValue(t, "the reason", lastFailure(t, f, retried.id), "postgres://app:***@db/shop http://host/body?signature=***")
	retried.succeed()
	f.stopConsumer(consumer)
	if output := consumer.output(); strings.Contains(output, "correct-horse") || strings.Contains(output, "c2lnbmVk") {
		t.Errorf("the worker has logged a secret:\n%s", output)
	}
}

const jitteredMessages = 12

func jitterOfBackoff(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{Backoff: &[]float64{1000}, BackoffJitter: client.Of(0.5)})
	f.send(numbered(jitteredMessages, "a")...)
	expectJitter(t, f, 1000*time.Second)
}

// jitterOfDefaultBackoff fails the messages ten times first, so that the default backoff is long enough to be measured.
func jitterOfDefaultBackoff(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{BackoffJitter: client.Of(0.5)})
	f.send(numbered(jitteredMessages, "a")...)
	for range 10 {
		var receipts []client.Receipt
		for len(receipts) < jitteredMessages {
			claimed, err := f.client.Claim(t.Context(), workerTopic, workerSubscription, client.ClaimOptions{MaxMessages: jitteredMessages})
			must(t, err)
			for _, m := range claimed {
				receipts = append(receipts, m.Receipt)
			}
		}
		_, err := f.client.Release(t.Context(), workerTopic, workerSubscription, receipts, client.ReleaseOptions{})
		must(t, err)
	}
	expectJitter(t, f, 600*time.Second)
}

// expectJitter fails every message once, and expects the delays to be spread between half of the backoff and all of it.
func expectJitter(t *testing.T, f *fixture, backoff time.Duration) {
	t.Helper()
	began := time.Now()
	consumer := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	for range jitteredMessages {
		f.next(consumer).fail()
	}
	// A stop would excuse the failures that are not released yet.
	consumer.await("the releases", func() bool { return len(f.pending(wire.PendingInFlight)) == 0 })
	f.stopConsumer(consumer)
	elapsed := time.Since(began)
	var delays []time.Duration
	for _, m := range f.pending(wire.PendingWaiting) {
		delays = append(delays, m.NextAttemptAt.Millis().Time().Sub(began))
	}
	if len(delays) != jitteredMessages || slices.Min(delays) < backoff/2 || slices.Max(delays) > backoff+elapsed ||
		slices.Max(delays)-slices.Min(delays) <= elapsed {
		t.Errorf("the failures of %v got the delays %v, want them spread between %v and %v", elapsed, delays, backoff/2, backoff)
	}
}
