package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// groupFixture has 10 messages in "orders". Its subscriptions billing and audit have joined a cursor group at offset 2,
// which has advanced to 7.
type groupFixture struct {
	*damageFixture
	segment queue.SegmentID
	// billing is that subscription's cursor before it joined.
	billing *record.Cursor
}

func newGroupFixture(t *testing.T) *groupFixture {
	f := &groupFixture{damageFixture: newDamageFixture(t, topics.SubscriptionConfig{})}
	f.Subscribe("orders", "audit", topics.SubscriptionConfig{})
	f.send("orders", 10, 0)
	m := f.Topic("orders")
	f.segment = m.Open[0].ID
	var joins []record.ClaimUpdate
	for _, name := range []string{"billing", "audit"} {
		cur := &record.Cursor{Subscription: m.Subscriptions[name].ID, Segment: f.segment, Committed: 2, Next: 2}
		join := cur.JoinGroup()
		join.Create = cur
		joins = append(joins, join)
	}
	f.billing = joins[0].Create
	store, g := f.readGroup()
	f.Must(store.Change(t.Context(), g, joins, nil))
	f.advanceGroup(7)
	return f
}

func (f *groupFixture) readGroup() (*cursorgroup.Store, *cursorgroup.Group) {
	store := cursorgroup.New(f.Records, f.IDs)
	g, err := store.Read(f.t.Context(), f.segment)
	f.Must(err)
	return store, g
}

func (f *groupFixture) advanceGroup(end queue.Offset) {
	store, g := f.readGroup()
	guard, _ := store.Advance(g, cursorgroup.AllMembers, end, f.Millis())
	f.apply(guard)
}

func (f *groupFixture) apply(op meta.Op) { f.Must(f.Records.Apply(f.t.Context(), op)) }

func (f *groupFixture) damageAndDiagnose(key meta.Key) {
	f.damage(key)
	f.wantNamedInStatus(key)
}

// wantGroupRecordsAfterCollection runs the compactor for ten days, and counts the records of groups.
func (f *groupFixture) wantGroupRecordsAfterCollection(want int) {
	f.t.Helper()
	for range 8 {
		f.Advance(30 * time.Hour)
		f.Must(f.Compact.CollectAll(f.t.Context()))
	}
	if got, found := len(f.keys(meta.KindGroupPosition))+len(f.keys(meta.KindGroupMembers)), f.Fsck(); got != want || len(found) > 0 {
		f.t.Errorf("got %d records of groups, want %d; fsck finds %q", got, want, found)
	}
}

func TestCursorGroupIsRemovedOnlyWithItsTopic(t *testing.T) {
	f := newGroupFixture(t)
	f.wantHealthy()
	f.Must(f.Topics.Fork(t.Context(), "orders", "fork", topics.Start{Kind: topics.StartLatest}))
	f.Must(f.Topics.Delete(t.Context(), "fork"))
	f.Must(f.Topics.DeleteSubscription(t.Context(), "orders", "audit"))
	f.wantGroupRecordsAfterCollection(2)
	f.wantDrained("orders", "billing", 3)
	f.Must(f.Topics.Delete(t.Context(), "orders"))
	f.wantGroupRecordsAfterCollection(0)
}

func TestFsckRepairsCursorGroup(t *testing.T) {
	for name, tc := range map[string]struct {
		damage  func(f *groupFixture)
		finding string
		// billing and audit are the numbers of messages that the subscriptions get after the repair.
		billing, audit int
	}{
		"damaged position": {func(f *groupFixture) { f.damageAndDiagnose(record.GroupPositionKey(f.segment)) }, "decode", 8, 8},
		"damaged members":  {func(f *groupFixture) { f.damageAndDiagnose(record.GroupMembersKey(f.segment)) }, "decode", 3, 3},
		"damaged cursor":   {func(f *groupFixture) { f.damageAndDiagnose(f.billing.Key()) }, "decode", 3, 3},
		"missing position": {func(f *groupFixture) { f.apply(meta.Delete{Key: record.GroupPositionKey(f.segment)}) }, "missing", 8, 8},
		"missing members":  {func(f *groupFixture) { f.apply(meta.Delete{Key: record.GroupMembersKey(f.segment)}) }, "missing", 3, 3},
		"missing cursor":   {func(f *groupFixture) { f.apply(meta.Delete{Key: f.billing.Key()}) }, "has not joined", 3, 3},
		"outdated members": {func(f *groupFixture) { f.PutRecord(&record.GroupMembers{Segment: f.segment}) }, "outdated", 8, 8},
		"cursor behind":    {func(f *groupFixture) { f.PutRecord(f.billing) }, "has not joined", 3, 3},
		"cursor ahead":     {func(f *groupFixture) { f.PutRecord(f.billing.SettledAt(9)) }, "has not joined", 1, 3},
		"beyond the head":  {func(f *groupFixture) { f.advanceGroup(50) }, "group is at message 50", 10, 10},
		"orphaned group":   {func(f *groupFixture) { f.PutRecord(&record.GroupPosition{Segment: f.IDs.Segment()}) }, "no longer exists", 3, 3},
		"unlisted cursor": {func(f *groupFixture) {
			store, g := f.readGroup()
			f.Must(store.Change(f.t.Context(), g, nil, []queue.SubscriptionID{f.billing.Subscription}))
			f.apply(f.billing.SettledAt(7).JoinGroup())
			f.advanceGroup(9)
			if cause, err := f.unreadableProblem(); cause == "" {
				f.t.Errorf("the status has no problem, and the error %v", err)
			}
		}, "does not list it", 3, 1},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newGroupFixture(t)
				tc.damage(f)
				var found findingList
				f.Must(f.NewProcess().Check(t.Context(), f.Records, nil, fsck.Options{Repair: true}, &found))
				if len(found) == 0 {
					t.Fatal("fsck finds nothing")
				}
				if last := found[len(found)-1]; !last.Repaired || !strings.Contains(last.Text, tc.finding) {
					t.Errorf("got %+v, want a repaired finding with %q", last, tc.finding)
				}
				f.Restart()
				f.wantHealthy()
				f.wantDrained("orders", "billing", tc.billing)
				f.wantDrained("orders", "audit", tc.audit)
			})
		})
	}
}
