package streams

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// overtaken is a process whose first store call of a kind comes after something else.
func (r *rig) overtaken(op string, by func()) *system.System {
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { by() }}, fault.Rule{Op: op, Nth: 1, Fault: fault.Delay})
	return r.process(fault.Meta(r.store, plan))
}

// TestTruncationFreesAndMovesSubscriptions: claims in flight are acknowledged or vanish, and a lower position changes nothing.
func TestTruncationFreesAndMovesSubscriptions(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{})
	r.drain("a", "s")
	sent := r.send("a", 70)
	held, err := r.Consume.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "s", MaxMessages: 6})
	r.ok(err)
	for _, at := range []int{201, 201, 30} {
		r.ok(r.Topics.Truncate(ctx, "a", sent[at].time()))
		r.holds("a", sent[201:])
	}
	st, err := r.Consume.Status(ctx, "a", "s")
	if r.ok(err); st.Ready != 9 || st.InFlight != 0 || st.Segments[0].Committed != 201 {
		t.Errorf("%+v", st)
	}
	errs, err := r.Consume.Ack(ctx, "a", "s", receipts(held)[:1])
	r.ok(err)
	r.ok(errs[0])
	r.ok(r.Compact.Run(ctx)) // too early to free anything
	r.hours(3)
	r.same("subscription", r.drain("a", "s"), sent[201:])
	if dropped := r.status("a").Retained.Dropped[record.DropTruncated]; r.stored() != 9 || dropped.Messages != 201 || dropped.Bytes != 201*20 {
		t.Errorf("%d messages are stored; %+v", r.stored(), dropped)
	}
	r.audit()
	if r.pass(100 * time.Hour); r.cost(func() { r.ok(r.Compact.Run(ctx)) }) != 1 {
		t.Error("the compactor still looks at the topic")
	}
}

// TestAMonthBesideAFork: a fork that is left alone keeps its own part of a segment, and its parent stays bounded by each kind of
// retention. Then the fork's retention drops that part.
func TestAMonthBesideAFork(t *testing.T) {
	const day, size = 40, 4_000
	for name, patch := range map[string]wire.TopicPatch{
		"age":      {Retention: &wire.Retention{Age: new((48 * time.Hour).Seconds())}},
		"bytes":    {Retention: &wire.Retention{Bytes: new(int64(queue.MinRetentionBytes))}},
		"consumed": {Retention: &wire.Retention{Consumed: new(time.Hour.Seconds())}},
	} {
		t.Run(name, func(t *testing.T) {
			r, ctx := newRig(t), t.Context()
			r.size = size
			r.create("a", topics.Config{})
			first := r.send("a", day)
			r.ok(r.Topics.Fork(ctx, "a", "f", latest()))
			r.ok(r.Topics.Update(ctx, "a", patch))
			var last []message
			for range 30 {
				r.drain("a", "s")
				last = r.send("a", day)
				r.pass(22 * time.Hour)
				r.hours(2)
				// Pages are freed as a whole, and merged ones hold up to 256 calls.
				if n := r.stored(); n > 900 {
					t.Fatalf("%d of %d messages are stored", n, r.sent)
				}
			}
			left := r.read("a")
			if r.holds("a", left); len(left) > 300 || len(without(last, left)) > 0 {
				t.Errorf("the parent has %d messages", len(left))
			}
			r.holds("f", first)
			r.ok(r.Topics.Update(ctx, "f", wire.TopicPatch{Retention: &wire.Retention{Age: new(time.Hour.Seconds())}}))
			before := r.stored()
			r.hours(4)
			if r.holds("f", nil); r.stored() > before-len(first) {
				t.Errorf("%d messages are stored, %d before", r.stored(), before)
			}
			r.holds("a", r.read("a"))
			r.audit()
		})
	}
}

// TestForkOvertakesTheCompactor: it has decided what to drop, and then the topic is forked.
func TestForkOvertakesTheCompactor(t *testing.T) {
	for _, cfg := range []topics.Config{{Retention: topics.Retention{Consumed: time.Minute}}, {Compaction: record.LatestPerKey}} {
		r := newRig(t)
		r.create("a", cfg)
		sent := r.send("a", 40)
		r.drain("a", "s")
		r.pass(2 * time.Hour)
		slow := r.overtaken("truncate", func() { r.ok(r.Topics.Fork(t.Context(), "a", "f", sent[60].time())) })
		r.ok(slow.Compact.Run(t.Context()))
		r.hours(3)
		r.same("fork", r.read("f"), sent[:60])
	}
}

// TestForkOfATable: each side keeps the newest message of each key as it knows them, and no key comes back.
func TestForkOfATable(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{Compaction: record.LatestPerKey, TombstoneGrace: time.Hour})
	weeks := func() {
		for range 30 {
			r.pass(24 * time.Hour)
			r.hours(1)
		}
	}
	old := slices.Concat(r.call("a", produce.Message{Key: []byte("gone"), Body: []byte("old")}), r.send("a", 5))
	r.ok(r.Topics.Fork(ctx, "a", "f", latest()))
	newest := make(map[string][]message)
	for _, topic := range []string{"a", "f"} {
		newest[topic] = slices.Concat(r.send(topic, 40)[113:], r.call(topic, produce.Message{Key: []byte("gone")}))
	}
	weeks()
	for topic, own := range newest {
		r.same(topic, r.read(topic), slices.Concat(old, own))
	}
	r.ok(r.Topics.Delete(ctx, "f"))
	weeks()
	r.same("without the fork", r.read("a"), newest["a"][:7])
}

// TestDeadLetterOfAFork: it shares its bytes with an inherited message, and outlives both topics.
func TestDeadLetterOfAFork(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{})
	r.create("dead", topics.Config{})
	r.send("a", 1)
	r.ok(r.Topics.Fork(ctx, "a", "f", latest()))
	r.ok(r.Topics.CreateSubscription(ctx, "f", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}, topics.Start{}))
	r.reject("f")
	r.ok(r.Topics.Delete(ctx, "a"))
	r.ok(r.Topics.Delete(ctx, "f"))
	r.hours(12)
	if r.audit(); len(r.read("dead")) != 3 {
		t.Errorf("%v", r.read("dead"))
	}
}

// reject moves what the subscription s has to its dead-letter topic.
func (r *rig) reject(topic string) {
	r.t.Helper()
	got, err := r.Consume.Claim(r.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: "s", MaxMessages: 10})
	r.ok(err)
	errs, err := r.Consume.Release(r.t.Context(), topic, "s", receipts(got), consume.ReleaseOptions{DeadLetter: true})
	r.ok(err)
	r.ok(errs[0])
}

func TestProducersOfAForkAreItsOwn(t *testing.T) {
	r := newRig(t)
	r.create("a", topics.Config{})
	r.ok(r.Topics.Fork(t.Context(), "a", "f", latest()))
	for _, topic := range []string{"a", "f", "f"} {
		req := produce.Request{Topic: topic, Messages: []produce.Message{{Body: []byte(topic)}}}
		req.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: 1}
		r.ok(r.Produce.Produce(t.Context(), req))
	}
	if got := r.read("f"); len(got) != 1 || got[0].body != "f" {
		t.Errorf("%v", got)
	}
}

// TestForkHasAPrefixOfEachKey: a successor has older times than its predecessor, by a clock that is behind.
func TestForkHasAPrefixOfEachKey(t *testing.T) {
	r := newRig(t)
	r.create("a", topics.Config{})
	sent := r.send("a", 3)
	r.reshape("a", 0)
	r.pass(-time.Minute)
	late := r.send("a", 3)[0].id
	r.ok(r.Topics.Fork(t.Context(), "a", "f", sent[6].time()))
	r.holds("f", sent[:6])
	cut := topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{sent[0].id.Segment: 6, late.Segment: 1}}
	r.refused(errOf(r.Topics.Fork(t.Context(), "a", "g", cut)), queue.CodeInvalidArgument, "but not all of segment")
}

// TestEmptySegmentKeepsTheOrder: the compactor notes empty segments as drained, but none that follows unread inherited ones.
func TestEmptySegmentKeepsTheOrder(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{Retention: topics.Retention{Consumed: time.Hour}})
	sent := r.send("a", 150)
	r.ok(r.Topics.Fork(ctx, "a", "f", latest()))
	r.ok(r.Topics.CreateSubscription(ctx, "f", "s", topics.SubscriptionConfig{Ordering: record.OrderingKey}, topics.Start{}))
	r.reshape("f", 0)
	sent = append(sent, r.send("f", 10)...)
	r.hours(1)
	r.same("fork", r.drain("f", "s"), sent)
}

func TestLongestChainOfForks(t *testing.T) {
	r := newRig(t)
	r.create("f0", topics.Config{MinSegments: 33, Retention: topics.Retention{Age: time.Hour}, Files: record.FilesParquet})
	var sent []message
	for i := range queue.MaxForkDepth {
		sent = append(sent, r.send(fmt.Sprint("f", i), 1)...)
		r.ok(r.Topics.Fork(t.Context(), fmt.Sprint("f", i), fmt.Sprint("f", i+1), latest()))
		r.send(fmt.Sprint("f", i), 1)
	}
	r.holds("f16", sent)
	r.refused(errOf(r.Topics.Fork(t.Context(), "f16", "f17", latest())), queue.CodeInvalidArgument, "chain of 16")
}

func TestFsckKnowsForks(t *testing.T) {
	for text, key := range map[string]func(parent, fork topics.Status) meta.Key{
		"what the fork inherits":  func(_, fork topics.Status) meta.Key { return fork.Origin().Key() },
		"was forked from is gone": func(parent, _ topics.Status) meta.Key { return parent.Topic.Key() },
		"head is gone":            func(parent, _ topics.Status) meta.Key { return record.HeadKey(parent.Open[0].ID) },
	} {
		r := newRig(t)
		r.scene()
		lost := key(r.status("a"), r.status("f"))
		r.ok(r.Topics.Delete(t.Context(), "a"))
		r.ok(r.store.Apply(t.Context(), meta.Delete{Key: lost}))
		if found := strings.Join(r.fsck(), "; "); !strings.Contains(found, text) {
			t.Errorf("without %s it finds %q", lost, found)
		}
	}
}
