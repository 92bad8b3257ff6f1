package streams

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func (r *rig) refused(err error, code queue.Code, text string) {
	r.t.Helper()
	if err == nil || queue.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		r.t.Errorf("got %v, want %s with %q", err, code, text)
	}
}

func TestRefusals(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	sent := r.scene()
	before := r.picture()
	r.refused(errOf(r.Topics.Rename(ctx, "a", "f", false)), queue.CodeTopicExists, "taken by a topic")
	r.refused(errOf(r.Topics.Rename(ctx, "a", "a", false)), queue.CodeTopicExists, "taken by a topic")
	r.refused(errOf(r.Topics.Rename(ctx, "f", "l", false)), queue.CodeTopicExists, `taken by a link to "a"`)
	r.refused(errOf(r.Topics.Rename(ctx, "none", "f", false)), queue.CodeTopicNotFound, "")
	r.refused(errOf(r.Topics.Rename(ctx, "l", "m", false)), queue.CodeInvalidArgument, `is a link to "a"`)
	r.refused(r.Topics.Delete(ctx, "l"), queue.CodeInvalidArgument, `is a link to "a"`)
	r.refused(errOf(r.Topics.Truncate(ctx, "l", latest())), queue.CodeInvalidArgument, `is a link to "a"`)
	r.refused(errOf(r.Topics.Truncate(ctx, "a", topics.Start{Kind: topics.StartOffset})), queue.CodeInvalidArgument, "several segments")
	r.refused(errOf(r.Topics.Truncate(ctx, "f", sent[60].place())), queue.CodeInvalidArgument, "past its next offset 30")
	r.refused(errOf(r.Topics.Link(ctx, "f", "a")), queue.CodeTopicExists, "taken by a topic")
	r.refused(errOf(r.Topics.Link(ctx, "m", "m")), queue.CodeTopicNotFound, "")
	r.refused(r.Topics.Unlink(ctx, "a"), queue.CodeLinkNotFound, "is a topic")
	r.refused(errOf(r.Topics.Fork(ctx, "a", "f", latest())), queue.CodeTopicExists, "taken by a topic")
	r.refused(errOf(r.Topics.Fork(ctx, "f", "g", sent[60].place())), queue.CodeInvalidArgument, "has no message")
	if got := r.picture(); got != before {
		t.Errorf("%s became %s", before, got)
	}
	for i := range queue.MaxLinks {
		r.ok(r.Topics.Link(ctx, fmt.Sprint("l", i), "f"))
	}
	r.refused(errOf(r.Topics.Link(ctx, "l", "f")), queue.CodeInvalidArgument, "64 links")
	r.ok(r.Topics.Rename(ctx, "f", "g", false))
}

// TestLateProcess: one that has not heard of a rename writes to the topic that it knew, also across a split, and then follows.
func TestLateProcess(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{Delays: record.DelaysAllowed})
	r.call("a", produce.Message{Body: []byte("later"), Delay: time.Minute, HasDelay: true})
	r.drain("a", "s")
	late := r.System
	r.System = r.process(r.store)
	r.ok(r.Topics.Rename(ctx, "a", "b", false))
	r.reshape("b", 0)
	r.create("a", topics.Config{})
	r.System = late
	old := r.send("a", 1)
	r.pass(2 * time.Second)
	r.holds("a", r.send("a", 1))
	r.same("renamed", r.drain("b", "s"), old)
	r.pass(time.Minute)
	if got := r.drain("b", "s"); len(got) != 1 || got[0].body != "later" {
		t.Errorf("%v", got)
	}
}

func TestLinkHoldsItsTopic(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("a", topics.Config{})
	r.ok(r.Topics.Link(ctx, "l", "a"))
	r.ok(r.Topics.Rename(ctx, "a", "b", false))
	r.create("a", topics.Config{})
	sent := r.send("l", 1)
	r.holds("b", sent)
	r.same("through the link", r.drain("l", "s"), sent)
	r.ok(r.Topics.Delete(ctx, "b"))
	r.refused(errOf(r.Topics.Open(ctx, "l")), queue.CodeTopicNotFound, `link to the topic "b", which was deleted`)
	r.refused(errOf(r.Topics.Create(ctx, "l", topics.Config{})), queue.CodeTopicExists, "taken by a link")
	if link, err := r.Topics.ReadLink(ctx, "l"); err != nil || link.Topic != "" || link.Target != "b" {
		t.Errorf("%+v, %v", link, err)
	}
	r.hours(6)
	r.create("b", topics.Config{})
	r.holds("b", r.send("l", 1))
}

// TestDanglingLinkIsSetMeanwhile: the name of its deleted topic is taken only after it leads elsewhere.
func TestDanglingLinkIsSetMeanwhile(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	r.create("old", topics.Config{})
	r.create("new", topics.Config{})
	r.ok(r.Topics.Link(ctx, "l", "old"))
	r.ok(r.Topics.Delete(ctx, "old"))
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
		r.ok(r.Topics.Link(ctx, "l", "new"))
		r.create("old", topics.Config{})
	}}, fault.Rule{Op: "get", Key: "n old", Nth: 1, Fault: fault.Delay})
	if m, err := r.process(fault.Meta(r.store, plan)).Topics.Open(ctx, "l"); err != nil || m.Name != "new" {
		t.Errorf("%+v, %v", m, err)
	}
}

// TestDeadLettersFollowARename, also for a subscription that was stored with the name alone.
func TestDeadLettersFollowARename(t *testing.T) {
	for _, byName := range []bool{false, true} {
		r, ctx := newRig(t), t.Context()
		r.create("a", topics.Config{})
		r.create("dead", topics.Config{})
		cfg := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
		sub, _, err := r.Topics.CreateSubscription(ctx, "a", "s", cfg, topics.Start{})
		if r.ok(err); byName {
			old := *sub
			old.DeadLetterID = ""
			r.put(&old)
		}
		r.send("a", 1)
		r.ok(r.Topics.Rename(ctx, "dead", "moved", false))
		r.ok(r.Topics.Rename(ctx, "moved", "failed", false))
		r.create("dead", topics.Config{})
		r.reject("a")
		for _, cfg.DeadLetterTopic = range []string{"dead", "failed"} {
			if sub, created, err := r.Topics.CreateSubscription(ctx, "a", "s", cfg, topics.Start{}); err != nil || created || sub.DeadLetterTopic != "failed" {
				t.Errorf("%+v, %t, %v", sub, created, err)
			}
		}
		followed := r.picture()
		r.ok(r.Topics.Delete(ctx, "failed"))
		r.send("a", 1)
		r.reject("a")
		if got := followed + ", " + r.picture(); got != "a:3[],s:0 dead:0[] failed:3[], a:6[],s:0 dead:3[]" {
			t.Errorf("by name %t: %s", byName, got)
		}
	}
}

func TestLinkAsDeadLetterTopic(t *testing.T) {
	r, ctx := newRig(t), t.Context()
	for _, name := range []string{"a", "first", "second"} {
		r.create(name, topics.Config{})
	}
	r.ok(r.Topics.Link(ctx, "l", "first"))
	cfg := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "l"}
	for range 2 {
		r.ok(r.Topics.CreateSubscription(ctx, "a", "s", cfg, topics.Start{}))
	}
	r.ok(r.Topics.Link(ctx, "l", "second"))
	if sub, err := r.Topics.Subscription(ctx, "a", "s"); err != nil || sub.DeadLetterTopic != "first" {
		t.Errorf("%+v, %v", sub, err)
	}
	r.ok(r.Delay.Seal(ctx, "second", false))
	r.refused(errOf(r.Topics.CreateSubscription(ctx, "a", "other", cfg, topics.Start{})), queue.CodeInvalidArgument, `"second" is sealed`)
}

// restless is a store in whose first lists of names a topic is missing, because it is renamed meanwhile.
type restless struct {
	meta.Store
	r     *rig
	moves int
}

func (s *restless) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK != record.NamespacePK || s.moves == 3 {
		return s.Store.Query(ctx, q)
	}
	s.moves++
	return meta.Page{}, errOf(s.r.Topics.Rename(ctx, fmt.Sprint("t", s.moves-1), fmt.Sprint("t", s.moves), false))
}

func TestSweepDuringRenames(t *testing.T) {
	r := newRig(t)
	r.create("t0", topics.Config{})
	sent := r.send("t0", 2)
	r.pass(12 * time.Hour)
	r.ok(r.process(&restless{Store: r.store, r: r}).Compact.Sweep(t.Context()))
	r.hours(2)
	r.holds("t3", sent)
}
