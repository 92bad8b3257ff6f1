package streams

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// TestRedriveTellsAForkFromItsParent: the topic "t" and its fork "f" both have the segment of the dead letters, and a subscription of
// the same name. The messages must go back to the one in which they failed, or stay.
func TestRedriveTellsAForkFromItsParent(t *testing.T) {
	const moved, ambiguous = "done 3/0/0/0", "done 0/0/3/0 several topics"
	for name, c := range map[string]struct{ failsIn, renames, want, recipient string }{
		"in the parent":                       {"t", "", moved, "t"},
		"in the fork":                         {"f", "", moved, "f"},
		"in the parent, both renamed":         {"t", "t>z f>a", moved, "z"},
		"in the fork, both renamed":           {"f", "t>a f>z", moved, "z"},
		"in the fork, parent renamed twice":   {"f", "t>a a>b", moved, "f"},
		"in the parent, both renamed twice":   {"t", "t>y y>z f>a a>b", moved, "z"},
		"in the parent, whose name goes over": {"t", "t>z f>t", ambiguous, ""},
		"in the fork, names swapped":          {"f", "t>z f>t z>f", ambiguous, ""},
	} {
		t.Run(name, func(t *testing.T) {
			redriving(t, topics.Config{}, func(r *rig) {
				ctx, sent := r.t.Context(), r.send("t", 1)
				r.ok(r.Topics.Fork(ctx, "t", "f", latest()))
				r.failing("f", "s")
				r.settle(c.failsIn, "s", "bug")
				r.settle(map[string]string{"t": "f", "f": "t"}[c.failsIn], "s", "")
				names := map[string]bool{"t": true, "f": true}
				for rename := range strings.FieldsSeq(c.renames) {
					from, to, _ := strings.Cut(rename, ">")
					r.ok(r.Topics.Rename(ctx, from, to, false))
					delete(names, from)
					names[to] = true
				}
				r.pass(time.Minute)
				r.redrive(record.RedriveConfig{}, c.want)
				for name := range names {
					r.receives(name, "s", map[string][]message{c.recipient: sent}[name])
				}
			})
		})
	}
}

// TestRedriveAfterAForkTakesTheName: dead letters from before and after have the same topic name, subscription and segment.
func TestRedriveAfterAForkTakesTheName(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		ctx, sent := r.t.Context(), r.deadLetters(2)
		r.ok(r.Topics.Rename(ctx, "t", "old", false))
		r.ok(r.Topics.Fork(ctx, "old", "t", sent[3].time()))
		r.failing("t", "s")
		r.settle("t", "s", "bug")
		r.redrive(record.RedriveConfig{}, "done 9/0/0/0")
		r.receives("old", "s", sent)
		r.receives("t", "s", sent[:3])
	})
}

// TestRedriveAfterAForkIsRenamedToTheName: the messages fail in the fork after it has replaced its parent.
func TestRedriveAfterAForkIsRenamedToTheName(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		ctx, sent := r.t.Context(), r.send("t", 1)
		r.settle("t", "s", "")
		r.ok(r.Topics.Fork(ctx, "t", "f", latest()))
		r.ok(r.Topics.Rename(ctx, "t", "old", false))
		r.ok(r.Topics.Rename(ctx, "f", "t", false))
		r.failing("t", "s")
		r.settle("t", "s", "bug")
		r.redrive(record.RedriveConfig{}, "done 3/0/0/0")
		r.receives("t", "s", sent)
		r.receives("old", "s", nil)
	})
}

// TestRedriveFollowsManyRenames: a name's record has only the first and the previous name, and the dead letter has neither.
func TestRedriveFollowsManyRenames(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		ctx := r.t.Context()
		r.ok(r.Topics.Rename(ctx, "t", "u", false))
		r.send("u", 1)
		sent := r.settle("u", "s", "bug")
		r.ok(r.Topics.Rename(ctx, "u", "v", false))
		r.ok(r.Topics.Rename(ctx, "v", "w", false))
		r.create("u", topics.Config{})
		r.failing("u", "s")
		r.redrive(record.RedriveConfig{}, "done 3/0/0/0")
		r.receives("w", "s", sent)
		r.receives("u", "s", nil)
	})
}

// TestRedriveDoesNotFallBackToAFork: the subscription that gave the messages up is gone, and its namesake in a fork is another one.
func TestRedriveDoesNotFallBackToAFork(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		ctx := r.t.Context()
		r.deadLetters(1)
		r.ok(r.Topics.Fork(ctx, "t", "f", latest()))
		r.failing("f", "s")
		r.settle("f", "s", "")
		r.ok(r.Topics.Rename(ctx, "f", "a", false))
		r.ok(r.Topics.Rename(ctx, "t", "z", false))
		r.ok(r.Topics.DeleteSubscription(ctx, "z", "s"))
		r.redrive(record.RedriveConfig{}, `done 0/0/3/0 the subscription "s"`)
		r.receives("a", "s", nil)
	})
}
