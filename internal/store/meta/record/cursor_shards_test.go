package record_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// shortPages returns fewer items than were asked for, as DynamoDB may.
type shortPages struct{ meta.Store }

func (s shortPages) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	q.Limit = min(q.Limit, 2)
	return s.Store.Query(ctx, q)
}

func TestOnlyUnshardedDistributionHasNoShards(t *testing.T) {
	for state := record.DistributionBegun; state.Storable(); state++ {
		l := record.Leaves{Distribution: record.Distribution{State: state}}
		if l.Distributed() || l.Sharded() {
			t.Errorf("state %d: a cursor without leaves counts as distributed or sharded", state)
		}
		l.End = 1
		if !l.Distributed() || l.Sharded() != (state != record.DistributionUnsharded) {
			t.Errorf("state %d: distributed %t, sharded %t", state, l.Distributed(), l.Sharded())
		}
	}
}

func TestLeavesOfAllShardsAreReadInOrder(t *testing.T) {
	s := teststore.New(t, teststore.Options{})
	var want []queue.Offset
	for lo := queue.Offset(0); lo < 4000; lo += 50 {
		leaf := &record.Cursor{Subscription: "sub", Segment: "seg", Leaf: fmt.Sprintf("%016x", uint64(lo)), Committed: lo + 1, Next: lo + 1}
		if lo%350 != 0 {
			leaf.Leaf += string(record.ShardAt(lo))
		}
		s.PutRecord(leaf)
		want = append(want, lo)
	}
	store := record.Leaves{End: 4000, Distribution: record.Distribution{State: record.DistributionWritten}}.In(shortPages{s.Records})
	for _, reverse := range []bool{false, true} {
		for _, limit := range []int{1, 5, 1000} {
			q := record.AllLeaves("sub", "seg")
			q.Reverse, q.Limit = reverse, limit
			var got []queue.Offset
			for leaf, err := range meta.Records[*record.Cursor](t.Context(), store, q) {
				s.Must(err)
				got = append(got, leaf.LeafRange().Lo)
			}
			if !slices.Equal(got, want) {
				t.Errorf("reverse %t, limit %d: got the leaves %v", reverse, limit, got)
			}
		}
		slices.Reverse(want)
	}
}
