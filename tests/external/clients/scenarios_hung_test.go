//go:build clients

package clients

import (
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
		{name: "hung handler is dead-lettered", run: operatorFreesKey(wire.ActionDeadLetter, settings{"timeout": 1})},
		{name: "hung handler without a timeout is skipped", run: operatorFreesKey(wire.ActionSkip, settings{})},
	}
}

// handlerHangs lets the only handler of a worker ignore its timeout. A second worker must get the waiting messages.
func handlerHangs(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	messages := numbered(backlogSize, "a")
	f.send(messages...)
	first := f.workerWith(settings{"concurrency": 1, "timeout": 5}).start(t, "consume", f.URL(), f.handlerURL)
	handled, hung := f.blockWithLookahead(first)
	first.awaitOutput(hung.cancellation())

	second := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	handled = append(handled, f.succeedNext(second, len(messages)-len(handled)-1)...)
	hung.succeed() // the attempt fails nevertheless, because of its timeout
	handled = append(handled, f.succeedNext(second, 1)...)
	expectEqual(t, "handled", sorted(checkAttempts(t, handled, hung)), messages)
	expectEqual(t, "repeated", f.drain(second), nil)
}

// handlerHangsWithOrder expects a hung handler to keep its key, while the later messages of that key are released.
func handlerHangsWithOrder(t *testing.T, f *fixture) {
	config := longClaims()
	config.Ordering = client.Of(wire.OrderingKey)
	f.create(workerTopic, config)
	messages := numbered(backlogSize, "a")
	f.send(messages...)
	first := f.workerWith(settings{"concurrency": 1, "timeout": 5}).start(t, "consume", f.URL(), f.handlerURL)
	handled, hung := f.blockWithLookahead(first)
	first.awaitOutput(hung.cancellation())
	first.await("the release of the waiting messages", func() bool { return len(f.pending(wire.PendingInFlight)) <= 1 })

	second := f.worker.start(t, "consume", f.URL(), f.handlerURL)
	f.send("b other")
	expectEqual(t, "handled while the key is blocked", f.handle(second, 1), []string{"b other"})
	hung.succeed() // the attempt fails nevertheless, because of its timeout
	handled = append(handled, f.succeedNext(second, len(messages)-len(handled))...)
	expectEqual(t, "handled", checkAttempts(t, handled, hung), messages)
	expectEqual(t, "repeated", f.drain(second), nil)
}

// hungHandlerKeepsClaim lets a handler ignore its timeout while its worker has free slots. The status must name its message, and
// the next attempt must wait for it.
func hungHandlerKeepsClaim(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	f.send("a hung")
	consumer := f.workerWith(settings{"concurrency": workerConcurrency, "timeout": 2}).start(t, "consume", f.URL(), f.handlerURL)
	hung := f.next(consumer)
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
	expectEqual(t, "handled meanwhile", f.handle(consumer, 1), []string{"b other"})
	hung.succeed()
	expectEqual(t, "retried", checkAttempts(t, f.succeedNext(consumer, 1), hung), []string{"a hung"})
	f.stopConsumer(consumer)
}

// operatorFreesKey removes the message of a hung handler. The same worker must then run the messages that it claimed behind it.
func operatorFreesKey(action string, s settings) func(*testing.T, *fixture) {
	s["concurrency"] = workerConcurrency
	return func(t *testing.T, f *fixture) {
		f.create("dead", client.SubscriptionConfig{})
		f.create(workerTopic, client.SubscriptionConfig{
			Ordering: new(wire.OrderingKey), VisibilityTimeout: client.Seconds(10 * time.Second), DeadLetterTopic: new("dead"), MaxDeliveries: new(5),
		})
		messages := numbered(4, "a")
		f.send(messages...)
		consumer := f.workerWith(s).start(t, "consume", f.URL(), f.handlerURL)
		f.handle(consumer, 1)
		hung := f.next(consumer)
		if s["timeout"] != nil {
			consumer.awaitOutput(hung.cancellation())
		}
		consumer.await("the ack of the first message", func() bool { return f.unfinished(workerTopic, workerSubscription) == 3 })

		_, err := f.client.ChangePending(t.Context(), workerTopic, workerSubscription, client.PendingRequest{Action: action, IDs: []string{hung.id}})
		must(t, err)
		expectEqual(t, "the followers", f.drain(consumer), messages[2:])
		hung.succeed()
		f.stopConsumer(consumer)
	}
}
