//go:build clients

package clients

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/targets"
)

func claimScenarios() []scenario {
	return []scenario{
		{name: "ten slow jobs", run: tenSlowJobs, cli: true},
		{name: "idle after fast jobs", run: idleAfterFastJobs},
		{name: "one free slot", run: oneFreeSlot, cli: true},
		{name: "fast jobs", run: fastJobs, cli: true},
		{name: "max_messages", run: maxMessagesLimitsClaims, cli: true},
		{name: "handler turns slow", run: handlerTurnsSlow(wire.OrderingNone), cli: true},
		{name: "handler turns slow with order", run: handlerTurnsSlow(wire.OrderingKey), cli: true},
		{name: "blocking handlers", run: blockingHandlers},
	}
}

// tenSlowJobs sends ten jobs in one batch to ten idle workers with default settings. No job ends before all have started.
func tenSlowJobs(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	messages := numbered(10, "a")
	consumers, gateways := make([]*program, len(messages)), make([]*gateway, len(messages))
	for i := range consumers {
		gateways[i] = f.startGateway()
		consumers[i] = f.workerWith(settings{}).start(t, "consume", gateways[i].url, f.handlerURL)
	}
	for i, g := range gateways {
		// Giving messages back would spread the jobs too, but only after a delay.
		if size := g.await(consumers[i], 1, isClaim)[0].claim.MaxMessages; size == 0 || size >= len(messages) {
			t.Fatalf("a worker that has handled nothing claims with max_messages=%d, want its free slots", size)
		}
	}
	f.send(messages...)

	var running []delivery
	for range messages {
		running = append(running, f.next(consumers[0]))
	}
	for _, d := range running {
		d.succeed()
	}
	expectEqual(t, "running at once", sorted(checkAttempts(t, running)), messages)
	expectEqual(t, "repeated", f.drain(consumers[0]), nil)
	for _, consumer := range consumers {
		consumer.terminate()
	}
	for _, consumer := range consumers {
		consumer.expectExit(consumer.stopStatus)
	}
}

// idleAfterFastJobs expects a worker to claim like a new one after an empty long poll, because the next jobs may be slow.
func idleAfterFastJobs(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	f.send(slices.Repeat([]string{"fast 0"}, 500)...)
	g := f.startGateway()
	consumer := f.workerWith(settings{"wait": 1}).start(t, "block", g.url)
	f.drain(consumer)
	afterEmptyPoll := len(g.received(isLongPoll)) + 1
	polls := g.await(consumer, afterEmptyPoll+1, isLongPoll)
	if got, want := polls[afterEmptyPoll].claim.MaxMessages, polls[0].claim.MaxMessages; got != want {
		t.Errorf("the idle worker claims with max_messages=%d, want %d as at its start", got, want)
	}
	consumer.stop()
}

// oneFreeSlot expects a worker with slow jobs in its other slots to claim one message, although max_messages allows more.
func oneFreeSlot(t *testing.T, f *fixture) {
	f.create(workerTopic, longClaims())
	f.send(numbered(3, "a")...)
	consumer := f.workerWith(settings{"concurrency": 4, "max_messages": 4}).start(t, "consume", f.URL(), f.handlerURL)
	for range 3 {
		f.next(consumer)
	}
	f.send(numbered(4, "b")...)
	f.next(consumer)
	if claimed := len(f.pending(wire.PendingInFlight)); claimed != 4 {
		t.Errorf("the worker has claimed %d messages for its 4 slots", claimed)
	}
}

// fastJobs expects a worker with default settings to claim and acknowledge hundreds of fast jobs at a time.
func fastJobs(t *testing.T, f *fixture) {
	const jobs = 5000
	largest := f.consumeFastJobs(settings{}, jobs, func(largest, requests int) bool { return largest >= 200 && requests <= jobs/20 })
	if largest > 1000 {
		t.Errorf("the largest claim asked for %d messages, want at most 1000", largest)
	}
}

func maxMessagesLimitsClaims(t *testing.T, f *fixture) {
	largest := f.consumeFastJobs(settings{"max_messages": 25}, 500, func(largest, _ int) bool { return largest >= 25 })
	expectValue(t, "the largest claim", largest, 25)
}

// consumeFastJobs runs a worker whose handler returns at once, and returns its largest claim. To a worker that gets little CPU these jobs
// seem slow, so it sends them again until done accepts that claim and the number of requests of one round. With exact targets, the first
// round must do.
func (f *fixture) consumeFastJobs(s settings, jobs int, done func(largest, requests int) bool) int {
	f.t.Helper()
	f.create(workerTopic, longClaims())
	g := f.startGateway()
	consumer := f.workerWith(s).start(f.t, "block", g.url)
	consumer.await("large requests", func() bool {
		before := len(g.received(anyRequest))
		f.send(slices.Repeat([]string{"fast 0"}, jobs)...)
		f.drain(consumer)
		largest, requests := largestClaim(g), len(g.received(anyRequest))-before
		f.t.Logf("%d requests, with claims of up to %d messages", requests, largest)
		isDone := done(largest, requests)
		if !isDone && targets.Exact() {
			f.t.Fatal("the first round has missed the target")
		}
		return isDone
	})
	consumer.stop()
	return largestClaim(g)
}

func largestClaim(g *gateway) (messages int) {
	for _, r := range g.received(isClaim) {
		messages = max(messages, r.claim.MaxMessages)
	}
	return messages
}

// handlerTurnsSlow blocks the only handler of a worker that has claimed ahead. A second worker must get the waiting messages.
func handlerTurnsSlow(ordering string) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		config := longClaims()
		config.Ordering = &ordering
		f.create(workerTopic, config)
		first := f.workerWith(settings{"concurrency": 1}).start(t, "consume", f.URL(), f.handlerURL)
		messages, started, slow := f.blockInBacklog(first, strings.Split("abcdefgh", "")...)

		behindSlow := 0
		if ordering == wire.OrderingKey {
			for _, m := range messages {
				if keyOf(m) == keyOf(slow.message) && m > slow.message {
					behindSlow++
				}
			}
		}
		second := f.worker.start(t, "consume", f.URL(), f.handlerURL)
		meanwhile := f.succeedNext(second, len(messages)-len(started)-1-behindSlow)
		slow.succeed()
		afterwards := f.succeedNext(second, behindSlow)

		handled := checkAttempts(t, slices.Concat(started, meanwhile, []delivery{slow}, afterwards))
		if ordering != wire.OrderingKey {
			slices.Sort(handled)
		}
		expectEqual(t, "handled", byKey(handled), byKey(messages))
		expectEqual(t, "repeated", f.drain(second), nil)
		first.stop()
		second.stop()
	}
}

// blockingHandlers runs jobs that block the event loop, together for longer than wait.Limit. Fast jobs come first, so that the worker
// claims all the blocking jobs. Between two of them it must acknowledge the finished ones and give back the others, or their claims would
// expire.
func blockingHandlers(t *testing.T, f *fixture) {
	const fast, blocking = 50, 100
	f.create(workerTopic, longClaims())
	sendJobs := func(prefix string, count, seconds int) {
		var messages []string
		for i := range count {
			messages = append(messages, fmt.Sprintf("%s%d %d", prefix, i, seconds))
		}
		f.send(messages...)
	}
	// These are two batches, because the server may reorder different keys within one.
	sendJobs("fast-", fast, 0)
	sendJobs("blocking-", blocking, 2)
	consumer := f.workerWith(settings{"concurrency": 1}).start(t, "block", f.URL())
	consumer.awaitOutput("handling blocking-")
	began := time.Now()
	consumer.await("the acks and releases", func() bool {
		// One job runs, and the ack of the previous one may be under way.
		return f.unfinished(workerTopic, workerSubscription) < blocking && len(f.pending(wire.PendingInFlight)) <= 2
	})
	expectWithin(t, "the acks and releases", began, 10*time.Second)
	consumer.stop()

	handled := sorted(consumer.linesAfter("handling "))
	expectEqual(t, "handled", handled, slices.Compact(slices.Clone(handled)))
	expectValue(t, "jobs that are handled or unfinished", uint64(len(handled))+f.unfinished(workerTopic, workerSubscription), fast+blocking)
	for _, m := range f.pending("") {
		expectValue(t, "attempts of a job that was given back", m.Attempts, 0)
	}
}

// blockInBacklog is blockWithLookahead on numbered messages with the given keys. It sends as many as that takes, and returns them.
func (f *fixture) blockInBacklog(consumer *program, keys ...string) (messages []string, handled []delivery, blocked delivery) {
	f.t.Helper()
	const portion = 80
	handled, blocked = f.blockWithLookahead(consumer, func(delivered int) {
		if sent := len(messages); sent-delivered < portion/2 {
			messages = numbered(sent+portion, keys...)
			f.send(messages[sent:]...)
		}
	})
	return messages, handled, blocked
}

// blockWithLookahead lets deliveries succeed until a consumer with one slot has claimed ahead, which it does only while its handler takes
// less than half a second. It returns those deliveries, and the first of another message, which is still running while a claimed message
// waits for its slot. It calls refill with the number of deliveries so far, before each 16 more.
func (f *fixture) blockWithLookahead(consumer *program, refill func(delivered int)) (handled []delivery, blocked delivery) {
	f.t.Helper()
	wasHandled := func(id string) bool { return slices.ContainsFunc(handled, func(d delivery) bool { return d.id == id }) }
	consumer.await("the consumer to claim ahead", func() bool {
		refill(len(handled))
		handled = append(handled, f.succeedNext(consumer, 15)...) // these do not wait for the listing below
		blocked = f.next(consumer)
		unfinished := slices.DeleteFunc(f.pending(wire.PendingInFlight), func(m *client.PendingMessage) bool { return wasHandled(m.ID) })
		if len(unfinished) > 1 && !wasHandled(blocked.id) {
			return true
		}
		blocked.succeed()
		handled = append(handled, blocked)
		return false
	})
	f.t.Logf("the consumer has claimed ahead after %d deliveries", len(handled))
	return handled, blocked
}

// checkAttempts returns the messages of the deliveries. Each must be a first attempt.
func checkAttempts(t *testing.T, deliveries []delivery) []string {
	t.Helper()
	for _, d := range deliveries {
		expectValue(t, "the attempt of "+d.message, d.attempt, 1)
	}
	return messagesOf(deliveries)
}
