package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// After any random history, a consumer receives exactly as many messages as the status reported as ready.
func TestReadyCountMatchesDrain_Slow(t *testing.T) {
	for run := range 36 {
		t.Run(fmt.Sprint("run ", run), func(t *testing.T) {
			c := &randomTopic{streamFixture: newStreamFixture(t), rnd: seed.Rand(t), topic: "t"}
			c.Restart(func(d *system.Deps) { d.MaxCursorBytes = 200 })
			c.CreateTopic("dead", topics.Config{})
			c.CreateTopic("t", []topics.Config{
				{}, {DefaultTTL: time.Hour}, {Retention: topics.Retention{Age: time.Hour}}, {Compaction: record.LatestPerKey, CompactUnread: true},
			}[run%4])
			c.sub = []topics.SubscriptionConfig{
				{Backoff: []time.Duration{0, time.Minute}}, {MaxDeliveries: 2, DeadLetterTopic: "dead"}, {Ordering: record.OrderingKey},
			}[run%3]
			c.Must(c.Topics.CreateSubscription(t.Context(), "t", "s", c.sub, topics.Start{}))
			for range 3 {
				c.sendMixed()
				for range 12 {
					c.step()
				}
				c.checkStatus()
			}
		})
	}
}

// randomTopic applies random operations to a topic with the subscription "s".
type randomTopic struct {
	*streamFixture
	rnd   *rand.Rand
	topic string
	sub   topics.SubscriptionConfig
	// recent are the messages of the last sendMixed.
	recent []message
}

func (c *randomTopic) step() {
	ctx, picked := c.T.Context(), c.recent[c.rnd.IntN(len(c.recent))]
	switch n := c.rnd.IntN(16); {
	case n < 2:
		c.sendMixed()
	case n < 9:
		c.work()
	case n < 12:
		c.Advance(time.Second << c.rnd.IntN(13))
	case n == 12:
		c.reshape(c.topic, c.rnd.IntN(8))
	case n == 13:
		c.compactHours(1)
	case n == 14:
		c.Must(c.Topics.Truncate(ctx, c.topic, picked.time()))
		c.sendMixed()
	case len(c.topic) < 3:
		c.sendMixed()
		at := c.recent[len(c.recent)/2].time()
		if len(c.Status(c.topic).Segments) == 1 {
			at = c.recent[len(c.recent)/2].position() // usually inside a batch
		}
		c.Must(c.Topics.Fork(ctx, c.topic, c.topic+"f", at))
		c.topic += "f"
		c.Must(c.Topics.CreateSubscription(ctx, c.topic, "s", c.sub, topics.Start{}))
	}
}

// sendMixed produces batches whose messages never expire, expire together, or have different TTLs.
func (c *randomTopic) sendMixed() {
	ttls := []time.Duration{0, 0, time.Minute, 3 * time.Minute, 30 * time.Minute, 3 * time.Hour}
	c.recent = nil
	for range 1 + c.rnd.IntN(50) {
		msgs, ttl, mixed := make([]produce.Message, 1+c.rnd.IntN(6)), c.rnd.IntN(len(ttls)), c.rnd.IntN(2)
		for i := range msgs {
			msgs[i] = produce.Message{Key: fmt.Append(nil, c.rnd.IntN(12)), Body: make([]byte, 50), TTL: ttls[(ttl+i*mixed)%len(ttls)]}
		}
		c.recent = append(c.recent, c.sendBatch(c.topic, msgs...)...)
	}
}

// work claims messages, and then acks or releases some of them and leaves the rest in flight.
func (c *randomTopic) work() {
	for _, receipt := range testsys.Receipts(c.Claim(c.topic, "s", 1+c.rnd.IntN(30))) {
		receipt.Hi -= queue.Offset(c.rnd.IntN(int(receipt.Hi - receipt.Lo)))
		if n := c.rnd.IntN(4); n == 0 {
			c.Must(c.Consume.Ack(c.T.Context(), c.topic, "s", []queue.Receipt{receipt}))
		} else {
			c.Must(c.Consume.Release(c.T.Context(), c.topic, "s", []queue.Receipt{receipt},
				consume.ReleaseOptions{Delay: time.Minute, HasDelay: n == 1}))
		}
	}
}

// checkStatus drains the subscription while the clock stands still, and compares the result with the status before.
func (c *randomTopic) checkStatus() {
	if c.sub.Ordering == record.OrderingKey {
		c.Advance(time.Minute) // end all claims and backoffs, which would block later messages of their keys
	}
	ctx, m := c.T.Context(), c.Status(c.topic).Map
	st, err := c.Backlog.Status(ctx, c.topic, "s")
	c.Must(err)
	limited, err := c.Backlog.StatusOf(ctx, m, m.Subscriptions["s"], c.rnd.Int64N(2))
	c.Must(err)
	var drained uint64
	var age time.Duration
	// A claim may return nothing after skipping only dropped messages, so only claims that also write nothing show the end.
	for idle := 0; idle < 5; idle++ {
		var got consume.Claimed
		if used := c.Count(func() { got = c.Claim(c.topic, "s", 1000) }); used.Total().WriteUnits > 0 {
			idle = 0
		}
		for _, d := range got.Deliveries {
			if slices.ContainsFunc(st.Segments, func(s backlog.SegmentStatus) bool { return s.Segment == d.Segment && s.Committed > d.Offset }) {
				c.T.Fatalf("%s-%d was delivered, but is committed according to the status %+v", d.Segment, d.Offset, st)
			}
			drained, age = drained+uint64(d.Count), max(age, c.Now().Sub(d.Ref.VisibleAt().Time()))
		}
		if len(got.Deliveries) > 0 {
			c.Must(c.Consume.Ack(ctx, c.topic, "s", testsys.Receipts(got)))
		}
	}
	if st.Ready != drained || st.UpperBound {
		c.T.Fatalf("%s delivered %d messages, want the ready count of the status %+v", c.topic, drained, st)
	}
	if st.OldestAge < age || st.InFlight+st.Delayed == 0 && (st.OldestAge != age || st.HasOldest != (drained > 0)) {
		c.T.Fatalf("the oldest message of %s was %v old, which contradicts the status %+v", c.topic, age, st)
	}
	if limited.Ready < drained || limited.Ready > drained && !limited.UpperBound {
		c.T.Fatalf("%s delivered %d messages, which contradicts the status with limited reads %+v", c.topic, drained, limited)
	}
}
