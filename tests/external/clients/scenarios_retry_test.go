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
	config := longOrderedClaims()
	config.MaxDeliveries, config.DeadLetterTopic = new(1), new("dead")
	f.create(workerTopic, config)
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
	f.create(workerTopic, longOrderedClaims())
	expectRetryOfDeadLetter(t, f, "no dead-letter topic")
}

// deadLetterToSealedTopic asks for a dead letter that the server rejects in the result of its receipt.
func deadLetterToSealedTopic(t *testing.T, f *fixture) {
	f.create("dead", client.SubscriptionConfig{})
	config := longOrderedClaims()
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

// jitterOfBackoff has a backoff so long that the times of the failures cannot explain the spread of the next attempts.
func jitterOfBackoff(t *testing.T, f *fixture) {
	const backoff = 10 * time.Hour
	config := longClaims()
	config.Backoff, config.BackoffJitter = &[]float64{backoff.Seconds()}, new(0.5)
	f.create(workerTopic, config)
	f.send(numbered(jitteredMessages, "a")...)
	if spread := failWithJitter(t, f, f.URL(), backoff); spread < backoff/50 {
		t.Errorf("the next attempts are spread over only %v", spread)
	}
}

// jitterOfDefaultBackoff fails the messages ten times first, so that the default backoff is at its limit. The worker chooses these delays.
func jitterOfDefaultBackoff(t *testing.T, f *fixture) {
	const backoff = 600 * time.Second
	config := longClaims()
	config.BackoffJitter = new(0.5)
	f.create(workerTopic, config)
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
	g := f.startGateway()
	failWithJitter(t, f, g.url, backoff)
	var delays []float64
	for _, r := range g.received(isFailure) {
		if r.release.Delay == nil {
			t.Fatal("a release has no delay")
		}
		delays = append(delays, *r.release.Delay)
	}
	if low, high := slices.Min(delays), slices.Max(delays); low == high || low < backoff.Seconds()/2 || high > backoff.Seconds() {
		t.Errorf("the worker chose the delays %v, want them spread between %v and %v", delays, backoff/2, backoff)
	}
}

// failWithJitter fails every message once, and expects delays between half of the backoff and all of it. It returns the time from the
// earliest next attempt to the latest.
func failWithJitter(t *testing.T, f *fixture, endpoint string, backoff time.Duration) (spread time.Duration) {
	t.Helper()
	began := time.Now()
	consumer := f.worker.start(t, "consume", endpoint, f.handlerURL)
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
	expectValue(t, "waiting messages", len(delays), jitteredMessages)
	if slices.Min(delays) < backoff/2 || slices.Max(delays) > backoff+elapsed {
		t.Errorf("the failures of %v got the delays %v, want them between %v and %v", elapsed, delays, backoff/2, backoff)
	}
	return slices.Max(delays) - slices.Min(delays)
}
