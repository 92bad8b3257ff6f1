package streams

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The tests of this file do an operation a second time, or have two of something where other tests have one.

// TestSeveralForksKeepTheirOwnRanges truncates a parent and its forks so that each reads another range of one segment. The compactor
// must free the pages between the ranges, and no others.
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
			r, ctx := newRig(t), t.Context()
			r.size = 300 // so that merges keep the pages apart
			r.create("parent", topics.Config{})
			sent := r.send("parent", 9*queue.RollRefs)
			for i, f := range c.forks {
				r.ok(r.Topics.Fork(ctx, "parent", fmt.Sprint("f", i), sent[f.to*page].time()))
				r.ok(r.Topics.Truncate(ctx, fmt.Sprint("f", i), sent[f.from*page].time()))
			}
			r.ok(r.Topics.Truncate(ctx, "parent", sent[8*page].time()))
			r.hours(4)
			r.holds("parent", sent[8*page:])
			for i, f := range c.forks {
				r.holds(fmt.Sprint("f", i), sent[f.from*page:f.to*page])
			}
			if got := r.stored(); got != c.stored*page {
				t.Errorf("%d messages are stored, want %d", got, c.stored*page)
			}
			r.ok(r.Topics.Delete(ctx, "f0"))
			r.hours(8)
			r.holds("f1", sent[c.forks[1].from*page:c.forks[1].to*page])
			r.audit()
		})
	}
}

// TestSecondRename: a repeated rename succeeds only while it is the same request about the same topic.
func TestSecondRename(t *testing.T) {
	nothing := func(*rig) {}
	for name, c := range map[string]struct {
		firstLeavesLink, secondLeavesLink bool
		between                           func(*rig)
		want                              queue.Code
	}{
		"repeated":                       {false, false, nothing, ""},
		"repeated with a link":           {true, true, nothing, ""},
		"a link only the second time":    {false, true, nothing, queue.CodeTopicNotFound},
		"a link only the first time":     {true, false, nothing, queue.CodeInvalidArgument},
		"a new topic has the name":       {false, false, func(r *rig) { r.create("a", topics.Config{}) }, queue.CodeTopicExists},
		"a new topic, and with a link":   {false, true, func(r *rig) { r.create("a", topics.Config{}) }, queue.CodeTopicExists},
		"the link leads elsewhere since": {true, true, func(r *rig) { r.ok(r.Topics.Link(r.t.Context(), "a", "other")) }, queue.CodeInvalidArgument},
		"the link was deleted":           {true, true, func(r *rig) { r.ok(r.Topics.Unlink(r.t.Context(), "a")) }, queue.CodeTopicNotFound},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.create("a", topics.Config{})
			r.create("other", topics.Config{})
			sent := r.send("a", 1)
			r.ok(r.Topics.Rename(t.Context(), "a", "b", c.firstLeavesLink))
			c.between(r)
			if err := errOf(r.Topics.Rename(t.Context(), "a", "b", c.secondLeavesLink)); c.want == "" {
				r.ok(err)
			} else {
				r.refused(err, c.want, "")
			}
			r.holds("b", sent)
		})
	}
}

// TestSecondFork: a fork's name is refused to another parent, and to another position.
func TestSecondFork(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{})
	r.create("b", topics.Config{})
	sent := r.send("a", 3)
	cut := func(offset queue.Offset) topics.Start {
		return topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{sent[0].id.Segment: offset}}
	}
	positions := []topics.Start{{}, latest(), sent[3].time(), sent[6].time(), sent[4].place(), sent[5].place(), cut(1), cut(2)}
	for i, first := range positions {
		name := fmt.Sprint("f", i)
		r.ok(r.Topics.Fork(ctx, "a", name, first))
		r.refused(errOf(r.Topics.Fork(ctx, "b", name, first)), queue.CodeTopicExists, "")
		for j, second := range positions {
			if _, created, err := r.Topics.Fork(ctx, "a", name, second); i != j {
				r.refused(err, queue.CodeTopicExists, "")
			} else if err != nil || created {
				t.Errorf("position %d again: created is %t, %v", i, created, err)
			}
		}
	}
}

// TestTwoLinksFollowTwoRenames also points one of the links elsewhere, which must not affect the other.
func TestTwoLinksFollowTwoRenames(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{})
	r.create("other", topics.Config{})
	sent := r.send("a", 1)
	r.ok(r.Topics.Rename(ctx, "a", "b", true))
	r.ok(r.Topics.Rename(ctx, "b", "c", true))
	r.ok(r.Topics.Link(ctx, "l", "a"))
	r.ok(r.Topics.Link(ctx, "b", "other"))
	r.ok(r.Topics.Rename(ctx, "c", "d", false))
	r.pass(time.Minute)
	for link, want := range map[string]string{"a": "d", "l": "d", "b": "other"} {
		if got, err := r.Topics.ReadLink(ctx, link); err != nil || got.Target != want {
			t.Errorf("%s leads to %q, want %q: %v", link, got.Target, want, err)
		}
	}
	r.holds("a", sent)
	r.holds("b", nil)
	if links := r.status("d").Topic.Links; !slices.Equal(links, []string{"a", "l"}) {
		t.Errorf("the topic's links are %v", links)
	}
}

// TestRedriveAfterASecondDeadLetterTopic: dead letters go back only to a subscription that still has this dead-letter topic.
func TestRedriveAfterASecondDeadLetterTopic(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		sent := r.deadLetters(1)
		r.create("second", topics.Config{})
		use := func(name string) {
			r.ok(r.Topics.UpdateSubscription(r.t.Context(), "t", "s", wire.SubscriptionConfig{DeadLetterTopic: &name}))
			r.pass(time.Minute)
		}
		use("second")
		r.redrive(record.RedriveConfig{}, "done 0/0/3/0")
		r.receives("t", "s", nil)
		use("dead")
		r.redrive(record.RedriveConfig{}, "done 3/0/0/0")
		r.receives("t", "s", sent)
	})
}
