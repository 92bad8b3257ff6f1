package growth_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// probes are the calls that a cost is the mean of.
const probes = 8

// single claims one message, which there has to be.
func (r *rig) single(what string) []queue.Receipt {
	got, err := r.claim(1, 0)
	r.want(err == nil && len(got) == 1, "%s: a claim gets %d messages, %v", what, len(got), err)
	return got
}

// same holds the cost of a call to what it was before the growth. A read or a record more is allowed, since what no longer fits
// into one record has to be somewhere.
func (r *rig) same(what string, before, after meter.Row) {
	r.want(after.Calls <= before.Calls+2 && after.WriteUnits <= before.WriteUnits+2 && after.ReadUnits <= before.ReadUnits+8,
		"%s costs %d calls, %d write and %d read units; it was %d, %d and %d", what,
		after.Calls, after.WriteUnits, after.ReadUnits, before.Calls, before.WriteUnits, before.ReadUnits)
}

// failures: every other message fails and waits for its retry. The others are delivered all the same.
func failures(r *rig, n int) {
	config := topics.SubscriptionDefaults()
	config.Backoff = []time.Duration{5 * time.Hour}
	r.subscribe(config)
	r.fill(2*n+2*probes, "")
	before := r.counted(probes, func(int) { r.want(r.ack(r.single("at first")...) == nil, "an ack fails") })
	r.timed(n, func() {
		for failed := 0; failed < n; {
			got, err := r.claim(min(1000, 2*(n-failed)), 0)
			if !r.want(err == nil && len(got) > 0, "with %d failed messages a claim gets %d, %v", failed, len(got), err) {
				return
			}
			var bad, good []queue.Receipt
			for i, one := range got {
				if i%2 == 0 {
					bad = append(bad, one)
				} else {
					good = append(good, one)
				}
			}
			err = first(r.Consume.Release(r.ctx, topic, sub, bad, consume.ReleaseOptions{}))
			if !r.want(err == nil, "with %d failed messages a release fails: %v", failed, err) || !r.want(r.ack(good...) == nil, "an ack fails") {
				return
			}
			failed += len(bad)
		}
	})
	if r.holds() {
		r.same("a claim and its ack", before, r.counted(probes, func(int) { r.want(r.ack(r.single("in the end")...) == nil, "an ack fails") }))
	}
}

// inFlight: messages are claimed so many at a time, and settled one by one in random order.
func inFlight(each int) func(r *rig, n int) {
	return func(r *rig, n int) {
		r.fill(n, "")
		var mu sync.Mutex // guards held
		var held []queue.Receipt
		claim := func(int) {
			got, err := r.claim(each, 0)
			r.want(err == nil && len(got) > 0, "a claim gets %d messages, %v", len(got), err)
			mu.Lock()
			defer mu.Unlock()
			held = append(held, got...)
		}
		before := r.counted(probes, claim)
		r.timed(n, func() {
			for len(held) < n-probes*each && r.holds() {
				parallel(r.callers(), min(256, (n-len(held)-1)/each-probes+1), claim)
			}
			if !r.holds() {
				r.broken += fmt.Sprintf(" with %d in flight", len(held))
				return
			}
			r.same("a claim", before, r.counted(probes, claim))
			order := rand.New(rand.NewPCG(1, uint64(n))) // #nosec G404 -- repeatable
			order.Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] })
			parallel(r.callers(), len(held)-probes, func(i int) {
				if r.holds() {
					err := r.ack(held[i])
					r.want(err == nil, "ack %d fails: %v", i, err)
				}
			})
		})
		left := held[len(held)-probes:]
		cost := r.counted(probes, func(i int) { r.want(r.ack(left[i]) == nil, "an ack fails") })
		r.want(cost.WriteUnits <= 4, "an ack costs %d write units", cost.WriteUnits)
	}
}

// oneKey: a message is in flight, with others of its key behind it. Those of other keys are delivered.
func oneKey(r *rig, n int) {
	config := topics.SubscriptionDefaults()
	config.Ordering = record.OrderingKey
	r.subscribe(config)
	r.fill(1, "stuck")
	stuck := r.single("the first")
	r.fill(n, "stuck")
	r.timed(1, func() {
		r.fill(1, "free")
		for tries := 0; r.holds(); tries++ {
			got, err := r.claim(10, 0)
			if r.want(err == nil && tries < 1000, "after %d claims nothing of another key, %v", tries, err) && len(got) > 0 {
				r.want(r.ack(got...) == nil, "an ack fails")
				break
			}
		}
	})
	r.within(5*time.Second, "a message of another key")
	if !r.holds() {
		return
	}
	cost := r.counted(probes, func(i int) {
		r.must(r.send(produce.Idempotency{}, message(i, "free")))
		r.want(r.ack(r.single("another key")...) == nil, "an ack fails")
	})
	r.want(cost.Calls <= 12 && cost.WriteUnits <= 12, "a message of another key costs %d calls and %d write units", cost.Calls, cost.WriteUnits)
	r.want(r.ack(stuck...) == nil, "the stuck message cannot be acknowledged")
	r.single("the next of the stuck key")
}

// workers take one message at a time, and acknowledge it with the next claim. A hundred of them finish as many as a hundred producers store.
func workers(r *rig, n int) {
	messages := min(20_000, 2_000*n)
	r.timed(messages, func() {
		parallel(100, messages, func(i int) { r.must(r.send(produce.Idempotency{}, message(i, ""))) })
	})
	stored := r.took
	var done atomic.Int64
	r.timed(messages, func() {
		parallel(n, n, func(int) {
			var got []queue.Receipt
			for r.holds() && done.Load() < int64(messages) {
				next, err := r.claim(1, 100*time.Millisecond, got...)
				r.want(err == nil, "a worker is refused: %v", err)
				done.Add(int64(len(got)))
				got = next
			}
			r.want(len(got) == 0, "a message came twice")
		})
	})
	if n >= 100 {
		r.within(stored, "what 100 producers stored in "+stored.Round(time.Millisecond).String())
	}
}

// waiting: consumers wait, and a message for each arrives.
func waiting(r *rig, n int) {
	var served, refused atomic.Int64
	var all sync.WaitGroup
	for range n {
		all.Go(func() {
			for {
				got, err := r.claim(1, queue.MaxWait)
				if err != nil {
					refused.Add(1)
				}
				served.Add(int64(len(got)))
				if len(got) > 0 || err != nil {
					return
				}
			}
		})
	}
	time.Sleep(time.Second) // until they wait
	before := r.meter.Snapshot()
	r.timed(n, func() {
		r.fill(n, "")
		all.Wait()
	})
	r.probe = r.meter.Snapshot().Sub(before).Total()
	r.want(served.Load() == int64(n) && refused.Load() == 0, "%d of %d consumers served, %d refused", served.Load(), n, refused.Load())
	// Those that meet share calls, and how many do is chance; but none costs more than a claim that has the topic to itself.
	r.want(r.probe.Calls <= 4*int64(n), "%d calls of the stores for %d consumers", r.probe.Calls, n)
	r.within(2*time.Second, "a message for each")
}

// delayed: messages that were sent one by one are due at once. The first ones come at once, and none is lost.
func delayed(r *rig, n int) {
	const delay = time.Hour
	start := time.Now()
	parallel(64, n, func(i int) {
		m := message(i, "")
		m.Delay, m.HasDelay = delay, true
		r.must(r.send(produce.Idempotency{}, m))
	})
	stored := time.Since(start)
	r.pass(delay)
	r.restart()
	var got []queue.Receipt
	r.timed(1, func() {
		r.counted(1, func(int) {
			var err error
			got, err = r.claim(10, 5*time.Second)
			r.want(err == nil && len(got) > 0, "the first claim gets %d messages, %v", len(got), err)
		})
	})
	r.within(time.Second, "the first claim")
	seen := len(got)
	r.timed(n, func() {
		for seen < n && r.holds() {
			got, err := r.claim(1000, 5*time.Second)
			r.want(err == nil && len(got) > 0, "after %d messages a claim gets %d, %v", seen, len(got), err)
			r.want(r.ack(got...) == nil, "an ack fails")
			seen += len(got)
		}
	})
	r.want(seen <= n, "%d messages of %d", seen, n)
	r.within(stored, "what was stored in "+stored.Round(time.Millisecond).String())
}

func (r *rig) callers() int {
	if r.full {
		return 16
	}
	return 1
}
