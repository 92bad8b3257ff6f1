package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// The topic "t" and its fork "f" share the segment that the dead letters came from, and have subscriptions of the same
// name. The messages must return to the topic in which they failed, or stay where they are.
func TestRedriveDistinguishesForkFromParent(t *testing.T) {
	const moved, ambiguous = "done 3/0/0/0", "done 0/0/3/0 several topics"
	for name, c := range map[string]struct{ failsIn, renames, want, recipient string }{
		"in the parent":                      {"t", "", moved, "t"},
		"in the fork":                        {"f", "", moved, "f"},
		"in the parent, both renamed":        {"t", "t>z f>a", moved, "z"},
		"in the fork, both renamed":          {"f", "t>a f>z", moved, "z"},
		"in the fork, parent renamed twice":  {"f", "t>a a>b", moved, "f"},
		"in the parent, both renamed twice":  {"t", "t>y y>z f>a a>b", moved, "z"},
		"in the parent, fork takes its name": {"t", "t>z f>t", ambiguous, ""},
		"in the fork, names swapped":         {"f", "t>z f>t z>f", ambiguous, ""},
	} {
		t.Run(name, func(t *testing.T) {
			withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
				ctx, sent := fx.T.Context(), fx.send("t", 1)
				fx.Must(fx.Topics.Fork(ctx, "t", "f", latest()))
				fx.subscribeWithDeadLetters("f", "s")
				fx.settle(c.failsIn, "s", "bug")
				fx.settle(map[string]string{"t": "f", "f": "t"}[c.failsIn], "s", "")
				names := map[string]bool{"t": true, "f": true}
				for rename := range strings.FieldsSeq(c.renames) {
					from, to, _ := strings.Cut(rename, ">")
					fx.Must(fx.Topics.Rename(ctx, from, to, false))
					delete(names, from)
					names[to] = true
				}
				fx.Advance(time.Minute)
				fx.redrive(record.RedriveConfig{}, c.want)
				for name := range names {
					fx.wantDelivered(name, "s", map[string][]message{c.recipient: sent}[name])
				}
			})
		})
	}
}

// Dead letters from before and after the fork have the same topic name, subscription and segment.
func TestRedriveAfterAForkTakesTheName(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		ctx, sent := fx.T.Context(), fx.deadLetters(2)
		fx.Must(fx.Topics.Rename(ctx, "t", "old", false))
		fx.Must(fx.Topics.Fork(ctx, "old", "t", sent[3].time()))
		fx.subscribeWithDeadLetters("t", "s")
		fx.settle("t", "s", "bug")
		fx.redrive(record.RedriveConfig{}, "done 9/0/0/0")
		fx.wantDelivered("old", "s", sent)
		fx.wantDelivered("t", "s", sent[:3])
	})
}

// The messages fail in the fork after it has replaced its parent.
func TestRedriveAfterAForkIsRenamedToTheName(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		ctx, sent := fx.T.Context(), fx.send("t", 1)
		fx.settle("t", "s", "")
		fx.Must(fx.Topics.Fork(ctx, "t", "f", latest()))
		fx.Must(fx.Topics.Rename(ctx, "t", "old", false))
		fx.Must(fx.Topics.Rename(ctx, "f", "t", false))
		fx.subscribeWithDeadLetters("t", "s")
		fx.settle("t", "s", "bug")
		fx.redrive(record.RedriveConfig{}, "done 3/0/0/0")
		fx.wantDelivered("t", "s", sent)
		fx.wantDelivered("old", "s", nil)
	})
}

// A name record keeps only the topic's first and previous names, and the dead letter carries neither.
func TestRedriveFollowsManyRenames(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		ctx := fx.T.Context()
		fx.Must(fx.Topics.Rename(ctx, "t", "u", false))
		fx.send("u", 1)
		sent := fx.settle("u", "s", "bug")
		fx.Must(fx.Topics.Rename(ctx, "u", "v", false))
		fx.Must(fx.Topics.Rename(ctx, "v", "w", false))
		fx.CreateTopic("u", topics.Config{})
		fx.subscribeWithDeadLetters("u", "s")
		fx.redrive(record.RedriveConfig{}, "done 3/0/0/0")
		fx.wantDelivered("w", "s", sent)
		fx.wantDelivered("u", "s", nil)
	})
}

// The subscription that dead-lettered the messages is deleted. A fork's subscription of the same name must not get
// them.
func TestRedriveDoesNotFallBackToAFork(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		ctx := fx.T.Context()
		fx.deadLetters(1)
		fx.Must(fx.Topics.Fork(ctx, "t", "f", latest()))
		fx.subscribeWithDeadLetters("f", "s")
		fx.settle("f", "s", "")
		fx.Must(fx.Topics.Rename(ctx, "f", "a", false))
		fx.Must(fx.Topics.Rename(ctx, "t", "z", false))
		fx.Must(fx.Topics.DeleteSubscription(ctx, "z", "s"))
		fx.redrive(record.RedriveConfig{}, `done 0/0/3/0 the subscription "s"`)
		fx.wantDelivered("a", "s", nil)
	})
}
