package engine

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func (fx *streamFixture) wantError(err error, code queue.Code, text string) {
	fx.T.Helper()
	if err == nil || queue.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		fx.T.Errorf("got %v, want %s with %q", err, code, text)
	}
}

func TestInvalidNameOperationsAreRejected(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	sent := fx.populate()
	before := fx.describe()
	fx.wantError(errOf(fx.Topics.Rename(ctx, "a", "f", false)), queue.CodeTopicExists, "taken by a topic")
	fx.wantError(errOf(fx.Topics.Rename(ctx, "a", "a", false)), queue.CodeTopicExists, "taken by a topic")
	fx.wantError(errOf(fx.Topics.Rename(ctx, "f", "l", false)), queue.CodeTopicExists, `taken by a link to "a"`)
	fx.wantError(errOf(fx.Topics.Rename(ctx, "none", "f", false)), queue.CodeTopicNotFound, "")
	fx.wantError(errOf(fx.Topics.Rename(ctx, "l", "m", false)), queue.CodeInvalidArgument, `is a link to "a"`)
	fx.wantError(fx.Topics.Delete(ctx, "l"), queue.CodeInvalidArgument, `is a link to "a"`)
	fx.wantError(errOf(fx.Topics.Truncate(ctx, "l", latest())), queue.CodeInvalidArgument, `is a link to "a"`)
	fx.wantError(errOf(fx.Topics.Truncate(ctx, "a", topics.Start{Kind: topics.StartOffset})), queue.CodeInvalidArgument, "several segments")
	fx.wantError(errOf(fx.Topics.Truncate(ctx, "f", sent[60].position())), queue.CodeInvalidArgument, "past its next offset 30")
	fx.wantError(errOf(fx.Topics.Link(ctx, "f", "a")), queue.CodeTopicExists, "taken by a topic")
	fx.wantError(errOf(fx.Topics.Link(ctx, "m", "m")), queue.CodeTopicNotFound, "")
	fx.wantError(fx.Topics.Unlink(ctx, "a"), queue.CodeLinkNotFound, "is a topic")
	fx.wantError(errOf(fx.Topics.Fork(ctx, "a", "f", latest())), queue.CodeTopicExists, "taken by a topic")
	fx.wantError(errOf(fx.Topics.Fork(ctx, "f", "g", sent[60].position())), queue.CodeInvalidArgument, "has no message")
	if got := fx.describe(); got != before {
		t.Errorf("rejected operations changed the state from %s to %s", before, got)
	}
	for i := range queue.MaxLinks {
		fx.Must(fx.Topics.Link(ctx, fmt.Sprint("l", i), "f"))
	}
	fx.wantError(errOf(fx.Topics.Link(ctx, "l", "f")), queue.CodeInvalidArgument, "64 links")
	fx.Must(fx.Topics.Rename(ctx, "f", "g", false))
}

// A process with a stale cache writes to the renamed topic, even across a split, until its cache expires.
func TestStaleProcessWritesToRenamedTopic(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{Delays: record.DelaysAllowed})
	fx.sendBatch("a", produce.Message{Body: []byte("later"), Delay: time.Minute, HasDelay: true})
	fx.drain("a", "s")
	stale := fx.Process
	fx.Restart()
	fx.Must(fx.Topics.Rename(ctx, "a", "b", false))
	fx.reshape("b", 0)
	fx.CreateTopic("a", topics.Config{})
	fx.Process = stale
	old := fx.send("a", 1)
	fx.Advance(2 * time.Second)
	fx.wantContents("a", fx.send("a", 1))
	fx.wantSame("renamed", fx.drain("b", "s"), old)
	fx.Advance(time.Minute)
	if got := fx.drain("b", "s"); len(got) != 1 || got[0].body != "later" {
		t.Errorf(`got %v, want only the message "later"`, got)
	}
}

func TestLinkFollowsRenameAndSurvivesDeletion(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("a", topics.Config{})
	fx.Must(fx.Topics.Link(ctx, "l", "a"))
	fx.Must(fx.Topics.Rename(ctx, "a", "b", false))
	fx.CreateTopic("a", topics.Config{})
	sent := fx.send("l", 1)
	fx.wantContents("b", sent)
	fx.wantSame("through the link", fx.drain("l", "s"), sent)
	fx.Must(fx.Topics.Delete(ctx, "b"))
	fx.wantError(errOf(fx.Catalog.Open(ctx, "l")), queue.CodeTopicNotFound, `link to the topic "b", which was deleted`)
	fx.wantError(errOf(fx.Topics.Create(ctx, "l", topics.Config{})), queue.CodeTopicExists, "taken by a link")
	if link, err := fx.Topics.ReadLink(ctx, "l"); err != nil || link.Topic != "" || link.Target != "b" {
		t.Errorf("got link %+v, %v; want a dangling link to b", link, err)
	}
	fx.compactHours(6)
	fx.CreateTopic("b", topics.Config{})
	fx.wantContents("b", fx.send("l", 1))
}

// A dangling link is repointed while it is being resolved, and only then is the deleted topic's name reused.
func TestDanglingLinkIsRepointedDuringLookup(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	fx.CreateTopic("old", topics.Config{})
	fx.CreateTopic("new", topics.Config{})
	fx.Must(fx.Topics.Link(ctx, "l", "old"))
	fx.Must(fx.Topics.Delete(ctx, "old"))
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
		fx.Must(fx.Topics.Link(ctx, "l", "new"))
		fx.CreateTopic("old", topics.Config{})
	}}, fault.Rule{Op: "get", Key: "n old", Nth: 1, Fault: fault.Delay})
	if m, err := fx.processOn(fault.Meta(fx.Records, plan)).Catalog.Open(ctx, "l"); err != nil || m.Name != "new" {
		t.Errorf("got topic %+v, %v; want the topic new", m, err)
	}
}

// This also holds for a subscription that was stored with only the name of its dead-letter topic, without the ID.
func TestDeadLettersFollowARename(t *testing.T) {
	for _, byName := range []bool{false, true} {
		fx, ctx := newStreamFixture(t), t.Context()
		fx.CreateTopic("a", topics.Config{})
		fx.CreateTopic("dead", topics.Config{})
		cfg := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
		sub, _, err := fx.Topics.CreateSubscription(ctx, "a", "s", cfg, topics.Start{})
		fx.Must(err)
		if byName {
			old := *sub
			old.DeadLetterID = ""
			fx.putRecords(&old)
		}
		fx.send("a", 1)
		fx.Must(fx.Topics.Rename(ctx, "dead", "moved", false))
		fx.Must(fx.Topics.Rename(ctx, "moved", "failed", false))
		fx.CreateTopic("dead", topics.Config{})
		fx.reject("a")
		for _, cfg.DeadLetterTopic = range []string{"dead", "failed"} {
			if sub, created, err := fx.Topics.CreateSubscription(ctx, "a", "s", cfg, topics.Start{}); err != nil || created ||
				sub.DeadLetterTopic != "failed" {
				t.Errorf("got %+v, created %t, %v; want the existing subscription with the dead-letter topic failed", sub, created, err)
			}
		}
		followed := fx.describe()
		fx.Must(fx.Topics.Delete(ctx, "failed"))
		fx.wantDeadLetterBlock(topics.DeadLetterDeleted, "failed")
		fx.CreateTopic("failed", topics.Config{})
		fx.send("a", 1)
		fx.reject("a")
		if got := followed + ", " + fx.describe(); got != "a:3[],s:0 dead:0[] failed:3[], a:6[],s:0 dead:0[] failed:3[]" {
			t.Errorf("by name %t: unexpected states %s", byName, got)
		}
	}
}

// wantDeadLetterBlock checks, in a process without a cache, why the subscription "s" of "a" cannot dead-letter.
func (fx *streamFixture) wantDeadLetterBlock(want topics.DeadLetterBlock, wantName string) {
	fx.T.Helper()
	p := fx.processOn(fx.Records)
	m, err := p.Catalog.Open(fx.T.Context(), "a")
	fx.Must(err)
	if got, name, err := p.Topics.DeadLetterBlock(fx.T.Context(), m, m.Subscriptions["s"]); err != nil || got != want || name != wantName {
		fx.T.Errorf("the dead-letter topic %q is %q (%v); want %q to be %q", name, got, err, wantName, want)
	}
}

// Wherever the deletion fails, the topic that has taken the old name must not become the dead-letter topic.
func TestDeletingARenamedDeadLetterTopicFailsSafely(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		fx, ctx := newStreamFixture(t), t.Context()
		fx.CreateTopic("a", topics.Config{})
		fx.CreateTopic("dead", topics.Config{})
		fx.Subscribe("a", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		fx.Must(fx.Topics.Rename(ctx, "dead", "moved", false))
		fx.CreateTopic("dead", topics.Config{})
		_ = fx.processOn(fault.Meta(fx.Records, plan)).Topics.Delete(ctx, "moved") // may fail at any step
		if _, err := fx.Catalog.Reload(ctx, "moved"); err == nil {
			fx.wantDeadLetterBlock("", "")
			fx.Must(fx.Topics.Delete(ctx, "moved"))
		}
		fx.wantDeadLetterBlock(topics.DeadLetterDeleted, "moved")
	})
}

func TestLinkAsDeadLetterTopic(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	for _, name := range []string{"a", "first", "second"} {
		fx.CreateTopic(name, topics.Config{})
	}
	fx.Must(fx.Topics.Link(ctx, "l", "first"))
	cfg := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "l"}
	for range 2 {
		fx.Must(fx.Topics.CreateSubscription(ctx, "a", "s", cfg, topics.Start{}))
	}
	fx.Must(fx.Topics.Link(ctx, "l", "second"))
	if sub, err := fx.Topics.Subscription(ctx, "a", "s"); err != nil || sub.DeadLetterTopic != "first" {
		t.Errorf("got %+v, %v; want the dead-letter topic first", sub, err)
	}
	fx.Must(fx.Delay.Seal(ctx, "second", false))
	fx.wantError(errOf(fx.Topics.CreateSubscription(ctx, "a", "other", cfg, topics.Start{})), queue.CodeInvalidArgument, `"second" is sealed`)
}

// renamingStore renames a topic during each of the first three name listings, so that they miss it.
type renamingStore struct {
	meta.Store
	fx    *streamFixture
	moves int
}

func (s *renamingStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK != record.NamespacePK || s.moves == 3 {
		return s.Store.Query(ctx, q)
	}
	s.moves++
	return meta.Page{}, errOf(s.fx.Topics.Rename(ctx, fmt.Sprint("t", s.moves-1), fmt.Sprint("t", s.moves), false))
}

func TestSweepSparesTopicThatIsBeingRenamed(t *testing.T) {
	fx := newStreamFixture(t)
	fx.CreateTopic("t0", topics.Config{})
	sent := fx.send("t0", 2)
	fx.Advance(12*time.Hour + fx.Compact.OrphanDelay())
	fx.Must(fx.processOn(&renamingStore{Store: fx.Records, fx: fx}).Compact.Sweep(t.Context()))
	fx.compactHours(2)
	fx.wantContents("t3", sent)
}
