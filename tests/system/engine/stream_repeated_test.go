package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The tests in this file repeat an operation, or use two of something where other tests use one.

// A parent and its forks are truncated so that each reads a different range of one segment. The compactor must free the
// pages between the ranges, and no others.
func TestSeveralForksKeepTheirOwnRanges(t *testing.T) {
	const page = 3 * queue.RollRefs // messages
	type pages struct{ from, to int }
	for name, c := range map[string]struct {
		forks  []pages
		stored int
	}{
		"long, then short": {[]pages{{0, 6}, {0, 2}}, 7},
		"short, then long": {[]pages{{0, 2}, {0, 6}}, 7},
		"nested":           {[]pages{{0, 6}, {2, 3}}, 7},
		"overlapping":      {[]pages{{2, 6}, {1, 4}}, 6},
		"apart":            {[]pages{{5, 6}, {0, 1}, {2, 3}}, 4},
	} {
		t.Run(name, func(t *testing.T) {
			fx, ctx := newFullPageFixture(t), t.Context()
			fx.bodySize = 300 // large enough that the compactor does not merge pages
			fx.CreateTopic("parent", topics.Config{})
			sent := fx.send("parent", 9*queue.RollRefs)
			for i, f := range c.forks {
				fx.Must(fx.Topics.Fork(ctx, "parent", fmt.Sprint("f", i), sent[f.to*page].time()))
				fx.Must(fx.Topics.Truncate(ctx, fmt.Sprint("f", i), sent[f.from*page].time()))
			}
			fx.Must(fx.Topics.Truncate(ctx, "parent", sent[8*page].time()))
			fx.compactHours(4)
			fx.wantContents("parent", sent[8*page:])
			for i, f := range c.forks {
				fx.wantContents(fmt.Sprint("f", i), sent[f.from*page:f.to*page])
			}
			if got := fx.stored(); got != c.stored*page {
				t.Errorf("%d messages are stored, want %d", got, c.stored*page)
			}
			fx.Must(fx.Topics.Delete(ctx, "f0"))
			fx.compactHours(8)
			fx.wantContents("f1", sent[c.forks[1].from*page:c.forks[1].to*page])
			fx.audit()
		})
	}
}

// A repeated rename succeeds only if it is the same request and the name still refers to the same topic.
func TestRepeatedRename(t *testing.T) {
	nothing := func(*streamFixture) {}
	for name, c := range map[string]struct {
		firstLeavesLink, secondLeavesLink bool
		between                           func(*streamFixture)
		want                              queue.Code
	}{
		"repeated":                     {false, false, nothing, ""},
		"repeated with a link":         {true, true, nothing, ""},
		"a link only the second time":  {false, true, nothing, queue.CodeTopicNotFound},
		"a link only the first time":   {true, false, nothing, queue.CodeInvalidArgument},
		"a new topic has the name":     {false, false, func(fx *streamFixture) { fx.CreateTopic("a", topics.Config{}) }, queue.CodeTopicExists},
		"a new topic, and with a link": {false, true, func(fx *streamFixture) { fx.CreateTopic("a", topics.Config{}) }, queue.CodeTopicExists},
		"the link was repointed": {true, true, func(fx *streamFixture) {
			fx.Must(fx.Topics.Link(fx.T.Context(), "a", "other"))
		}, queue.CodeInvalidArgument},
		"the link was deleted": {true, true, func(fx *streamFixture) { fx.Must(fx.Topics.Unlink(fx.T.Context(), "a")) }, queue.CodeTopicNotFound},
	} {
		t.Run(name, func(t *testing.T) {
			fx := newStreamFixture(t)
			fx.CreateTopic("a", topics.Config{})
			fx.CreateTopic("other", topics.Config{})
			sent := fx.send("a", 1)
			fx.Must(fx.Topics.Rename(t.Context(), "a", "b", c.firstLeavesLink))
			c.between(fx)
			if err := errOf(fx.Topics.Rename(t.Context(), "a", "b", c.secondLeavesLink)); c.want == "" {
				fx.Must(err)
			} else {
				fx.wantError(err, c.want, "")
			}
			fx.wantContents("b", sent)
		})
	}
}

// Repeating a fork succeeds only with the same parent and the same position.
func TestRepeatedFork(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{})
	fx.CreateTopic("b", topics.Config{})
	sent := fx.send("a", 3)
	cut := func(offset queue.Offset) topics.Start {
		return topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{sent[0].id.Segment: offset}}
	}
	positions := []topics.Start{{}, latest(), sent[3].time(), sent[6].time(), sent[4].position(), sent[5].position(), cut(1), cut(2)}
	for i, first := range positions {
		name := fmt.Sprint("f", i)
		fx.Must(fx.Topics.Fork(ctx, "a", name, first))
		fx.wantError(errOf(fx.Topics.Fork(ctx, "b", name, first)), queue.CodeTopicExists, "")
		for j, second := range positions {
			if _, created, err := fx.Topics.Fork(ctx, "a", name, second); i != j {
				fx.wantError(err, queue.CodeTopicExists, "")
			} else if err != nil || created {
				t.Errorf("repeating position %d: got created %t, %v; want the existing fork", i, created, err)
			}
		}
	}
}

// One of the links is also repointed, which must not affect the other.
func TestTwoLinksFollowTwoRenames(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{})
	fx.CreateTopic("other", topics.Config{})
	sent := fx.send("a", 1)
	fx.Must(fx.Topics.Rename(ctx, "a", "b", true))
	fx.Must(fx.Topics.Rename(ctx, "b", "c", true))
	fx.Must(fx.Topics.Link(ctx, "l", "a"))
	fx.Must(fx.Topics.Link(ctx, "b", "other"))
	fx.Must(fx.Topics.Rename(ctx, "c", "d", false))
	fx.Advance(time.Minute)
	for link, want := range map[string]string{"a": "d", "l": "d", "b": "other"} {
		if got, err := fx.Topics.ReadLink(ctx, link); err != nil || got.Target != want {
			t.Errorf("%s leads to %q, want %q: %v", link, got.Target, want, err)
		}
	}
	fx.wantContents("a", sent)
	fx.wantContents("b", nil)
	if links := fx.Status("d").Topic.Links; !slices.Equal(links, []string{"a", "l"}) {
		t.Errorf("got links %v, want [a l]", links)
	}
}

// Dead letters return only to a subscription that still uses this dead-letter topic.
func TestRedriveAfterASecondDeadLetterTopic(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		sent := fx.deadLetters(1)
		fx.CreateTopic("second", topics.Config{})
		use := func(name string) {
			fx.Must(fx.Topics.UpdateSubscription(fx.T.Context(), "t", "s", wire.SubscriptionConfig{DeadLetterTopic: &name}))
			fx.Advance(time.Minute)
		}
		use("second")
		fx.redrive(record.RedriveConfig{}, "done 0/0/3/0")
		fx.wantDelivered("t", "s", nil)
		use("dead")
		fx.redrive(record.RedriveConfig{}, "done 3/0/0/0")
		fx.wantDelivered("t", "s", sent)
	})
}
