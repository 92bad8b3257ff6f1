package engine

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	// The messages before distributedEnd have different keys, and are distributed. The others repeat the first keys.
	distributedEnd, distributedTotal = 600, 620
	// farMessage is so far from the start of its leaf that finding it takes a query of all shards.
	farMessage = 555
	// distributedAge is the age of the first ten messages at the distribution. The others are a minute younger.
	distributedAge = 10 * time.Minute
)

// distributedFixture is a system on the Lambda profile, in which orders/billing has finished message 0 and has leaves in several shards.
// With ordering, those leaves overlap.
type distributedFixture struct {
	*damageFixture
	sub *record.Subscription
	seg *record.Segment
}

func newDistributedFixture(t *testing.T, config topics.SubscriptionConfig) *distributedFixture {
	stores := teststore.New(t, teststore.Options{RealTime: true})
	f := &distributedFixture{damageFixture: &damageFixture{t: t, System: testsys.New(stores, system.Deps{Profile: system.Lambda()})}}
	f.CreateTopic("dead", topics.Config{})
	f.CreateTopic("orders", topics.Config{MaxBacklogBytes: 1 << 30, Retention: record.Retention{Consumed: time.Minute}})
	config.MaxDeliveries, config.DeadLetterTopic, config.NoIsolation = 2, "dead", true
	f.Subscribe("orders", "billing", config)
	for i := range 10 { // a batch is sorted by slot, so these are sent separately
		f.sendKeys(i, i+1)
	}
	f.Advance(time.Minute)
	f.sendKeys(10, 20)
	f.sendKeys(20, distributedEnd)
	f.sendKeys(0, distributedTotal-distributedEnd)
	f.Advance(distributedAge - time.Minute)
	m := f.Topic("orders")
	f.sub, f.seg = m.Subscriptions["billing"], m.Open[0]
	f.Must(f.change(f.Process, consumetest.ByID(backlog.ActionSkip, f.seg, 0)))
	if f.sub.OrderedByKey() {
		f.distribute(10, record.OffsetRange{Lo: 1, Hi: 5}, record.OffsetRange{Lo: farMessage, Hi: 560})
		f.distribute(20, record.OffsetRange{Lo: 5, Hi: farMessage})
	} else {
		f.distribute(1, record.OffsetRange{Lo: 1, Hi: 30})
		f.distribute(530, record.OffsetRange{Lo: 30, Hi: 560})
	}
	f.distribute(2, record.OffsetRange{Lo: 560, Hi: distributedEnd}) // in total, more records than one transaction can delete
	f.Restart()
	return f
}

// eachDistributed runs test for each kind of subscription that can be distributed.
func eachDistributed(t *testing.T, test func(t *testing.T, f *distributedFixture)) {
	for name, config := range map[string]topics.SubscriptionConfig{"plain": {}, "fair": {Fair: true}, "ordered": {Ordering: record.OrderingKey}} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) { test(t, newDistributedFixture(t, config)) })
		})
	}
}

func (f *distributedFixture) sendKeys(lo, hi int) {
	var messages []produce.Message
	for i := lo; i < hi; i++ {
		key := fmt.Appendf(nil, "%03d", i)
		messages = append(messages, produce.Message{Key: key, Body: key})
	}
	f.Send("orders", messages...)
}

func (f *distributedFixture) distribute(perLeaf int, ranges ...record.OffsetRange) {
	f.t.Helper()
	f.Must(consumetest.Distribute(f.t.Context(), f.Consume.Cursors, f.sub, f.seg.ID, perLeaf, ranges...))
}

func (f *distributedFixture) id(off queue.Offset) queue.MessageID {
	return queue.MessageID{Segment: f.seg.ID, Offset: off}
}

func (f *distributedFixture) firstRecord() *record.Cursor {
	first, _, err := meta.Fetch[*record.Cursor](f.t.Context(), f.Records, record.CursorKey(f.sub.ID, f.seg.ID))
	f.Must(err)
	return first
}

// shardedKeys returns the keys of the leaves in shards.
func (f *distributedFixture) shardedKeys() (keys []meta.Key) {
	for _, item := range f.Records.All() {
		if leaf, ok := item.Record.(*record.Cursor); ok && leaf.Shard() != "" {
			keys = append(keys, leaf.Key())
		}
	}
	return keys
}

func (f *distributedFixture) wantEmptyShards() {
	f.t.Helper()
	if keys := f.shardedKeys(); len(keys) > 0 {
		f.t.Errorf("%d leaves remain in shards, such as %s", len(keys), keys[0])
	}
	if found := f.Fsck(); len(found) > 0 {
		f.t.Errorf("fsck finds %q", found)
	}
}

// failAll claims all claimable messages, releases them for an hour, and returns their offsets in ascending order.
func (f *distributedFixture) failAll() (offsets []queue.Offset) {
	for empty := 0; empty < 5; {
		claimed := f.Claim("orders", "billing", 200)
		if len(claimed.Deliveries) == 0 {
			empty++
			continue
		}
		offsets = append(offsets, consumetest.Offsets(consumetest.Messages(f.t, claimed.Deliveries))...)
		errs, err := f.Consume.Release(f.t.Context(), "orders", "billing", testsys.Receipts(claimed), consumetest.FailFor(time.Hour, "failed"))
		f.Must(errors.Join(append(errs, err)...))
	}
	f.Advance(cursors.DistributionTime)
	slices.Sort(offsets)
	return offsets
}

// failAndChain is like failAll. With ordering, it then moves some of the messages to chains, but not farMessage.
func (f *distributedFixture) failAndChain() []queue.Offset {
	offsets := f.failAll()
	if f.sub.OrderedByKey() {
		f.moveToChains(10)
	}
	return offsets
}

// moveToChains moves failed messages to chains, from the distributed leaf that has the given one.
func (f *distributedFixture) moveToChains(off queue.Offset) {
	ctx, store, before := f.t.Context(), f.Consume.Cursors, len(f.keys(meta.KindChainMark))
	d, err := store.ReadSharedLeaves(ctx, f.sub, f.Consume.Views.NewView(f.Topic("orders"), f.seg, f.Millis()), f.firstRecord())
	f.Must(err)
	d.Leaves = slices.DeleteFunc(d.Leaves, func(leaf *record.Cursor) bool { return leaf.IsDone(off) || off >= leaf.Next })
	store.ChainStragglers(ctx, f.sub, &d, 1)
	if len(f.keys(meta.KindChainMark)) == before {
		f.t.Error("no message has moved to a chain")
	}
}

// change applies an operator's action with all of its pages, and returns the number of changed messages.
func (f *distributedFixture) change(p *testsys.Process, req backlog.PendingChange) (n int, _ error) {
	req.Topic, req.Subscription = "orders", "billing"
	for {
		res, err := p.Backlog.ChangePending(f.t.Context(), req)
		n, req.Cursor = n+int(res.Changed), res.Next
		if err != nil || res.Next == "" {
			return n, err
		}
	}
}

func (f *distributedFixture) wantChanged(req backlog.PendingChange, want int) {
	f.t.Helper()
	if n, err := f.change(f.Process, req); n != want || err != nil {
		f.t.Errorf("%s changed %d messages with error %v, want %d", req.Action, n, err, want)
	}
}

func (f *distributedFixture) wantState(off queue.Offset, want backlog.PendingState) {
	f.t.Helper()
	if got, err := f.Lookup.MessageStatus(f.t.Context(), "orders", "billing", f.id(off).String()); got.State != want || err != nil {
		f.t.Errorf("message %d has the state %q and error %v, want %q", off, got.State, err, want)
	}
}

func (f *distributedFixture) wantDeadLetters(want int) {
	f.t.Helper()
	if n := f.Status("dead").Messages; int(n) != want {
		f.t.Errorf("got %d dead letters, want %d", n, want)
	}
}

// probe claims one message as a trigger would, unless it has one of the keys.
func (f *distributedFixture) probe(off queue.Offset, exceptKeys ...uint64) []consumetest.Received {
	span := &consume.Span{Segment: f.seg.ID, OffsetRange: record.OffsetRange{Lo: off, Hi: off + 1}}
	claimed, err := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{
		Topic: "orders", Subscription: "billing", MaxMessages: 10, Selector: &consume.Selector{Within: span, ExceptKeys: exceptKeys},
	})
	f.Must(err)
	return consumetest.Messages(f.t, claimed.Deliveries)
}

// collect runs the compactor until all removals are complete.
func (f *distributedFixture) collect() {
	for range 5 {
		f.Advance(30 * time.Hour)
		f.Must(f.Compact.CollectAll(f.t.Context()))
	}
}
