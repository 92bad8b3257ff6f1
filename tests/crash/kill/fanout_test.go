//go:build unix

package kill

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/forwardload"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/targets"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// subscribers is enough that a batch takes several transactions even while some subscribers are disturbed.
const subscribers = meta.MaxTransactOps/2 + 2*forwardload.Disturbed

// TestKillLoopWithFanOut kills the server while the subscribers of a topic leave and rejoin their cursor groups, and the
// topic splits. Each round has its own topic, because a killed dispatcher's lease outlasts the round.
func TestKillLoopWithFanOut(t *testing.T) {
	targets.ParallelUnlessExact(t)
	rounds := min(max(2, process.Number(t, "SPILLWAY_KILLS", 4)/2), maxForwards)
	rng := rand.New(rand.NewPCG(seed.Fresh(t), 0))
	var dir string
	s := process.NewWith(t, process.Options{Args: func(addr, data string) []string {
		dir = data
		return serveArgs(addr, data)
	}})
	s.Start()
	var loads []*fanOutLoad
	for round := range rounds {
		l := &fanOutLoad{t: t, dir: dir, Load: forwardload.Start(t.Context(), t, forwardload.Options{
			Endpoint: s.URL(), Transport: s.Pool, Name: fmt.Sprint("fanout", round), Subscribers: subscribers, Interval: 10 * pace,
		})}
		loads = append(loads, l)
		l.awaitAllJoined()
		l.disturbUntilLeft()
		if _, err := l.Client.Split(t.Context(), l.Name, l.readGroups().open[0], client.SplitOptions{}); err != nil {
			t.Fatal(err)
		}
		whileRejoining := round%2 == 0
		if whileRejoining {
			l.Restore()
		}
		time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
		wait.For(t, "a batch that only some members have finished", func() bool { return l.readGroups().partial })
		s.Kill()
		s.Start()
		l.Stop()
		if !whileRejoining {
			l.Restore()
		}
	}
	for _, l := range loads {
		l.verify()
		l.awaitAllJoined()
		l.verify()
	}
}

// fanOutLoad is a load whose cursor groups the test reads from the server's data folder.
type fanOutLoad struct {
	*forwardload.Load
	t   *testing.T
	dir string
}

func (l *fanOutLoad) verify() {
	l.t.Helper()
	if err := l.Verify(); err != nil {
		l.t.Fatal(err)
	}
}

func (l *fanOutLoad) awaitAllJoined() {
	l.t.Helper()
	wait.NoError(l.t, "all subscribers to join", func() error {
		groups := l.readGroups()
		for i := range subscribers {
			if name := forwardload.SubscriptionName(i); !groups.allHave(groups.ids[name]) {
				return fmt.Errorf("%s/%s is missing from a group", l.Name, name)
			}
		}
		return nil
	})
}

func (l *fanOutLoad) disturbUntilLeft() {
	l.t.Helper()
	before := l.readGroups().ids // a seek or a deletion changes the ID
	l.Disturb()
	for i := range forwardload.Disturbed {
		name := forwardload.SubscriptionName(i)
		wait.For(l.t, name+" to leave a group", func() bool { return !l.readGroups().allHave(before[name]) })
	}
}

// cursorGroups describes the groups of a topic's open segments.
type cursorGroups struct {
	ids     map[string]queue.SubscriptionID
	open    []queue.SegmentID
	members []*record.GroupMembers
	partial bool
}

func (g *cursorGroups) allHave(id queue.SubscriptionID) bool {
	return len(g.members) == len(g.open) && !slices.ContainsFunc(g.members, func(m *record.GroupMembers) bool { return !m.Has(id) })
}

func (l *fanOutLoad) readGroups() *cursorGroups {
	l.t.Helper()
	ctx, g := l.t.Context(), &cursorGroups{ids: make(map[string]queue.SubscriptionID)}
	err := local.ReadRecords(ctx, l.dir, func(records overlaymeta.Base) error {
		names, err := records.GetAll(ctx, []meta.Key{record.NameKey(l.Name)})
		if err != nil {
			return err
		}
		topic, err := records.Query(ctx, meta.Range{PK: record.TopicPK(names[0].Record.(*record.Name).Topic), Limit: meta.MaxQueryLimit})
		if err != nil {
			return err
		}
		g.add(topic.Items)
		var keys []meta.Key
		for _, id := range g.open {
			keys = append(keys, record.GroupPositionKey(id), record.GroupMembersKey(id))
		}
		groups, err := records.GetAll(ctx, keys)
		g.add(groups)
		return err
	})
	if err != nil {
		l.t.Fatal(err)
	}
	return g
}

func (g *cursorGroups) add(items []meta.Item) {
	for _, item := range items {
		switch r := item.Record.(type) {
		case *record.Subscription:
			g.ids[r.Name] = r.ID
		case *record.Segment:
			if r.Sealed == 0 {
				g.open = append(g.open, r.ID)
			}
		case *record.GroupPosition:
			g.partial = g.partial || r.Through != ""
		case *record.GroupMembers:
			g.members = append(g.members, r)
		}
	}
}
