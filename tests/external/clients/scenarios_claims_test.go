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
	f.create(workerTopic, client.SubscriptionConfig{})
	messages := numbered(10, "a")
	var consumers []*program
	for range messages {
		g := f.startGateway()
		consumer := f.workerWith(settings{}).start(t, "consume", g.url, f.handlerURL)
		size := g.await(consumer, 1, isClaim)[0].claim.MaxMessages
		// Giving messages back would spread the jobs too, but only after a delay.
		if size == 0 || size >= len(messages) {
			t.Fatalf("a worker that has handled nothing claims with max_messages=%d, want its free slots", size)
		}
		consumers = append(consumers, consumer)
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
		consumer.stop()
	}
}

// idleAfterFastJobs expects a worker to claim like a new one after an empty long poll, because the next jobs may be slow.
func idleAfterFastJobs(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{})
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

// fastJobs expects a worker with default settings to claim hundreds of fast jobs at a time.
func fastJobs(t *testing.T, f *fixture) {
	const jobs = 5000
	largest, requests := consumeFastJobs(f, settings{}, jobs)
	t.Logf("%d requests, with claims of up to %d messages", requests, largest)
	if largest < 200 || largest > 1000 {
		t.Errorf("the largest claim asked for %d messages, want 200 to 1000", largest)
	}
	if requests > jobs/20 {
		t.Errorf("%d jobs took %d requests, want at most %d", jobs, requests, jobs/20)
	}
}

func maxMessagesLimitsClaims(t *testing.T, f *fixture) {
	if largest, _ := consumeFastJobs(f, settings{"max_messages": 25}, 500); largest != 25 {
		t.Errorf("the largest claim asked for %d messages, want 25", largest)
	}
}

// consumeFastJobs runs a worker whose handler returns at once. It returns the largest claim size and the number of requests.
func consumeFastJobs(f *fixture, s settings, jobs int) (largest, requests int) {
	f.t.Helper()
	f.create(workerTopic, client.SubscriptionConfig{})
	f.send(slices.Repeat([]string{"fast 0"}, jobs)...)
	g := f.startGateway()
	consumer := f.workerWith(s).start(f.t, "block", g.url)
	f.drain(consumer)
	consumer.stop()
	for _, r := range g.received(isClaim) {
		largest = max(largest, r.claim.MaxMessages)
	}
	return largest, len(g.received(anyRequest))
}

// handlerTurnsSlow blocks the only handler of a worker that has claimed ahead. A second worker must get the waiting messages.
func handlerTurnsSlow(ordering string) func(*testing.T, *fixture) {
	return func(t *testing.T, f *fixture) {
		config := longClaims()
		config.Ordering = &ordering
		f.create(workerTopic, config)
		messages := numbered(backlogSize, strings.Split("abcdefghijklmnopqrstuvwxyz", "")...)
		f.send(messages...)
		first := f.workerWith(settings{"concurrency": 1}).start(t, "consume", f.URL(), f.handlerURL)
		started, slow := f.blockWithLookahead(first)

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

// blockingHandlers runs jobs that block the event loop, together for twice the visibility timeout. Fast jobs come first, so that one
// worker claims all the blocking jobs.
func blockingHandlers(t *testing.T, f *fixture) {
	f.create(workerTopic, client.SubscriptionConfig{VisibilityTimeout: client.Seconds(10 * time.Second)})
	var keys []string
	sendJobs := func(prefix string, count, seconds int) {
		var messages []string
		for i := range count {
			key := fmt.Sprint(prefix, i)
			keys = append(keys, key)
			messages = append(messages, fmt.Sprintf("%s %d", key, seconds))
		}
		f.send(messages...)
	}
	// These are two batches, because the server may reorder different keys within one.
	sendJobs("fast-", 50, 0)
	sendJobs("blocking-", 10, 2)
	worker := f.workerWith(settings{})
	first := worker.start(t, "block", f.URL())
	first.awaitOutput("handling blocking-")
	g := f.startGateway()
	second := worker.start(t, "block", g.url)
	g.await(second, 1, isClaim)
	f.drain(first)
	first.stop()
	second.stop()
	expectEqual(t, "handled", sorted(append(first.linesAfter("handling "), second.linesAfter("handling ")...)), sorted(keys))
}

// backlogSize is enough messages for blockWithLookahead.
const backlogSize = 200

// blockWithLookahead lets deliveries succeed until a consumer with one slot has claimed ahead. It returns those deliveries, and one that
// is still running while other claimed messages wait for its slot.
func (f *fixture) blockWithLookahead(consumer *program) (handled []delivery, blocked delivery) {
	f.t.Helper()
	for {
		handled = append(handled, f.succeedNext(consumer, 15)...)
		blocked = f.next(consumer)
		unfinished := slices.DeleteFunc(f.pending(wire.PendingInFlight), func(m *client.PendingMessage) bool {
			return slices.ContainsFunc(handled, func(d delivery) bool { return d.id == m.ID })
		})
		if len(unfinished) > 2 {
			return handled, blocked
		}
		blocked.succeed()
		handled = append(handled, blocked)
	}
}

// checkAttempts returns the messages of the deliveries. Each must be a first attempt, or the second attempt of a failed delivery.
func checkAttempts(t *testing.T, deliveries []delivery, failed ...delivery) []string {
	t.Helper()
	var messages []string
	for _, d := range deliveries {
		want := 1
		if slices.ContainsFunc(failed, func(other delivery) bool { return other.id == d.id }) {
			want = 2
		}
		if d.attempt != want {
			t.Fatalf("%q was handled as attempt %d, want %d", d.message, d.attempt, want)
		}
		messages = append(messages, d.message)
	}
	return messages
}
