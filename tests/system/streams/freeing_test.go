package streams

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// TestSecondTruncationCountsOnlyItsOwn: the compactor has freed what the first one dropped. A repeat changes nothing.
func TestSecondTruncationCountsOnlyItsOwn(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{})
	sent := r.send("a", 10)
	r.ok(r.Topics.Truncate(ctx, "a", sent[6].time()))
	r.hours(3)
	r.ok(r.Topics.Truncate(ctx, "a", sent[21].time()))
	r.holds("a", sent[21:])
	second := r.status("a")
	if dropped := second.Retained.Dropped[record.DropTruncated]; dropped.Messages != 21 || dropped.Bytes != 21*20 {
		t.Errorf("dropped: %+v, want 21 messages of 20 bytes", dropped)
	}
	r.pass(time.Minute)
	r.ok(r.Topics.Truncate(ctx, "a", sent[21].time()))
	if r.status("a").Version != second.Version {
		t.Error("a truncation that drops nothing has changed the topic")
	}
}

// TestDeletedForkHoldsNothing: its record stays as long as it has a fork, but only what that fork reads is kept.
func TestDeletedForkHoldsNothing(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.size = 300
	r.create("a", topics.Config{})
	sent, page := r.send("a", 4*queue.RollRefs), 3*queue.RollRefs
	r.ok(r.Topics.Fork(ctx, "a", "f", latest()))
	r.ok(r.Topics.Fork(ctx, "f", "g", sent[page].time()))
	r.reshape("a", 0)
	r.send("a", 5) // in segments that no fork has
	r.ok(r.Topics.Delete(ctx, "f"))
	r.ok(r.Topics.Truncate(ctx, "a", latest()))
	r.hours(8)
	if r.holds("g", sent[:page]); r.stored() != page {
		t.Errorf("%d messages are stored, want %d", r.stored(), page)
	}
	r.audit()
}

// TestCompactorWaitsForAMissingForkRecord: without the record, it cannot know which messages the fork needs.
func TestCompactorWaitsForAMissingForkRecord(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{})
	sent := r.send("a", 40)
	r.ok(r.Topics.Fork(ctx, "a", "f", latest()))
	r.ok(r.Topics.Truncate(ctx, "a", latest()))
	record := r.status("f").Origin()
	r.ok(r.store.Apply(ctx, meta.Delete{Key: record.Key(), Kind: record.Kind()}))
	for range 4 {
		r.pass(2 * time.Hour)
		_, _ = r.Compact.Run(ctx) // it may report the topic
	}
	r.ok(r.store.Apply(ctx, meta.Put{Record: record, Version: meta.NewVersion(r.ids)}))
	r.holds("f", sent)
}

// TestForkIsRemovedAfterItsParent: the fork's removal stalls after it has left its parent's list, and the parent goes first.
func TestForkIsRemovedAfterItsParent(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{})
	r.send("a", 2)
	r.ok(r.Topics.Fork(ctx, "a", "f", latest()))
	parent, origin := r.status("a").Topic.Key(), r.status("f").Origin().Key()
	r.ok(r.Topics.Delete(ctx, "f"))
	r.ok(r.Topics.Delete(ctx, "a"))
	stalling := r.process(fault.Meta(r.store, fault.NewPlan(fault.Options{}, fault.Rule{Op: "delete*", Key: origin.String(), Fault: fault.FailBefore})))
	for range 12 {
		r.pass(2 * time.Hour)
		_, _ = stalling.Compact.Run(ctx)
	}
	if ofParent, ofFork := errOf(r.store.Get(ctx, parent)), errOf(r.store.Get(ctx, origin)); ofParent == nil || ofFork != nil {
		t.Fatalf("the parent should be gone (%v), and the fork's record left (%v)", ofParent, ofFork)
	}
	r.hours(8)
	r.refused(errOf(r.store.Get(ctx, origin)), queue.CodeOf(meta.NotFound(origin)), "")
	r.audit()
}

// TestLongGapBetweenForkAndParent: the pages that neither reads are more than one transaction can free.
func TestLongGapBetweenForkAndParent(t *testing.T) {
	const page, pages = 3 * queue.RollRefs, 70
	r, ctx := newRig(t), t.Context()
	r.size = 30 // so that merges keep the pages apart
	r.create("a", topics.Config{})
	sent := r.send("a", pages*queue.RollRefs)
	r.ok(r.Topics.Fork(ctx, "a", "f", sent[page].time()))
	r.ok(r.Topics.Truncate(ctx, "a", sent[(pages-1)*page].time()))
	r.hours(4)
	r.holds("f", sent[:page])
	if r.holds("a", sent[(pages-1)*page:]); r.stored() != 2*page {
		t.Errorf("%d messages are stored, want %d", r.stored(), 2*page)
	}
	r.audit()
}

// TestSizeLimitDropsNoMoreThanItMust: a topic with a single request is one byte over its limit.
func TestSizeLimitDropsNoMoreThanItMust(t *testing.T) {
	r := newRig(t)
	r.size = 9901 // times 101 is 1,000,001
	r.create("a", topics.Config{Retention: topics.Retention{Bytes: 1_000_000}})
	sent := r.call("a", slices.Repeat([]produce.Message{{Key: []byte("k"), Body: make([]byte, r.size)}}, 101)...)
	r.hours(2)
	r.holds("a", sent[1:])
}
