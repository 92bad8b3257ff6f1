package streams

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestReadyIsWhatADrainGives: whatever has happened to a topic, a consumer gets as many messages as the status has said.
func TestReadyIsWhatADrainGives(t *testing.T) {
	for seed := range uint64(36) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			c := &counted{rig: newRig(t), rnd: rand.New(rand.NewPCG(seed, 0)), topic: "t"}
			c.System = system.New(system.Deps{
				Meta: c.store, Blob: c.blob, IDs: c.ids, Clock: c.clock, KeepSealed: 4, MaxCursorBytes: 200, Compact: compact.Tuning{TargetBytes: 2_000},
			})
			c.create("dead", topics.Config{})
			c.create("t", []topics.Config{
				{}, {DefaultTTL: time.Hour}, {Retention: topics.Retention{Age: time.Hour}}, {Compaction: record.LatestPerKey, CompactUnread: true},
			}[seed%4])
			c.sub = []topics.SubscriptionConfig{
				{Backoff: []time.Duration{0, time.Minute}}, {MaxDeliveries: 2, DeadLetterTopic: "dead"}, {Ordering: record.OrderingKey},
			}[seed%3]
			c.ok(c.Topics.CreateSubscription(t.Context(), "t", "s", c.sub, topics.Start{}))
			for range 3 {
				c.sendMixed()
				for range 12 {
					c.step()
				}
				c.compare()
			}
		})
	}
}

// counted is a topic with the subscription s, to which things happen at random.
type counted struct {
	*rig
	rnd   *rand.Rand
	topic string
	sub   topics.SubscriptionConfig
	// recent were sent last.
	recent []message
}

func (c *counted) step() {
	ctx, some := c.t.Context(), c.recent[c.rnd.IntN(len(c.recent))]
	switch n := c.rnd.IntN(16); {
	case n < 2:
		c.sendMixed()
	case n < 9:
		c.work()
	case n < 12:
		c.pass(time.Second << c.rnd.IntN(13))
	case n == 12:
		c.reshape(c.topic, c.rnd.IntN(8))
	case n == 13:
		c.hours(1)
	case n == 14:
		c.ok(c.Topics.Truncate(ctx, c.topic, some.time()))
		c.sendMixed()
	case len(c.topic) < 3:
		c.sendMixed()
		at := c.recent[len(c.recent)/2].time()
		if len(c.status(c.topic).Segments) == 1 {
			at = c.recent[len(c.recent)/2].place() // mostly within a batch
		}
		c.ok(c.Topics.Fork(ctx, c.topic, c.topic+"f", at))
		c.topic += "f"
		c.ok(c.Topics.CreateSubscription(ctx, c.topic, "s", c.sub, topics.Start{}))
	}
}

// sendMixed makes calls whose messages expire never, together, or each at its own time.
func (c *counted) sendMixed() {
	ttls := []time.Duration{0, 0, time.Minute, 3 * time.Minute, 30 * time.Minute, 3 * time.Hour}
	c.recent = nil
	for range 1 + c.rnd.IntN(50) {
		msgs, ttl, mixed := make([]produce.Message, 1+c.rnd.IntN(6)), c.rnd.IntN(len(ttls)), c.rnd.IntN(2)
		for i := range msgs {
			msgs[i] = produce.Message{Key: fmt.Append(nil, c.rnd.IntN(12)), Body: make([]byte, 50), TTL: ttls[(ttl+i*mixed)%len(ttls)]}
		}
		c.recent = append(c.recent, c.call(c.topic, msgs...)...)
	}
}

func (c *counted) claim(n int) consume.Claimed {
	got, err := c.Consume.Claim(c.t.Context(), consume.ClaimRequest{Topic: c.topic, Subscription: "s", MaxMessages: n})
	c.ok(err)
	return got
}

// work claims messages, and acknowledges, releases or keeps them.
func (c *counted) work() {
	for _, r := range receipts(c.claim(1 + c.rnd.IntN(30))) {
		r.Hi -= queue.Offset(c.rnd.IntN(int(r.Hi - r.Lo)))
		if n := c.rnd.IntN(4); n == 0 {
			c.ok(c.Consume.Ack(c.t.Context(), c.topic, "s", []queue.Receipt{r}))
		} else {
			c.ok(c.Consume.Release(c.t.Context(), c.topic, "s", []queue.Receipt{r}, consume.ReleaseOptions{Delay: time.Minute, HasDelay: n == 1}))
		}
	}
}

// compare drains the subscription while the clock stands still.
func (c *counted) compare() {
	if c.sub.Ordering == record.OrderingKey {
		c.pass(time.Minute) // so that no message waits for one of its key that the drain does not get
	}
	ctx, m := c.t.Context(), c.status(c.topic).Map
	st, err := c.Consume.Status(ctx, c.topic, "s")
	c.ok(err)
	hasty, err := c.Consume.StatusOf(ctx, m, m.Subscriptions["s"], c.rnd.Int64N(2))
	c.ok(err)
	var drained uint64
	var age time.Duration
	for empty := 0; empty < 5; empty++ { // a claim may spend itself on messages that are gone
		got := c.claim(1000)
		for _, d := range got.Deliveries {
			if slices.ContainsFunc(st.Segments, func(s consume.SegmentStatus) bool { return s.Segment == d.Segment && s.Committed > d.Offset }) {
				c.t.Fatalf("%s-%d was done by the status %+v", d.Segment, d.Offset, st)
			}
			drained, age = drained+uint64(d.Count), max(age, c.clock().Sub(d.Ref.VisibleAt().Time()))
		}
		if len(got.Deliveries) > 0 {
			empty = 0
			c.ok(c.Consume.Ack(ctx, c.topic, "s", receipts(got)))
		}
	}
	if st.Ready != drained || st.UpperBound {
		c.t.Fatalf("%s gave %d messages after the status %+v", c.topic, drained, st)
	}
	if st.OldestAge < age || st.InFlight+st.Delayed == 0 && (st.OldestAge != age || st.HasOldest != (drained > 0)) {
		c.t.Fatalf("the oldest message of %s was %v old after the status %+v", c.topic, age, st)
	}
	if hasty.Ready < drained || hasty.Ready > drained && !hasty.UpperBound {
		c.t.Fatalf("%s gave %d messages after the status of few reads %+v", c.topic, drained, hasty)
	}
}
