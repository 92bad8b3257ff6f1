package cursorgroup_test

import (
	"context"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func TestDissolveKeepsTheHighestProvenOffsets(t *testing.T) {
	members := record.GroupMembersKey(segment)
	for name, c := range map[string]struct {
		damage func(*fixture)
		want   offsets
	}{
		"missing cursor":    {func(f *fixture) { f.remove(keyOf("a")) }, offsets{"a": 10, "b": 10}},
		"missing position":  {func(f *fixture) { f.remove(record.GroupPositionKey(segment)) }, offsets{"a": 5, "b": 5}},
		"missing members":   {func(f *fixture) { f.remove(members) }, offsets{"a": 10, "b": 10}},
		"unrelated members": {func(f *fixture) { f.PutRecord(&record.GroupMembers{Segment: segment, IDs: ids{"a"}}) }, offsets{"a": 5, "b": 5}},
		"members with ordinary cursors": {func(f *fixture) {
			f.PutRecord(cursorAt("a", 7))
			f.PutRecord(cursorAt("b", 11))
			f.PutRecord(cursorAt("c", 7))
			f.Must(f.Records.Apply(f.T.Context(), claimOne("c", 7)))
		}, offsets{"a": 10, "b": 11, "c": 7}},
		"pending append": {func(f *fixture) {
			f.PutRecord(destinationHead())
			f.appendTen(f.announce())
			f.Records.Damage(members)
		}, offsets{"a": 20, "b": 20}},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				faketime.Test(t, func(t *testing.T) {
					f, subs := newFixture(t), ids{"a", "b", "c", "outsider", "unread"}
					f.PutRecord(cursorAt("outsider", 2))
					c.damage(f)
					if err := cursorgroup.Dissolve(t.Context(), fault.Meta(f.Records, plan), f.IDs, segment, subs); err != nil {
						f.Must(cursorgroup.Dissolve(t.Context(), f.Records, f.IDs, segment, subs))
					}
					f.wantCommitted(c.want)
					f.wantCommitted(offsets{"outsider": 2})
					f.wantMembers()
					if items := f.QueryAll(keyOf("unread").PK); len(items) > 0 {
						t.Errorf("a subscription that has never read the segment got %+v", items)
					}
				})
			}, fault.FailBefore)
		})
	}
}

func TestDissolveUsesMembersThatADispatcherHasRewritten(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.Records.Damage(record.GroupMembersKey(segment))
		records := f.racing(readOf(record.GroupPositionKey(segment), 2), func() { f.leave("c") })
		f.Must(cursorgroup.Dissolve(t.Context(), records, f.IDs, segment, ids{"a", "b", "c"}))
		f.wantCommitted(offsets{"a": 10, "b": 10, "c": 10})
		f.wantMembers()
	})
}

// newerFormat cannot decode one record, as if a newer version had written it.
type newerFormat struct {
	meta.Store
	key meta.Key
}

func (s newerFormat) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if key == s.key {
		return meta.Item{}, &queue.Error{Kind: queue.KindCorrupt, Err: &meta.Damaged{At: key, Cause: meta.CauseFormat}}
	}
	return s.Store.Get(ctx, key)
}

func TestDissolveOverwritesNoRecordOfANewerVersion(t *testing.T) {
	for _, key := range []meta.Key{record.GroupPositionKey(segment), record.GroupMembersKey(segment), keyOf("a")} {
		f := newFixture(t)
		f.wantKind(cursorgroup.Dissolve(t.Context(), newerFormat{f.Records, key}, f.IDs, segment, ids{"a", "b", "c"}), queue.KindCorrupt)
		f.wantMembers("a", "b", "c")
	}
}
