package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// processPausedAt returns a process that runs meanwhile just before its first store call named op.
func (fx *streamFixture) processPausedAt(op string, meanwhile func()) *testsys.Process {
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { meanwhile() }}, fault.Rule{Op: op, Nth: 1, Fault: fault.Delay})
	return fx.processOn(fault.Meta(fx.Records, plan))
}

// A claim on truncated messages can still be acked, and truncating at a lower position changes nothing.
func TestTruncationFreesAndMovesSubscriptions(t *testing.T) {
	fx, ctx := newFullPageFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{})
	fx.drain("a", "s")
	sent := fx.send("a", 70)
	held, err := fx.Consume.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "s", MaxMessages: 6})
	fx.Must(err)
	for _, at := range []int{201, 201, 30} {
		fx.Must(fx.Topics.Truncate(ctx, "a", sent[at].time()))
		fx.wantContents("a", sent[201:])
	}
	st, err := fx.Backlog.Status(ctx, "a", "s")
	fx.Must(err)
	if st.Ready != 9 || st.InFlight != 6 || st.Segments[0].Committed != 201 {
		t.Errorf("got status %+v, want 9 ready, the 6 of the live claim in flight, and 201 committed", st)
	}
	errs, err := fx.Consume.Ack(ctx, "a", "s", testsys.Receipts(held)[:1])
	fx.Must(err)
	fx.Must(errs[0])
	fx.Must(fx.Compact.Run(ctx)) // too early to free anything
	fx.compactHours(3)
	fx.wantSame("subscription", fx.drain("a", "s"), sent[201:])
	if dropped := fx.Status("a").Retained.Dropped[record.DropTruncated]; fx.stored() != 9 || dropped.Messages != 201 || dropped.Bytes != 201*20 {
		t.Errorf("got %d stored messages and dropped %+v, want 9 and 201 messages of 20 bytes", fx.stored(), dropped)
	}
	fx.audit()
	fx.Advance(100 * time.Hour)
	if fx.countCalls(func() { fx.Must(fx.Compact.Run(ctx)) }) != 1 {
		t.Error("the compactor still makes store calls for the topic")
	}
}

// An idle fork keeps its part of a shared segment for a month, while each kind of retention keeps the parent bounded.
// Then the fork's own retention drops that part.
func TestIdleForkDoesNotBlockParentRetention_Slow(t *testing.T) {
	const day, size = 40, 4_000
	for name, patch := range map[string]wire.TopicPatch{
		"age":      {Retention: &wire.Retention{Age: new((48 * time.Hour).Seconds())}},
		"bytes":    {Retention: &wire.Retention{Bytes: new(int64(queue.MinRetentionBytes))}},
		"consumed": {Retention: &wire.Retention{Consumed: new(time.Hour.Seconds())}},
	} {
		t.Run(name, func(t *testing.T) {
			fx, ctx := newStreamFixture(t), t.Context()
			fx.bodySize = size
			fx.CreateTopic("a", topics.Config{})
			first := fx.send("a", day)
			fx.Must(fx.Topics.Fork(ctx, "a", "f", latest()))
			fx.Must(fx.Topics.Update(ctx, "a", patch))
			var last []message
			for range 30 {
				fx.drain("a", "s")
				last = fx.send("a", day)
				fx.Advance(22 * time.Hour)
				fx.compactHours(2)
				// Only whole pages are freed, and a merged page holds up to 256 batches.
				if n := fx.stored(); n > 900 {
					t.Fatalf("%d of %d messages are stored, want at most 900", n, fx.sent)
				}
			}
			left := fx.read("a")
			fx.wantContents("a", left)
			if len(left) > 300 || len(without(last, left)) > 0 {
				t.Errorf("the parent has %d messages, want at most 300, including all of the last day", len(left))
			}
			fx.wantContents("f", first)
			fx.Must(fx.Topics.Update(ctx, "f", wire.TopicPatch{Retention: &wire.Retention{Age: new(time.Hour.Seconds())}}))
			before := fx.stored()
			fx.compactHours(4)
			fx.wantContents("f", nil)
			if fx.stored() > before-len(first) {
				t.Errorf("%d messages are stored, want at most %d", fx.stored(), before-len(first))
			}
			fx.wantContents("a", fx.read("a"))
			fx.audit()
		})
	}
}

// The topic is forked after the compactor has decided what to drop, and before it drops it.
func TestForkRacesWithCompactor(t *testing.T) {
	for _, cfg := range []topics.Config{{Retention: topics.Retention{Consumed: time.Minute}}, {Compaction: record.LatestPerKey}} {
		fx := newStreamFixture(t)
		fx.CreateTopic("a", cfg)
		sent := fx.send("a", 40)
		fx.drain("a", "s")
		fx.Advance(2 * time.Hour)
		slow := fx.processPausedAt("truncate", func() { fx.Must(fx.Topics.Fork(t.Context(), "a", "f", sent[60].time())) })
		fx.Must(slow.Compact.Run(t.Context()))
		fx.compactHours(3)
		fx.wantSame("fork", fx.read("f"), sent[:60])
	}
}

// Parent and fork each keep their own newest message per key, and no deleted key comes back.
func TestForkOfCompactedTopicKeepsItsOwnValues(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{Compaction: record.LatestPerKey, TombstoneGrace: time.Hour})
	weeks := func() {
		for range 30 {
			fx.Advance(24 * time.Hour)
			fx.compactHours(1)
		}
	}
	old := slices.Concat(fx.sendBatch("a", produce.Message{Key: []byte("gone"), Body: []byte("old")}), fx.send("a", 5))
	fx.Must(fx.Topics.Fork(ctx, "a", "f", latest()))
	newest := make(map[string][]message)
	for _, topic := range []string{"a", "f"} {
		newest[topic] = slices.Concat(fx.send(topic, 40)[113:], fx.sendBatch(topic, produce.Message{Key: []byte("gone")}))
	}
	weeks()
	for topic, own := range newest {
		fx.wantSame(topic, fx.read(topic), slices.Concat(old, own))
	}
	fx.Must(fx.Topics.Delete(ctx, "f"))
	weeks()
	fx.wantSame("without the fork", fx.read("a"), newest["a"][:7])
}

// The dead letter shares its bytes with an inherited message, and outlives both parent and fork.
func TestDeadLetterOutlivesForkAndParent(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{})
	fx.CreateTopic("dead", topics.Config{})
	fx.send("a", 1)
	fx.Must(fx.Topics.Fork(ctx, "a", "f", latest()))
	fx.Must(fx.Topics.CreateSubscription(ctx, "f", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}, topics.Start{}))
	fx.reject("f")
	fx.Must(fx.Topics.Delete(ctx, "a"))
	fx.Must(fx.Topics.Delete(ctx, "f"))
	fx.compactHours(12)
	fx.audit()
	if len(fx.read("dead")) != 3 {
		t.Errorf("got dead letters %v, want 3", fx.read("dead"))
	}
}

// reject claims messages of the subscription "s" and moves them to its dead-letter topic.
func (fx *streamFixture) reject(topic string) {
	fx.T.Helper()
	got, err := fx.Consume.Claim(fx.T.Context(), consume.ClaimRequest{Topic: topic, Subscription: "s", MaxMessages: 10})
	fx.Must(err)
	errs, err := fx.Consume.Release(fx.T.Context(), topic, "s", testsys.Receipts(got), consume.ReleaseOptions{DeadLetter: true})
	fx.Must(err)
	fx.Must(errs[0])
}

func TestForkHasItsOwnProducerSequences(t *testing.T) {
	fx := newStreamFixture(t)
	fx.CreateTopic("a", topics.Config{})
	fx.Must(fx.Topics.Fork(t.Context(), "a", "f", latest()))
	for _, topic := range []string{"a", "f", "f"} {
		req := produce.Request{Topic: topic, Messages: []produce.Message{{Body: []byte(topic)}}}
		req.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: 1}
		fx.Must(fx.Produce.Produce(t.Context(), req))
	}
	if got := fx.read("f"); len(got) != 1 || got[0].body != "f" {
		t.Errorf(`the fork has %v, want only the message "f"`, got)
	}
}

// Because of a clock that is behind, a successor segment has older timestamps than its predecessor.
func TestForkHasAPrefixOfEachKey(t *testing.T) {
	fx := newStreamFixture(t)
	fx.CreateTopic("a", topics.Config{})
	sent := fx.send("a", 3)
	fx.reshape("a", 0)
	fx.Advance(-time.Minute)
	late := fx.send("a", 3)[0].id
	fx.Must(fx.Topics.Fork(t.Context(), "a", "f", sent[6].time()))
	fx.wantContents("f", sent[:6])
	cut := topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{sent[0].id.Segment: 6, late.Segment: 1}}
	fx.wantError(errOf(fx.Topics.Fork(t.Context(), "a", "g", cut)), queue.CodeInvalidArgument, "but not all of segment")
}

// The compactor marks empty segments as drained, but must not do so for one that follows unread inherited segments.
func TestEmptySegmentKeepsTheOrder(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{Retention: topics.Retention{Consumed: time.Hour}})
	sent := fx.send("a", 150)
	fx.Must(fx.Topics.Fork(ctx, "a", "f", latest()))
	fx.Must(fx.Topics.CreateSubscription(ctx, "f", "s", topics.SubscriptionConfig{Ordering: record.OrderingKey}, topics.Start{}))
	fx.reshape("f", 0)
	sent = append(sent, fx.send("f", 10)...)
	fx.compactHours(1)
	fx.wantSame("fork", fx.drain("f", "s"), sent)
}

func TestLongestChainOfForks(t *testing.T) {
	fx := newStreamFixture(t)
	fx.CreateTopic("f0", topics.Config{MinSegments: 33, Retention: topics.Retention{Age: time.Hour}, Files: record.FilesParquet})
	var sent []message
	for i := range queue.MaxForkDepth {
		sent = append(sent, fx.send(fmt.Sprint("f", i), 1)...)
		fx.Must(fx.Topics.Fork(t.Context(), fmt.Sprint("f", i), fmt.Sprint("f", i+1), latest()))
		fx.send(fmt.Sprint("f", i), 1)
	}
	fx.wantContents("f16", sent)
	fx.wantError(errOf(fx.Topics.Fork(t.Context(), "f16", "f17", latest())), queue.CodeInvalidArgument, "chain of 16")
}

func TestFsckFindsMissingForkRecords(t *testing.T) {
	for text, key := range map[string]func(parent, fork topics.Status) meta.Key{
		"what the fork inherits":     func(_, fork topics.Status) meta.Key { return fork.Origin().Key() },
		"was forked from is missing": func(parent, _ topics.Status) meta.Key { return parent.Topic.Key() },
		"head is missing":            func(parent, _ topics.Status) meta.Key { return record.HeadKey(parent.Open[0].ID) },
	} {
		fx := newStreamFixture(t)
		fx.populate()
		lost := key(fx.Status("a"), fx.Status("f"))
		fx.Must(fx.Topics.Delete(t.Context(), "a"))
		fx.Must(fx.Records.Apply(t.Context(), meta.Delete{Key: lost}))
		if found := strings.Join(fx.Fsck(), "; "); !strings.Contains(found, text) {
			t.Errorf("without %s fsck found %q, want %q", lost, found, text)
		}
	}
}
