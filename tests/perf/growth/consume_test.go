package growth_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// probes is the number of requests over which a cost is averaged.
const probes = 8

// claimOne claims one message, which must be available.
func (fx *fixture) claimOne(what string) []queue.Receipt {
	got, err := fx.claim(1, 0)
	fx.want(err == nil && len(got) == 1, "%s: a claim returned %d messages, %v", what, len(got), err)
	return got
}

// wantSameCost checks that a request costs about as much as before the growth. It allows a few more reads and writes,
// because state that outgrows one record has to be stored in others.
func (fx *fixture) wantSameCost(what string, before, after meter.Row) {
	fx.want(after.Calls <= before.Calls+2 && after.WriteUnits <= before.WriteUnits+2 && after.ReadUnits <= before.ReadUnits+8,
		"%s costs %d calls, %d write and %d read units; it was %d, %d and %d", what,
		after.Calls, after.WriteUnits, after.ReadUnits, before.Calls, before.WriteUnits, before.ReadUnits)
}

// failures makes every other message fail and wait for its retry. The remaining messages must still be delivered.
func failures(fx *fixture, n int) {
	config := topics.SubscriptionDefaults()
	config.Backoff = []time.Duration{5 * time.Hour}
	fx.subscribe(config)
	fx.fill(2*n+2*probes, "")
	before := fx.counted(probes, func(int) { fx.want(fx.ack(fx.claimOne("at first")...) == nil, "an ack failed") })
	fx.timed(n, func() {
		for failed := 0; failed < n; {
			got, err := fx.claim(min(1000, 2*(n-failed)), 0)
			if !fx.want(err == nil && len(got) > 0, "with %d failed messages a claim returned %d, %v", failed, len(got), err) {
				return
			}
			var bad, good []queue.Receipt
			for i, receipt := range got {
				if i%2 == 0 {
					bad = append(bad, receipt)
				} else {
					good = append(good, receipt)
				}
			}
			err = firstError(fx.Consume.Release(fx.ctx, topic, sub, bad, consume.ReleaseOptions{}))
			if !fx.want(err == nil, "with %d failed messages a release failed: %v", failed, err) ||
				!fx.want(fx.ack(good...) == nil, "an ack failed") {
				return
			}
			failed += len(bad)
		}
	})
	if fx.passing() {
		fx.wantSameCost("a claim and its ack", before, fx.counted(probes, func(int) {
			fx.want(fx.ack(fx.claimOne("in the end")...) == nil, "an ack failed")
		}))
	}
}

// inFlight claims messages in batches of each, and acks them one by one in random order.
func inFlight(each int) func(fx *fixture, n int) {
	return func(fx *fixture, n int) {
		fx.fill(n, "")
		var mu sync.Mutex // guards held
		var held []queue.Receipt
		claim := func(int) {
			got, err := fx.claim(each, 0)
			fx.want(err == nil && len(got) > 0, "a claim returned %d messages, %v", len(got), err)
			mu.Lock()
			defer mu.Unlock()
			held = append(held, got...)
		}
		before := fx.counted(probes, claim)
		fx.timed(n, func() {
			for len(held) < n-probes*each && fx.passing() {
				parallel(fx.callers(), min(256, (n-len(held)-1)/each-probes+1), claim)
			}
			if !fx.passing() {
				fx.failure += fmt.Sprintf(" with %d in flight", len(held))
				return
			}
			fx.wantSameCost("a claim", before, fx.counted(probes, claim))
			order := rand.New(rand.NewPCG(1, uint64(n))) // #nosec G404 -- repeatable
			order.Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] })
			parallel(fx.callers(), len(held)-probes, func(i int) {
				if fx.passing() {
					err := fx.ack(held[i])
					fx.want(err == nil, "ack %d failed: %v", i, err)
				}
			})
		})
		left := held[len(held)-probes:]
		cost := fx.counted(probes, func(i int) { fx.want(fx.ack(left[i]) == nil, "an ack failed") })
		fx.want(cost.WriteUnits <= 4, "an ack costs %d write units, want at most 4", cost.WriteUnits)
	}
}

// oneKey keeps a message in flight, with n more of its key behind it. Messages of other keys must still be delivered.
func oneKey(fx *fixture, n int) {
	config := topics.SubscriptionDefaults()
	config.Ordering = record.OrderingKey
	fx.subscribe(config)
	fx.fill(1, "stuck")
	stuck := fx.claimOne("the first")
	fx.fill(n, "stuck")
	fx.timed(1, func() {
		fx.fill(1, "free")
		for attempts := 0; fx.passing(); attempts++ {
			got, err := fx.claim(10, 0)
			if fx.want(err == nil && attempts < 1000, "no message of another key after %d claims: %v", attempts, err) && len(got) > 0 {
				fx.want(fx.ack(got...) == nil, "an ack failed")
				break
			}
		}
	})
	fx.within(5*time.Second, "a message of another key")
	if !fx.passing() {
		return
	}
	cost := fx.counted(probes, func(i int) {
		fx.Must(fx.send(produce.Idempotency{}, message(i, "free")))
		fx.want(fx.ack(fx.claimOne("another key")...) == nil, "an ack failed")
	})
	fx.want(cost.Calls <= 12 && cost.WriteUnits <= 12, "a message of another key costs %d calls and %d write units, want at most 12 each",
		cost.Calls, cost.WriteUnits)
	fx.want(fx.ack(stuck...) == nil, "the stuck message cannot be acknowledged")
	fx.claimOne("the next of the stuck key")
}

// workers runs n workers that claim one message at a time and ack it with the next claim. A hundred workers must keep
// up with a hundred producers.
func workers(fx *fixture, n int) {
	messages := min(20_000, 2_000*n)
	fx.timed(messages, func() {
		parallel(100, messages, func(i int) { fx.Must(fx.send(produce.Idempotency{}, message(i, ""))) })
	})
	stored := fx.took
	var done atomic.Int64
	fx.timed(messages, func() {
		parallel(n, n, func(int) {
			var got []queue.Receipt
			for fx.passing() && done.Load() < int64(messages) {
				next, err := fx.claim(1, 100*time.Millisecond, got...)
				fx.want(err == nil, "a worker's claim failed: %v", err)
				done.Add(int64(len(got)))
				got = next
			}
			fx.want(len(got) == 0, "a message was delivered twice")
		})
	})
	if n >= 100 {
		fx.within(stored, "consuming what 100 producers stored in "+stored.Round(time.Millisecond).String())
	}
}

// waiting starts n long polls, and then produces a message for each.
func waiting(fx *fixture, n int) {
	var served, rejected atomic.Int64
	var all sync.WaitGroup
	for range n {
		all.Go(func() {
			for {
				got, err := fx.claim(1, queue.MaxWait)
				if err != nil {
					rejected.Add(1)
				}
				served.Add(int64(len(got)))
				if len(got) > 0 || err != nil {
					return
				}
			}
		})
	}
	time.Sleep(time.Second) // until all long polls are waiting
	before := fx.Meter.Snapshot()
	fx.timed(n, func() {
		fx.fill(n, "")
		all.Wait()
	})
	fx.probe = fx.Meter.Snapshot().Sub(before).Total()
	fx.want(served.Load() == int64(n) && rejected.Load() == 0, "%d of %d consumers were served, and %d rejected", served.Load(), n, rejected.Load())
	// How many claims are coalesced varies, but none may cost more than an uncontended claim.
	fx.want(fx.probe.Calls <= 4*int64(n), "got %d store calls for %d consumers, want at most 4 each", fx.probe.Calls, n)
	fx.within(2*time.Second, "a message for each")
}

// delayed produces n messages one by one that all become due at once. The first ones must arrive at once, and none may
// be lost.
func delayed(fx *fixture, n int) {
	const delay = time.Hour
	start := time.Now()
	parallel(64, n, func(i int) {
		m := message(i, "")
		m.Delay, m.HasDelay = delay, true
		fx.Must(fx.send(produce.Idempotency{}, m))
	})
	stored := time.Since(start)
	fx.Advance(delay)
	fx.restart()
	var got []queue.Receipt
	fx.timed(1, func() {
		fx.counted(1, func(int) {
			var err error
			got, err = fx.claim(10, 5*time.Second)
			fx.want(err == nil && len(got) > 0, "the first claim returned %d messages, %v", len(got), err)
		})
	})
	fx.within(time.Second, "the first claim")
	seen := len(got)
	fx.timed(n, func() {
		for seen < n && fx.passing() {
			got, err := fx.claim(1000, 5*time.Second)
			fx.want(err == nil && len(got) > 0, "after %d messages a claim returned %d, %v", seen, len(got), err)
			fx.want(fx.ack(got...) == nil, "an ack failed")
			seen += len(got)
		}
	})
	fx.want(seen <= n, "got %d messages, want %d", seen, n)
	fx.within(stored, "consuming what was stored in "+stored.Round(time.Millisecond).String())
}

func (fx *fixture) callers() int {
	if fx.full {
		return 16
	}
	return 1
}
