package consume_test

import (
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// putMark returns a write of the nth chain's mark, whose condition fails if conflicts is set.
func (f *cursorFixture) putMark(n int, conflicts bool) meta.Op {
	mark := &record.ChainMark{Subscription: f.sub.ID, Segment: f.seg.ID, Chain: record.ChainOf(uint64(n))}
	if conflicts {
		f.Put(mark)
	}
	return meta.Put{Record: mark, If: meta.Absent(), Version: meta.NewVersion(f.IDs)}
}

func (f *cursorFixture) exists(key meta.Key) bool {
	_, err := f.Bare.Get(f.T.Context(), key)
	return err == nil
}

func (f *cursorFixture) search() cursors.LeafSearch {
	return cursors.LeafSearch{Map: f.m, Subscription: f.sub, Segment: f.seg}
}

// leafAt returns the leaf that has a message, or nil.
func (f *cursorFixture) leafAt(off queue.Offset) *record.Cursor {
	leaf, _, err := f.Service.Cursors.FindLeaf(f.T.Context(), f.search(), offsets(off, off+1), f.first().Leaves)
	f.Must(err)
	return leaf
}

func TestWriteAllIsolatesFailedConditions(t *testing.T) {
	for name, c := range map[string]struct {
		ops, calls int
		conflicts  []int
		dynamoDB   bool
	}{
		"one transaction":  {ops: 8, calls: 1},
		"two transactions": {ops: meta.MaxTransactOps + 2, calls: 2},
		"two conflicts":    {ops: 8, conflicts: []int{1, 4}, calls: 3},
		"many conflicts":   {ops: 8, conflicts: []int{0, 1, 4}, calls: 3 + 5},
		"DynamoDB":         {ops: 8, conflicts: []int{1}, dynamoDB: true, calls: 8},
	} {
		t.Run(name, func(t *testing.T) {
			f, plan := newCursorFixture(t), fault.NewPlan(fault.Options{})
			store := f.process(plan).Cursors
			store.TuneForDynamoDB = c.dynamoDB
			ops := make([]meta.Op, c.ops)
			for i := range ops {
				ops[i] = f.putMark(i, slices.Contains(c.conflicts, i))
			}
			_, errs := store.WriteAll(t.Context(), ops)
			f.Must(cursors.FirstFailure(errs))
			for i, err := range errs {
				if stored := f.exists(ops[i].Target()); !stored || (err != nil) != slices.Contains(c.conflicts, i) {
					t.Errorf("op %d: error %v, stored %v", i, err, stored)
				}
			}
			if len(plan.Calls()) != c.calls {
				t.Errorf("want %d store calls, got:\n%s", c.calls, plan.Trace())
			}
		})
	}
}

// A chain that has a leaf must keep its mark, or its key is delivered out of order, and stay in the index, or it is never delivered.
func TestChainIsRemovedOnlyWithItsLastLeaf(t *testing.T) {
	for name, prune := range map[string]func(*cursorFixture, *cursors.Store, *record.Cursor) (removed bool, _ error){
		"PruneLeaf": func(f *cursorFixture, s *cursors.Store, leaf *record.Cursor) (bool, error) {
			return s.PruneLeaf(f.T.Context(), f.sub.ID, f.seg.ID, leaf.Chain(), leaf)
		},
		"UpdateChains": func(f *cursorFixture, s *cursors.Store, leaf *record.Cursor) (bool, error) {
			replaced, err := s.UpdateChains(f.T.Context(), f.sub.ID, f.seg.ID, []cursors.ChainUpdate{{
				Chain: leaf.Chain(), Finished: []*record.Cursor{leaf}, MayBeEmpty: true, DueAt: 8,
				Replaces: []meta.Item{{Record: record.NewLeafDue(leaf, 7), Version: meta.NewVersion(f.IDs)}},
			}})
			return len(replaced) == 1 && !f.exists(record.NewLeafDue(leaf, 8).Key()), err
		},
	} {
		for _, state := range []string{"another leaf", "last leaf", "already removed", "concurrent split"} {
			t.Run(name+"/"+state, func(t *testing.T) {
				eachFailure(t, func(t *testing.T, plan *fault.Plan) {
					f := layout{ordered: true, split: true}.build(t)
					leaf := f.leafAt(4)
					mark := &record.ChainMark{Subscription: f.sub.ID, Segment: f.seg.ID, Chain: leaf.Chain()}
					store := f.process(plan).Cursors
					if state != "another leaf" {
						f.Ack("a", f.held[:1])
					}
					switch state {
					case "already removed":
						f.wantDrained("a1")
					case "concurrent split":
						store.Meta = consumetest.RacedStore{Store: store.Meta, Before: func() { f.Put(mark) }}
					}
					empty := state == "last leaf" || state == "already removed"
					removed, err := prune(f, store, leaf)
					marked := f.exists(mark.Key())
					if removed != (!failed(t, plan, err) && empty) || removed && marked || !empty && !marked {
						t.Errorf("got removed %v, marked %v and the error %v", removed, marked, err)
					}
					if err == nil && f.exists(leaf.Key()) {
						t.Error("the leaf was not deleted")
					}
				})
			})
		}
	}
}

// Callers take a message without a leaf as done, so a search must neither hide a failure nor cover too much.
func TestFindLeafCoversOnlyWhatItHasRead(t *testing.T) {
	for _, c := range []struct {
		layout          layout
		truncated       bool
		search, covered record.OffsetRange
		found           bool
	}{
		{layout: layout{name: "before a leaf", split: true}, search: offsets(0, 4), covered: offsets(0, 1)},
		{layout: layout{name: "in a leaf", split: true}, search: offsets(2, 4), covered: offsets(2, 4), found: true},
		{layout: layout{name: "in a shard", distributed: true}, search: offsets(2, 4), covered: offsets(2, 4), found: true},
		{layout: layout{name: "before distributed keys", distributed: true, ordered: true}, search: offsets(0, 4), covered: offsets(0, 1)},
		{layout: layout{name: "in a chain", split: true, ordered: true}, search: offsets(2, 4), covered: offsets(2, 3), found: true},
		{layout: layout{name: "done, key unknown", split: true, ordered: true}, truncated: true, search: offsets(0, 4), covered: offsets(0, 1)},
		{layout: layout{name: "held, key unknown", split: true, ordered: true}, truncated: true, search: offsets(2, 4), covered: offsets(2, 3), found: true},
	} {
		t.Run(c.layout.name, func(t *testing.T) {
			eachFailure(t, func(t *testing.T, plan *fault.Plan) {
				f := c.layout.build(t)
				if c.truncated {
					f.Truncate(f.seg, 4)
				}
				search := f.search()
				search.Claim = f.held[0].Claim
				leaf, covered, err := f.process(plan).Cursors.FindLeaf(t.Context(), search, c.search, f.first().Leaves)
				if !failed(t, plan, err) && ((leaf != nil) != c.found || !slices.Equal(covered, []record.OffsetRange{c.covered})) {
					t.Errorf("got %+v for %v, want found %v for %v", leaf, covered, c.found, c.covered)
				}
			})
		})
	}
}
