package metatest

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// split carries out a split of a cursor's record.
func (s store) split(u record.ClaimUpdate, leaves []*record.Cursor) error {
	s.t.Helper()
	ops := []meta.Op{u}
	for _, leaf := range leaves {
		ops = append(ops, meta.Put{Record: leaf, If: meta.Absent(), Version: 7}, meta.Put{Record: record.NewLeafDue(leaf, leaf.Due(&record.Subscription{})), Version: 8})
	}
	_, err := s.Transact(s.t.Context(), ops)
	return err
}

// leaf finds a leaf by one of its offsets.
func (s store) leaf(chain record.Chain, off queue.Offset) *record.Cursor {
	s.t.Helper()
	page, err := s.Query(s.t.Context(), record.LeafOf(subID, segID, chain, off))
	if err != nil || len(page.Items) != 1 {
		s.t.Fatalf("the leaf of %d: %v, %v", off, page.Items, err)
	}
	c, _ := page.Items[0].Record.(*record.Cursor)
	if err := c.Check(); err != nil {
		s.t.Error(err)
	}
	return c
}

// testLeaves moves what a cursor has to leaves, and changes it there.
func testLeaves(t *testing.T, h Harness) {
	s := open(t, h)
	first := take(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
	s.must(take(2, 10, 20))
	some := settle(1)
	some.Done = []record.OffsetRange{span(2, 3), span(5, 6)}
	some.Release = []record.Retry{{OffsetRange: span(6, 7), Attempts: 1, NotBefore: 50, Reason: "no"}}
	s.must(some)
	u, leaves := s.cursor().Split(100, 40)
	if len(leaves) < 2 || u.LeafClaims != 17 {
		t.Fatalf("%d leaves, %d messages in flight", len(leaves), u.LeafClaims)
	}
	if err := s.split(u, leaves); err != nil {
		t.Fatal(err)
	}
	if err := s.split(u, leaves); !meta.IsConditionFailed(err, meta.ReasonLeaves) {
		t.Errorf("the same split again ended with %v", err)
	}
	c := s.cursor()
	if c.Committed != 20 || c.Due(&record.Subscription{}) != 0 || c.Leaves != (record.Leaves{Version: 1, End: 20}) || c.LeafClaims != 17 {
		t.Errorf("the first record is %+v", c)
	}
	s.refused(settle(1), meta.ReasonClaim)
	for off := range queue.Offset(20) {
		leaf := s.leaf("", off)
		want := map[queue.Offset]bool{2: true, 5: true}[off]
		if got := leaf.IsDone(off); got != want {
			t.Errorf("message %d is done: %v", off, got)
		}
	}
	ack := settle(2)
	ack.Leaf, ack.Done = s.leaf("", 12).Leaf, []record.OffsetRange{span(12, 13)}
	s.must(ack)
	if leaf := s.leaf("", 12); !leaf.IsDone(12) || leaf.IsDone(13) {
		t.Errorf("the leaf is %+v", leaf)
	}
	again := s.leaf("", 6)
	s.must(record.ClaimUpdate{
		Subscription: subID, Segment: segID, Leaf: again.Leaf, DropRetries: again.Retries,
		Add: []record.Claim{{ID: claimID(3), Attempt: 2, Parts: []record.Part{{OffsetRange: span(6, 7), Expires: 99}}}},
	})
	if leaf := s.leaf("", 6); !leaf.Claims[claimID(3)].Holds(6) || len(leaf.Retries) != 0 {
		t.Errorf("the leaf is %+v", leaf)
	}
	s.must(take(4, 20, 30))
	if c := s.cursor(); c.InFlight() != 10 || c.Leaves.End != 20 {
		t.Errorf("the first record is %+v", c)
	}
}

// testKeyLeaves moves the messages of two keys.
func testKeyLeaves(t *testing.T, h Harness) {
	s := open(t, h)
	first := take(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
	a, b := record.ChainOf(1), record.ChainOf(2)
	u, leaves := s.cursor().SplitKeys(map[record.Chain][]record.OffsetRange{a: {span(1, 2), span(4, 5)}, b: {span(7, 9)}}, 1000)
	if err := s.split(u, leaves); err != nil {
		t.Fatal(err)
	}
	if c := s.cursor(); c.InFlight() != 6 || c.Committed != 0 || !c.IsDone(4) || c.IsDone(5) {
		t.Errorf("the first record is %+v", c)
	}
	if leaf := s.leaf(a, 4); leaf.InFlight() != 2 || !leaf.IsDone(2) || leaf.Committed != 1 || leaf.Next != 5 {
		t.Errorf("the leaf is %+v", leaf)
	}
	// What is in flight stays in the first leaf, however small leaves are: it alone says that the key is in flight.
	s.must(take(2, 10, 20))
	_, leaves = s.cursor().SplitKeys(map[record.Chain][]record.OffsetRange{a: {span(11, 12), span(13, 14), span(15, 16)}}, 1)
	if len(leaves) != 1 || leaves[0].InFlight() != 3 {
		t.Errorf("a run in flight is in %d leaves", len(leaves))
	}
	page, err := s.Query(t.Context(), record.FirstLeaf(subID, segID, b, 0))
	if err != nil || len(page.Items) != 1 || page.Items[0].Record.(*record.Cursor).Chain() != b {
		t.Errorf("the first leaf of the other key: %v, %v", page.Items, err)
	}
}
