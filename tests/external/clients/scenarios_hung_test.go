//go:build clients

package clients

import (
	"fmt"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

func hungHandlerScenarios() []scenario {
	return []scenario{
		{name: "handler hangs", run: handlerHangs},
		{name: "handler hangs with order", run: handlerHangsWithOrder},
		{name: "hung handler keeps its claim", run: hungHandlerKeepsClaim},
		{name: "hung handler is dead-lettered", run: operatorFreesKey(wire.ActionDeadLetter, true)},
		{name: "hung handler without a timeout is skipped", run: operatorFreesKey(wire.ActionSkip, false)},
	}
}

// timedWorker is a worker whose handlers have a timeout. On a busy machine any of them can exceed it, and its message then runs again.
type timedWorker struct {
	*program
	gateway *gateway
}

func (f *fixture) startTimedWorker(concurrency int) timedWorker {
	f.t.Helper()
	g := f.startGateway()
	return timedWorker{f.workerWith(settings{"concurrency": concurrency, "timeout": 2}).start(f.t, "consume", g.url, f.handlerURL), g}
}

// expectRetriesOnlyAfterTimeouts takes all deliveries of a subscription with long claims. The attempts of each message must count up
// from 1, and the worker must have failed none for another reason than its timeout.
func (w timedWorker) expectRetriesOnlyAfterTimeouts(deliveries ...[]delivery) {
	w.t.Helper()
	attempts := map[string]int{}
	for _, d := range slices.Concat(deliveries...) {
		attempts[d.id]++
		expectValue(w.t, "the attempt of "+d.message, d.attempt, attempts[d.id])
	}
	isTimeout := regexp.MustCompile(`(?i)timeout|timed out`)
	for _, r := range w.gateway.received(isFailure) {
		if !isTimeout.MatchString(r.release.Reason) {
			w.t.Errorf("the worker has failed a message with the reason %q", r.release.Reason)
		}
	}
}

// withoutRetries returns the messages of deliveries, but only one for consecutive attempts of the same message.
func withoutRetries(deliveries []delivery) []string { return slices.Compact(messagesOf(deliveries)) }

// handlerHangs lets the only handler of a worker ignore its timeout. A second worker must get the waiting messages.
func handlerHangs(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	first := f.startTimedWorker(1)
	messages, before, hung := f.blockInBacklog(first.program, "a")
	first.awaitOutput(hung.cancellation())

	second := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	meanwhile := f.drainTo(second, 1)
	others := slices.DeleteFunc(messages, func(m string) bool { return m == hung.message })
	expectEqual(t, "handled beside the hung handler", slices.Compact(sorted(messagesOf(slices.Concat(before, meanwhile)))), others)
	hung.succeed() // the attempt fails nevertheless, because of its timeout
	afterwards := f.drainTo(second, 0)
	expectEqual(t, "retried", withoutRetries(afterwards), []string{hung.message})
	first.expectRetriesOnlyAfterTimeouts(before, []delivery{hung}, meanwhile, afterwards)
}

// handlerHangsWithOrder expects a hung handler to keep its key, while the later messages of that key are released.
func handlerHangsWithOrder(t *testing.T, f *fixture) {
	f.create(workerTopic, longOrderedClaims())
	first := f.startTimedWorker(1)
	messages, before, hung := f.blockInBacklog(first.program, "a")
	first.awaitOutput(hung.cancellation())
	first.await("the release of the waiting messages", func() bool { return len(f.pending(wire.PendingInFlight)) <= 1 })

	second := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	f.send("b other")
	expectEqual(t, "handled while the key is blocked", f.handle(second, 1), []string{"b other"})
	hung.succeed() // the attempt fails nevertheless, because of its timeout
	afterwards := f.drainTo(second, 0)
	expectEqual(t, "handled", append(withoutRetries(before), withoutRetries(afterwards)...), messages)
	first.expectRetriesOnlyAfterTimeouts(before, []delivery{hung}, afterwards)
}

// hungHandlerKeepsClaim lets a handler ignore its timeout while its worker has free slots. The status must name its message, and
// the next attempt must wait for it.
func hungHandlerKeepsClaim(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	f.send("a hung")
	consumer := f.startTimedWorker(workerConcurrency)
	hung := f.next(consumer.program)
	consumer.await("the problem of the hung handler", func() bool {
		s, err := f.client.GetSubscription(t.Context(), workerTopic, workerSubscription)
		must(t, err)
		return slices.ContainsFunc(s.Status.Problems, func(p wire.Problem) bool {
			return p.Code == wire.ProblemHandlerOverdue && p.Message != nil && p.Message.ID == hung.id
		})
	})
	if running := f.pending(wire.PendingInFlight); len(running) != 1 || running[0].Attempts != 1 {
		t.Fatalf("%d messages are in flight, want the first attempt of the hung one", len(running))
	}

	f.send("b other")
	meanwhile := f.drainTo(consumer.program, 1)
	expectEqual(t, "handled meanwhile", withoutRetries(meanwhile), []string{"b other"})
	hung.succeed()
	afterwards := f.drainTo(consumer.program, 0)
	expectEqual(t, "retried", withoutRetries(afterwards), []string{"a hung"})
	consumer.expectRetriesOnlyAfterTimeouts([]delivery{hung}, meanwhile, afterwards)
	f.stopConsumer(consumer.program)
}

// operatorFreesKey removes the message of a hung handler. The same worker must then run the messages that it claimed behind it.
// It learns of the removal from an extension, so its claims are short.
func operatorFreesKey(action string, withTimeout bool) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		withGrowingTimeout(t, f, 2*time.Second, func(f *fixture, timeout time.Duration) error {
			config := longOrderedClaims()
			config.VisibilityTimeout = client.Seconds(4 * timeout)
			config.MaxDeliveries, config.DeadLetterTopic = new(5), new("dead")
			f.create("dead", client.SubscriptionConfig{})
			f.create(workerTopic, config)
			messages := numbered(4, "a")
			f.send(messages...)
			s := settings{"concurrency": workerConcurrency}
			if withTimeout {
				s["timeout"] = timeout.Seconds()
			}
			consumer := f.workerWith(s).start(t, "consume", f.URL(), f.handlerURL)
			f.handle(consumer, 1)
			hung := f.next(consumer)
			if err := checkValue("the second delivery", hung.message, messages[1]); err != nil {
				return err
			}
			if withTimeout {
				consumer.awaitOutput(hung.cancellation())
			}
			var lost error
			consumer.await("the ack of the first message", func() bool {
				lost = f.checkClaimKept(hung)
				return lost != nil || f.unfinished(workerTopic, workerSubscription) == 3
			})
			if lost != nil {
				return lost
			}

			_, err := f.client.ChangePending(t.Context(), workerTopic, workerSubscription, client.PendingRequest{Action: action, IDs: []string{hung.id}})
			must(t, err)
			followers := f.drain(consumer)
			hung.succeed()
			f.stopConsumer(consumer)
			// An expired claim can repeat messages, but cannot change the order in which they first arrive.
			var first []string
			for _, m := range followers {
				if m != hung.message && !slices.Contains(first, m) {
					first = append(first, m)
				}
			}
			expectEqual(t, "the order of the followers", first, messages[2:])
			return checkEqual("the followers", followers, messages[2:])
		})
	}
}

// checkClaimKept returns an error unless the first claim of a delivery's message still lasts.
func (f *fixture) checkClaimKept(d delivery) error {
	f.t.Helper()
	if !slices.ContainsFunc(f.pending(wire.PendingInFlight), func(m *client.PendingMessage) bool { return m.ID == d.id && m.Attempts == 1 }) {
		return fmt.Errorf("the claim of %q was lost", d.message)
	}
	return nil
}
