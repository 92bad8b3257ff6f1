package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// The compactor has already freed what the first truncation dropped. Repeating a truncation changes nothing.
func TestSecondTruncationDoesNotCountMessagesTwice(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{})
	sent := fx.send("a", 10)
	fx.Must(fx.Topics.Truncate(ctx, "a", sent[6].time()))
	fx.compactHours(3)
	fx.Must(fx.Topics.Truncate(ctx, "a", sent[21].time()))
	fx.wantContents("a", sent[21:])
	second := fx.Status("a")
	if dropped := second.Retained.Dropped[record.DropTruncated]; dropped.Messages != 21 || dropped.Bytes != 21*20 {
		t.Errorf("dropped: %+v, want 21 messages of 20 bytes", dropped)
	}
	fx.Advance(time.Minute)
	fx.Must(fx.Topics.Truncate(ctx, "a", sent[21].time()))
	if fx.Status("a").Version != second.Version {
		t.Error("a truncation that drops nothing has changed the topic")
	}
}

// A deleted fork's record stays as long as it has a fork of its own, but only the messages of that fork are kept.
func TestDeletedForkRetainsNoMessages(t *testing.T) {
	fx, ctx := newFullPageFixture(t), t.Context()
	fx.bodySize = 300
	fx.CreateTopic("a", topics.Config{})
	sent, page := fx.send("a", 4*queue.RollRefs), 3*queue.RollRefs
	fx.Must(fx.Topics.Fork(ctx, "a", "f", latest()))
	fx.Must(fx.Topics.Fork(ctx, "f", "g", sent[page].time()))
	fx.reshape("a", 0)
	fx.send("a", 5) // in segments that no fork inherits
	fx.Must(fx.Topics.Delete(ctx, "f"))
	fx.Must(fx.Topics.Truncate(ctx, "a", latest()))
	fx.compactHours(8)
	fx.wantContents("g", sent[:page])
	if fx.stored() != page {
		t.Errorf("%d messages are stored, want %d", fx.stored(), page)
	}
	fx.audit()
}

// Without the fork's origin record, the compactor cannot know which messages the fork needs.
func TestCompactorWaitsForAMissingForkRecord(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{})
	sent := fx.send("a", 40)
	fx.Must(fx.Topics.Fork(ctx, "a", "f", latest()))
	fx.Must(fx.Topics.Truncate(ctx, "a", latest()))
	origin := fx.Status("f").Origin()
	fx.Must(fx.Records.Apply(ctx, meta.Delete{Key: origin.Key(), Kind: origin.Kind()}))
	for range 4 {
		fx.Advance(2 * time.Hour)
		_, _ = fx.Compact.Run(ctx) // may return an error for the topic
	}
	fx.Must(fx.Records.Apply(ctx, meta.Put{Record: origin, Version: meta.NewVersion(fx.IDs)}))
	fx.wantContents("f", sent)
}

// The fork's removal stalls after the fork has left its parent's list, so the parent is removed first.
func TestForkIsRemovedAfterItsParent(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{})
	fx.send("a", 2)
	fx.Must(fx.Topics.Fork(ctx, "a", "f", latest()))
	parent, origin := fx.Status("a").Topic.Key(), fx.Status("f").Origin().Key()
	fx.Must(fx.Topics.Delete(ctx, "f"))
	fx.Must(fx.Topics.Delete(ctx, "a"))
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "delete*", Key: origin.String(), Fault: fault.FailBefore})
	stalling := fx.processOn(fault.Meta(fx.Records, plan))
	for range 12 {
		fx.Advance(2 * time.Hour)
		_, _ = stalling.Compact.Run(ctx)
	}
	if parentErr, forkErr := errOf(fx.Records.Get(ctx, parent)), errOf(fx.Records.Get(ctx, origin)); parentErr == nil || forkErr != nil {
		t.Fatalf("the parent should be gone (%v), and the fork's record left (%v)", parentErr, forkErr)
	}
	fx.compactHours(8)
	fx.wantError(errOf(fx.Records.Get(ctx, origin)), queue.CodeOf(meta.NotFound(origin)), "")
	fx.audit()
}

// The gap that neither fork nor parent reads has more pages than one transaction can free.
func TestLongGapBetweenForkAndParentIsFreed(t *testing.T) {
	const page, pages = 3 * queue.RollRefs, 70
	fx, ctx := newFullPageFixture(t), t.Context()
	fx.bodySize = 30 // large enough that the compactor does not merge pages
	fx.CreateTopic("a", topics.Config{})
	sent := fx.send("a", pages*queue.RollRefs)
	fx.Must(fx.Topics.Fork(ctx, "a", "f", sent[page].time()))
	fx.Must(fx.Topics.Truncate(ctx, "a", sent[(pages-1)*page].time()))
	fx.compactHours(4)
	fx.wantContents("f", sent[:page])
	fx.wantContents("a", sent[(pages-1)*page:])
	if fx.stored() != 2*page {
		t.Errorf("%d messages are stored, want %d", fx.stored(), 2*page)
	}
	fx.audit()
}

// The topic has a single batch, and is one byte over its limit.
func TestSizeLimitDropsOnlyTheExcess(t *testing.T) {
	fx := newStreamFixture(t)
	fx.bodySize = 9901 // times 101 is 1,000,001
	fx.CreateTopic("a", topics.Config{Retention: topics.Retention{Bytes: 1_000_000}})
	sent := fx.sendBatch("a", slices.Repeat([]produce.Message{{Key: []byte("k"), Body: make([]byte, fx.bodySize)}}, 101)...)
	fx.compactHours(2)
	fx.wantContents("a", sent[1:])
}
