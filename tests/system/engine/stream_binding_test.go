package engine

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// newDanglingFixture has the link "l" and the subscription "s" of "a", which both refer to the deleted topic "x".
func newDanglingFixture(t *testing.T) *streamFixture {
	fx := newStreamFixture(t)
	fx.CreateTopic("a", topics.Config{})
	fx.CreateTopic("x", topics.Config{})
	fx.Subscribe("a", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "x"})
	fx.Must(fx.Topics.Link(t.Context(), "l", "x"))
	fx.Must(fx.Topics.Delete(t.Context(), "x"))
	return fx
}

// createUnbound creates "x" again as an older program does, which binds nothing.
func (fx *streamFixture) createUnbound() {
	fx.Must(fx.Records.Apply(fx.T.Context(), meta.Delete{Key: record.DanglingLinksKey("x"), Kind: meta.KindProgress}))
	fx.CreateTopic("x", topics.Config{})
	fx.wantLinks("x")
}

func (fx *streamFixture) wantLinks(topic string, want ...string) {
	fx.T.Helper()
	st, err := fx.processOn(fx.Records).Topics.Status(fx.T.Context(), topic)
	fx.Must(err)
	if !slices.Equal(st.Topic.Links, want) {
		fx.T.Errorf("%s has the links %v, want %v", topic, st.Topic.Links, want)
	}
}

// wantReferencesAt checks, in a process without a cache, where the references of newDanglingFixture lead.
func (fx *streamFixture) wantReferencesAt(want string) {
	fx.T.Helper()
	p := fx.processOn(fx.Records)
	if link, err := p.Topics.ReadLink(fx.T.Context(), "l"); err != nil || link.Topic == "" || link.Target != want {
		fx.T.Errorf("got the link %+v, %v; want one to %s", link, err, want)
	}
	if sub, err := p.Topics.Subscription(fx.T.Context(), "a", "s"); err != nil || sub.DeadLetterTopic != want {
		fx.T.Errorf("got the subscription %+v, %v; want the dead-letter topic %s", sub, err, want)
	}
	fx.wantDeadLetterBlock("", "")
}

func (fx *streamFixture) wantNoDanglingLinks() {
	fx.T.Helper()
	if item, err := fx.Records.Get(fx.T.Context(), record.DanglingLinksKey("x")); !queue.Is(err, queue.KindNotFound) {
		fx.T.Errorf("got the record %+v, %v; want none", item.Record, err)
	}
}

// Whichever request takes the name and wherever it stops, its retry lists the link, and a rename keeps both references.
func TestSuccessorInheritsReferences(t *testing.T) {
	for name, take := range map[string]func(context.Context, *topics.Service) error{
		"create": func(ctx context.Context, s *topics.Service) error { return errOf(s.Create(ctx, "x", topics.Config{})) },
		"fork":   func(ctx context.Context, s *topics.Service) error { return errOf(s.Fork(ctx, "other", "x", latest())) },
		"rename": func(ctx context.Context, s *topics.Service) error { return errOf(s.Rename(ctx, "other", "x", false)) },
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				fx, ctx := newDanglingFixture(t), t.Context()
				fx.CreateTopic("other", topics.Config{})
				if take(ctx, fx.processOn(fault.Meta(fx.Records, plan)).Topics) != nil {
					fx.Must(take(ctx, fx.Topics))
				}
				fx.wantLinks("x", "l")
				fx.wantNoDanglingLinks()
				fx.Must(fx.Topics.Rename(ctx, "x", "y", false))
				fx.CreateTopic("x", topics.Config{})
				fx.wantReferencesAt("y")
				fx.wantLinks("x")
			})
		})
	}
}

func TestCreationReturnsInheritedLinks(t *testing.T) {
	fx := newDanglingFixture(t)
	if st, created, err := fx.Topics.Create(t.Context(), "x", topics.Config{}); err != nil || !created || !slices.Equal(st.Topic.Links, []string{"l"}) {
		t.Errorf("got %+v, created %t, %v; want a new topic with the link l", st.Map, created, err)
	}
}

func TestRenameBindsWhatOlderProgramsLeft(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		fx, ctx := newDanglingFixture(t), t.Context()
		fx.createUnbound()
		_, _ = fx.processOn(fault.Meta(fx.Records, plan)).Topics.Rename(ctx, "x", "y", false) // may fail at any step
		if _, err := fx.Catalog.Reload(ctx, "x"); err == nil {
			fx.wantReferencesAt("x")
			fx.Must(fx.Topics.Rename(ctx, "x", "y", false))
		}
		fx.CreateTopic("x", topics.Config{})
		fx.wantReferencesAt("y")
		fx.wantLinks("y", "l")
	})
}

func TestRepairScanBindsLinks(t *testing.T) {
	fx := newDanglingFixture(t)
	fx.createUnbound()
	fx.Must(fx.Maintenance.Run(t.Context(), maintenance.Options{}))
	fx.wantLinks("x", "l")
}

// atEachCall runs scenario once for each store call of a process, which it starts with pause. meanwhile runs before that call.
func atEachCall(t *testing.T, scenario func(t *testing.T, pause func(fx *streamFixture, meanwhile func()) *testsys.Process)) {
	for nth, reached := 1, true; reached; nth++ {
		reached = false
		t.Run(fmt.Sprint("call ", nth), func(t *testing.T) {
			scenario(t, func(fx *streamFixture, meanwhile func()) *testsys.Process {
				before := func(context.Context) {
					reached = true
					meanwhile()
				}
				return fx.processOn(fault.Meta(fx.Records, fault.NewPlan(fault.Options{Before: before}, fault.Rule{Nth: nth, Fault: fault.Delay})))
			})
		})
	}
}

// The new topic is renamed, and another takes its name, before the request that created it has bound the link.
func TestRenameRacesWithCreation(t *testing.T) {
	atEachCall(t, func(t *testing.T, pause func(*streamFixture, func()) *testsys.Process) {
		fx, ctx, want := newDanglingFixture(t), t.Context(), "x"
		creator := pause(fx, func() {
			if _, err := fx.Topics.Rename(ctx, "x", "y", false); err == nil {
				want = "y"
				fx.CreateTopic("x", topics.Config{})
			}
		})
		fx.Must(creator.Topics.Create(ctx, "x", topics.Config{}))
		fx.wantReferencesAt(want)
		fx.wantLinks(want, "l")
	})
}

// The topic is replaced while the rename binds its references, which then follow the name again.
func TestReplacementRacesWithRename(t *testing.T) {
	atEachCall(t, func(t *testing.T, pause func(*streamFixture, func()) *testsys.Process) {
		fx, ctx := newDanglingFixture(t), t.Context()
		fx.createUnbound()
		renamer := pause(fx, func() {
			if fx.Topics.Delete(ctx, "x") == nil {
				fx.createUnbound()
			}
		})
		_, err := renamer.Topics.Rename(ctx, "x", "y", false)
		if queue.Is(err, queue.KindNotFound) { // it read the topic that was being deleted
			_, err = renamer.Topics.Rename(ctx, "x", "y", false)
		}
		fx.Must(err)
		fx.CreateTopic("x", topics.Config{})
		fx.wantReferencesAt("y")
	})
}

// The renaming process has cached that the subscription leads to another topic, through a link that has since given way to "x".
func TestRenameDoesNotTrustTheCache(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.Must(fx.Topics.Unlink(ctx, "l"))
	fx.CreateTopic("linked", topics.Config{})
	fx.Must(fx.Topics.Link(ctx, "x", "linked"))
	fx.Must(fx.Topics.Subscription(ctx, "a", "s"))
	other := fx.processOn(fx.Records)
	fx.Must(other.Topics.Unlink(ctx, "x"))
	fx.Must(other.Topics.Create(ctx, "x", topics.Config{}))
	fx.Must(other.Topics.Link(ctx, "l", "x"))
	fx.Must(fx.Catalog.Reload(ctx, "x")) // invalidating this name now misses the topic "linked"
	fx.Must(fx.Topics.Rename(ctx, "x", "y", false))
	fx.wantReferencesAt("y")
}

// missingSourceStore renames "a" to "b" during the first listing of names, which misses it.
type missingSourceStore struct {
	meta.Store
	fx      *streamFixture
	renamed bool
}

func (s *missingSourceStore) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := s.Store.Query(ctx, q)
	if q.PK == record.NamespacePK && !s.renamed {
		s.renamed = true
		s.fx.Must(s.fx.Topics.Rename(ctx, "a", "b", false))
		page.Items = slices.DeleteFunc(page.Items, func(item meta.Item) bool { return item.Record.Key().SK == "a" })
	}
	return page, err
}

func TestRenameFindsASourceThatIsBeingRenamed(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.CreateTopic("x", topics.Config{})
	fx.Must(fx.processOn(&missingSourceStore{Store: fx.Records, fx: fx}).Topics.Rename(ctx, "x", "y", false))
	fx.Must(fx.Topics.Rename(ctx, "b", "a", false))
	fx.wantReferencesAt("y")
}

// A process that has cached the unbound subscription would send its dead letters to the next topic with the old name.
func TestRenameWaitsForCachedSubscriptions(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.CreateTopic("x", topics.Config{})
	var waits []time.Duration
	renamer := topics.New(topics.Deps{
		Catalog: fx.processOn(fx.Records).Catalog, Meta: fx.Records, IDs: fx.IDs, Clock: fx.Now, WaitForCaches: true,
		After: func(d time.Duration) <-chan time.Time {
			waits = append(waits, d)
			fx.Must(fx.Catalog.Reload(ctx, "x")) // not renamed yet
			elapsed := make(chan time.Time)
			close(elapsed)
			return elapsed
		},
	})
	fx.Must(renamer.Rename(ctx, "x", "y", false))
	fx.Must(renamer.Rename(ctx, "a", "b", false)) // nothing refers to it
	if !slices.Equal(waits, []time.Duration{catalog.CacheTTL}) {
		t.Errorf("got the waits %v, want one for the caches", waits)
	}
}

func TestRedriveAfterASuccessorIsRenamed(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		ctx := fx.T.Context()
		fx.Must(fx.Topics.Rename(ctx, "dead", "first", false))
		fx.Must(fx.Topics.Delete(ctx, "first"))
		fx.CreateTopic("first", topics.Config{})
		sent := fx.send("t", 1)
		fx.settle("t", "s", "bug")
		fx.Must(fx.Topics.Rename(ctx, "first", "dead", false))
		fx.CreateTopic("first", topics.Config{})
		fx.Subscribe("dead", "s", topics.SubscriptionConfig{})
		fx.redrive(record.RedriveConfig{}, "done 3/0/0/0")
		fx.wantDelivered("t", "s", sent)
	})
}

// A rename binds only what leads to the topic: these references store its name, but belong to an earlier topic that still exists.
func TestRenameLeavesOtherReferencesAlone(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.CreateTopic("x", topics.Config{})
	fx.Must(fx.Topics.Rename(ctx, "x", "y", false))
	fx.CreateTopic("x", topics.Config{})
	fx.Must(fx.Topics.Rename(ctx, "x", "z", false))
	fx.wantReferencesAt("y")
}

func TestLinkThatTakesTheNameBindsLinks(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.CreateTopic("shared", topics.Config{})
	fx.CreateTopic("private", topics.Config{})
	fx.Must(fx.Topics.Link(ctx, "x", "shared"))
	fx.Must(fx.Topics.Rename(ctx, "shared", "public", false))
	fx.wantReferencesAt("public")
	fx.Must(fx.Topics.Link(ctx, "x", "private"))
	fx.wantLinks("public", "l")
}

// The operator's references follow a team's link, and must be suspended with it.
func TestBindingDoesNotBypassAScopedLink(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.CreateTopic("x.own", topics.Config{})
	fx.Must(fx.Topics.Link(catalog.WithScope(ctx, record.NewScope([]string{"x"})), "x", "x.own"))
	fx.wantReferencesAt("x.own")
	fx.Must(fx.Topics.Rename(ctx, "x.own", "outside", false))
	if link, err := fx.Topics.ReadLink(ctx, "l"); err != nil || link.Topic != "" {
		t.Errorf("got %+v, %v; want a link that leads nowhere", link, err)
	}
	fx.wantDeadLetterBlock(topics.DeadLetterSuspended, "x")
}

// The references keep the scope of the team that set them, whoever binds them.
func TestBindingKeepsTheScope(t *testing.T) {
	fx, ctx := newStreamFixture(t), t.Context()
	team := catalog.WithScope(ctx, record.NewScope([]string{"a", "l", "x"}))
	fx.CreateTopic("a", topics.Config{})
	fx.CreateTopic("x", topics.Config{})
	fx.Must(fx.Topics.CreateSubscription(team, "a", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "x"}, topics.Start{}))
	fx.Must(fx.Topics.Link(team, "l", "x"))
	fx.Must(fx.Topics.Delete(ctx, "x"))

	// The operator's link to a topic outside the team's prefixes must not give the team a link of its own.
	fx.CreateTopic("foreign", topics.Config{})
	fx.Must(fx.Topics.Link(ctx, "x", "foreign"))
	fx.Must(fx.Topics.Rename(ctx, "foreign", "private", false))
	fx.wantLinks("private", "x")
	fx.Must(fx.Topics.Unlink(ctx, "x"))

	fx.CreateTopic("x", topics.Config{})
	fx.wantReferencesAt("x")
	fx.Must(fx.Topics.Rename(ctx, "x", "outside", false))
	if link, err := fx.Topics.ReadLink(ctx, "l"); err != nil || !link.Suspended {
		t.Errorf("got %+v, %v; want a suspended link", link, err)
	}
	fx.wantDeadLetterBlock(topics.DeadLetterSuspended, "x")
}

func TestRecordOfDanglingLinksEndsWithTheLastLink(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.CreateTopic("x", topics.Config{})
	fx.Must(fx.Topics.Link(ctx, "m", "x"))
	fx.Must(fx.Topics.Delete(ctx, "x"))
	fx.Must(fx.Topics.Unlink(ctx, "l"))
	fx.Must(fx.Records.Get(ctx, record.DanglingLinksKey("x")))
	fx.Must(fx.Topics.Link(ctx, "m", "a"))
	fx.wantNoDanglingLinks()
}

func TestRenameIsRefusedWhileALinkCannotBeBound(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.CreateTopic("full", topics.Config{})
	for i := range queue.MaxLinks {
		fx.Must(fx.Topics.Link(ctx, fmt.Sprint("link", i), "full"))
	}
	fx.Must(fx.Topics.Rename(ctx, "full", "x", false))
	fx.wantError(errOf(fx.Topics.Rename(ctx, "x", "y", false)), queue.CodeInvalidArgument, "more than 64 links")
	fx.wantReferencesAt("x")
	fx.Must(fx.Topics.Unlink(ctx, "link0"))
	fx.Must(fx.Topics.Rename(ctx, "x", "y", false))
	fx.wantReferencesAt("y")
	fx.wantNoDanglingLinks()
}

func TestDamageElsewhereDoesNotBlockARename(t *testing.T) {
	fx, ctx := newDanglingFixture(t), t.Context()
	fx.CreateTopic("x", topics.Config{})
	fx.CreateTopic("broken", topics.Config{})
	fx.Subscribe("a", "broken", topics.SubscriptionConfig{})
	fx.Records.Damage(record.SubscriptionKey(fx.Status("a").ID(), "broken"))
	fx.Records.Damage(record.NameKey("broken"))
	fx.Must(fx.Topics.Rename(ctx, "x", "y", false))
	fx.wantReferencesAt("y")
}
