package metatest

import (
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func testClaimAndAck(t *testing.T, h Harness) {
	s := open(t, h)
	first := claimNew(1, 5, 15)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID, Committed: 5, Next: 5}
	first.ClaimedAt = 600
	s.must(first)
	res := s.must(claimNew(2, 15, 20))
	if before := res.Before.(*record.Cursor); before.Next != 15 || len(before.Claims) != 1 {
		t.Errorf("unexpected Before: %+v", before)
	}
	s.sameItem("result", &res.Item, s.find(record.CursorKey(subID, segID)))

	update := ackOf(1)
	update.Done = []record.OffsetRange{span(5, 7), span(9, 10), span(100, 200)}
	update.Release = []record.Retry{{OffsetRange: span(10, 12), Attempts: 1, NotBefore: 700, Reason: "no"}}
	update.Extend, update.Until = []record.OffsetRange{span(13, 99)}, 9900
	update.ExtendedAt = 650
	res = s.must(update)
	if before := res.Before.(*record.Cursor); !before.Claims[claimID(1)].Same(claim(1, 5, 15, 9000)) {
		t.Errorf("unexpected Before: %+v", before)
	}
	c := s.cursor()
	want := []record.Part{{OffsetRange: span(7, 9), Expires: 9000}, {OffsetRange: span(12, 13), Expires: 9000}, {OffsetRange: span(13, 15), Expires: 9900}}
	if c.Committed != 7 || c.LastClaim != 600 || !slices.Equal(c.Done, []record.OffsetRange{span(9, 10)}) || !slices.Equal(c.Claims[claimID(1)].Parts, want) {
		t.Errorf("unexpected cursor: %+v", c)
	}
	if got := c.Claims[claimID(1)].FirstDelivered; got != 650 {
		t.Errorf("FirstDelivered is %d after an extension at 650", got)
	}
	// A takeover: the expired claim and the retry become one claim, and one range is dead-lettered.
	over := record.ClaimUpdate{
		Subscription: subID, Segment: segID,
		Drop: []record.Claim{c.Claims[claimID(1)]}, DropRetries: c.Retries,
		Done:       []record.OffsetRange{span(7, 9)},
		Add:        []record.Claim{{ID: claimID(3), Attempt: 2, Parts: []record.Part{{OffsetRange: span(10, 13), Expires: 9999}}}},
		AddRetries: []record.Retry{{OffsetRange: span(13, 15), Attempts: 1, NotBefore: 1, Isolate: true}},
	}
	over.ClaimedAt, over.Add[0].Reason = 800, "no"
	s.must(over)
	c = s.cursor()
	if c.LastClaim != 800 || c.Claims[claimID(3)].Reason != "no" {
		t.Errorf("the time of the claim or its reason is missing: %+v", c)
	}
	s.mustFail(over, meta.ReasonClaim) // a repeated update finds its claims gone
	s.mustFail(ackOf(1), meta.ReasonClaim)
	c = s.cursor()
	if c.Committed != 10 || len(c.Done) != 0 || len(c.Claims) != 2 || len(c.Retries) != 1 || !c.Retries[0].Isolate || c.InFlight() != 8 {
		t.Errorf("unexpected cursor: %+v", c)
	}
	all := ackOf(3)
	all.All, all.Done = true, []record.OffsetRange{span(10, 12), span(12, 13)}
	s.must(all)
	c = s.cursor()
	if c.Committed != 13 || len(c.Claims) != 1 {
		t.Errorf("unexpected cursor: %+v", c)
	}
}

// testJoinAndLeaveGroup writes a cursor as package cursorgroup does. The first join creates the cursor, and the second
// follows a claim and its ack.
func testJoinAndLeaveGroup(t *testing.T, h Harness) {
	s := open(t, h)
	transact := func(op meta.Op) {
		t.Helper()
		position := meta.Put{Record: &record.GroupPosition{Segment: segID}, Version: 7}
		if _, err := s.Transact(t.Context(), []meta.Op{position, op}); err != nil {
			t.Fatal(err)
		}
	}
	cur := &record.Cursor{Subscription: subID, Segment: segID, Committed: 5, Next: 5}
	s.mustFail(cur.JoinGroup(), meta.ReasonAbsent)
	s.mustFail(meta.Put{Record: cur, If: meta.Present()}, meta.ReasonAbsent)
	for _, create := range []*record.Cursor{cur, nil} {
		join, joinedAt := cur.JoinGroup(), cur.Next
		join.Create = create
		transact(join)
		if c := s.cursor(); !c.InGroup() || c.Committed != joinedAt || c.IsDone(joinedAt) {
			t.Fatalf("unexpected cursor after joining: %+v", c)
		}
		s.mustFail(cur.JoinGroup(), meta.ReasonNext)
		s.mustFail(claimNew(1, joinedAt, joinedAt+1), meta.ReasonNext)
		s.mustFail(ackOf(1), meta.ReasonClaim)

		left := s.cursor().SettledAt(joinedAt + 10)
		left.LastClaim = 600
		transact(meta.Put{Record: left, If: meta.Present()})
		if c := s.cursor(); !c.Settled() || c.Next != left.Next || c.LastClaim != 600 {
			t.Fatalf("unexpected cursor after leaving: %+v", c)
		}
		s.mustFail(claimNew(1, joinedAt, joinedAt+1), meta.ReasonNext)
		take, ack := claimNew(1, left.Next, left.Next+3), ackOf(1)
		take.ClaimedAt = 700
		ack.Done = []record.OffsetRange{span(take.From, take.To)}
		s.must(take)
		s.mustFail(left.JoinGroup(), meta.ReasonNext)
		s.must(ack)
		cur = s.cursor()
		if !cur.Settled() || cur.Next != take.To || cur.LastClaim != 700 {
			t.Fatalf("unexpected cursor after a claim and its ack: %+v", cur)
		}
	}
}

// split writes the split of a cursor's record.
func (s store) split(u record.ClaimUpdate, leaves []*record.Cursor) error {
	s.t.Helper()
	ops := []meta.Op{u}
	for _, leaf := range leaves {
		ops = append(ops, meta.Put{Record: leaf, If: meta.Absent(), Version: 7}, meta.Put{Record: record.NewLeafDue(leaf, leaf.Due(&record.Subscription{})), Version: 8})
	}
	_, err := s.Transact(s.t.Context(), ops)
	return err
}

// leaf returns the leaf that holds an offset.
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

// testLeaves moves a cursor's claims to leaves, and updates them there.
func testLeaves(t *testing.T, h Harness) {
	s := open(t, h)
	first := claimNew(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
	s.must(claimNew(2, 10, 20))
	partial := ackOf(1)
	partial.Done = []record.OffsetRange{span(2, 3), span(5, 6)}
	partial.Release = []record.Retry{{OffsetRange: span(6, 7), Attempts: 1, NotBefore: 50, Reason: "no"}}
	s.must(partial)
	u, leaves := s.cursor().Split(100, 40)
	if len(leaves) < 2 || u.LeafClaims != 17 {
		t.Fatalf("got %d leaves and %d messages in flight, want at least 2 and 17", len(leaves), u.LeafClaims)
	}
	if err := s.split(u, leaves); err != nil {
		t.Fatal(err)
	}
	if err := s.split(u, leaves); !meta.IsConditionFailed(err, meta.ReasonLeaves) {
		t.Errorf("the same split again: got %v, want ReasonLeaves", err)
	}
	c := s.cursor()
	if c.Committed != 20 || c.Due(&record.Subscription{}) != 0 || c.Leaves != (record.Leaves{Version: 1, End: 20}) || c.LeafClaims != 17 {
		t.Errorf("unexpected root record: %+v", c)
	}
	s.mustFail(ackOf(1), meta.ReasonClaim)
	for off := range queue.Offset(20) {
		leaf := s.leaf("", off)
		want := map[queue.Offset]bool{2: true, 5: true}[off]
		if got := leaf.IsDone(off); got != want {
			t.Errorf("IsDone(%d) = %v, want %v", off, got, want)
		}
	}
	ack := ackOf(2)
	ack.Leaf, ack.Done = s.leaf("", 12).Leaf, []record.OffsetRange{span(12, 13)}
	s.must(ack)
	if leaf := s.leaf("", 12); !leaf.IsDone(12) || leaf.IsDone(13) {
		t.Errorf("unexpected leaf: %+v", leaf)
	}
	again := s.leaf("", 6)
	s.must(record.ClaimUpdate{
		Subscription: subID, Segment: segID, Leaf: again.Leaf, DropRetries: again.Retries,
		Add: []record.Claim{{ID: claimID(3), Attempt: 2, Parts: []record.Part{{OffsetRange: span(6, 7), Expires: 99}}}},
	})
	if leaf := s.leaf("", 6); !leaf.Claims[claimID(3)].Holds(6) || len(leaf.Retries) != 0 {
		t.Errorf("unexpected leaf: %+v", leaf)
	}
	s.must(claimNew(4, 20, 30))
	if c := s.cursor(); c.InFlight() != 10 || c.Leaves.End != 20 {
		t.Errorf("unexpected root record: %+v", c)
	}
}

// testDistribution sets, preserves and clears the distribution of a root record and of a leaf.
func testDistribution(t *testing.T, h Harness) {
	s := open(t, h)
	first := claimNew(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
	update := func(version uint64, end queue.Offset, d record.Distribution) record.ClaimUpdate {
		return record.ClaimUpdate{Subscription: subID, Segment: segID, Split: record.Leaves{Version: version, End: end, Distribution: d}}
	}
	wantLeaves := func(c *record.Cursor, want record.Leaves) {
		t.Helper()
		if c.Leaves != want {
			t.Errorf("%s has %+v, want %+v", c.Key(), c.Leaves, want)
		}
	}
	if _, err := s.Apply(t.Context(), update(1, 0, record.Distribution{At: 100})); !queue.Is(err, queue.KindInvalid) {
		t.Errorf("a distribution without a state: got %v, want KindInvalid", err)
	}

	begin := update(1, 0, record.Distribution{State: record.DistributionBegun, At: 100})
	s.must(begin)
	s.mustFail(begin, meta.ReasonLeaves)
	s.must(claimNew(2, 10, 20))
	ack := ackOf(1)
	ack.Done = []record.OffsetRange{span(0, 10)}
	s.must(ack)
	wantLeaves(s.cursor(), begin.Split)

	written := record.Distribution{State: record.DistributionWritten, At: 200}
	move := update(2, 30, written)
	move.From, move.To, move.Done = 20, 30, []record.OffsetRange{span(20, 30)}
	leaf := &record.Cursor{
		Subscription: subID, Segment: segID, Leaf: "0000000000000014", Committed: 20, Next: 30,
		Leaves: record.Leaves{Distribution: written}, Retries: []record.Retry{{OffsetRange: span(20, 30), NotBefore: written.At}},
	}
	if err := s.split(move, []*record.Cursor{leaf}); err != nil {
		t.Fatal(err)
	}
	wantLeaves(s.cursor(), move.Split)
	s.must(record.ClaimUpdate{Subscription: subID, Segment: segID, Leaf: leaf.Leaf, DropRetries: leaf.Retries, Add: claimNew(3, 20, 30).Add})
	ack = ackOf(3)
	ack.Leaf, ack.Done = leaf.Leaf, []record.OffsetRange{span(25, 30)}
	s.must(ack)
	wantLeaves(s.leaf("", 20), leaf.Leaves)

	shorten := update(1, 25, record.Distribution{})
	shorten.Leaf = leaf.Leaf
	if err := s.split(shorten, nil); err != nil {
		t.Fatal(err)
	}
	wantLeaves(s.leaf("", 20), shorten.Split)
	for _, u := range []record.ClaimUpdate{
		update(3, 30, record.Distribution{State: record.DistributionAbandoned, At: 300}),
		update(4, 30, record.Distribution{State: record.DistributionUnsharded, At: 400}),
		update(5, 30, record.Distribution{State: record.DistributionSorting, At: 500}),
		update(6, 30, record.Distribution{}),
	} {
		s.must(u)
		wantLeaves(s.cursor(), u.Split)
	}
}

// testKeyLeaves moves the messages of two keys to their own leaves.
func testKeyLeaves(t *testing.T, h Harness) {
	s := open(t, h)
	first := claimNew(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
	a, b := record.ChainOf(1), record.ChainOf(2)
	u, leaves := s.cursor().SplitKeys(map[record.Chain][]record.OffsetRange{a: {span(1, 2), span(4, 5)}, b: {span(7, 9)}}, 1000)
	if err := s.split(u, leaves); err != nil {
		t.Fatal(err)
	}
	if c := s.cursor(); c.InFlight() != 6 || c.Committed != 0 || !c.IsDone(4) || c.IsDone(5) {
		t.Errorf("unexpected root record: %+v", c)
	}
	if leaf := s.leaf(a, 4); leaf.InFlight() != 2 || !leaf.IsDone(2) || leaf.Committed != 1 || leaf.Next != 5 {
		t.Errorf("unexpected leaf: %+v", leaf)
	}
	// All messages in flight go into the first leaf, whatever the leaf size, because it alone marks the key as in
	// flight.
	s.must(claimNew(2, 10, 20))
	_, leaves = s.cursor().SplitKeys(map[record.Chain][]record.OffsetRange{a: {span(11, 12), span(13, 14), span(15, 16)}}, 1)
	if len(leaves) != 1 || leaves[0].InFlight() != 3 {
		t.Errorf("the messages in flight are in %d leaves, want 1", len(leaves))
	}
	page, err := s.Query(t.Context(), record.FirstLeaf(subID, segID, b, 0))
	if err != nil || len(page.Items) != 1 || page.Items[0].Record.(*record.Cursor).Chain() != b {
		t.Errorf("the first leaf of the other key: %v, %v", page.Items, err)
	}
}

// testOnlyFirstExtensionIsStamped extends a whole claim and a part of one, for which a driver may use different updates.
func testOnlyFirstExtensionIsStamped(t *testing.T, h Harness) {
	s := open(t, h)
	first := claimNew(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
	s.must(claimNew(2, 10, 20))
	for id, extended := range map[byte]record.OffsetRange{1: span(0, 10), 2: span(12, 15)} {
		for _, at := range []queue.Millis{700, 800} {
			update := ackOf(id)
			update.Extend, update.Until, update.ExtendedAt = []record.OffsetRange{extended}, 9000+at, at
			s.must(update)
			if got := s.cursor().Claims[claimID(id)].FirstDelivered; got != 700 {
				t.Errorf("claim %d has FirstDelivered %d after an extension at %d, want 700", id, got, at)
			}
		}
	}
}

// testExcuses changes the excuse of a whole claim and of a part of one, and then updates the claims in ways that must keep it.
func testExcuses(t *testing.T, h Harness) {
	s := open(t, h)
	first := claimNew(1, 0, 10)
	first.Create = &record.Cursor{Subscription: subID, Segment: segID}
	s.must(first)
	extend := func(r record.OffsetRange, until queue.Millis, excuse ...record.Excuse) {
		update := ackOf(1)
		update.Extend, update.Until = []record.OffsetRange{r}, until
		if len(excuse) > 0 {
			update.SetExcuse, update.Excuse = true, excuse[0]
		}
		s.must(update)
	}
	want := func(after string, parts ...record.Part) {
		t.Helper()
		if got := s.cursor().Claims[claimID(1)].Parts; !slices.Equal(got, parts) {
			t.Errorf("after %s, the parts are %+v, want %+v", after, got, parts)
		}
	}
	stopped := func(lo, hi, expires int) record.Part {
		return record.Part{OffsetRange: span(queue.Offset(lo), queue.Offset(hi)), Expires: queue.Millis(expires), Excuse: record.ExcuseStopped}
	}
	extend(span(0, 10), 9100, record.ExcuseStopped)
	extend(span(0, 10), 9200)
	want("a plain extension", stopped(0, 10, 9200))
	extend(span(6, 10), 9200, 0)
	want("the withdrawal of a part", stopped(0, 6, 9200), record.Part{OffsetRange: span(6, 10), Expires: 9200})
	ack := ackOf(1)
	ack.Done = []record.OffsetRange{span(2, 3)}
	s.must(ack)
	extend(span(0, 10), 9300)
	want("an ack and an extension", stopped(0, 2, 9300), stopped(3, 6, 9300), record.Part{OffsetRange: span(6, 10), Expires: 9300})

	take := record.ClaimUpdate{Subscription: subID, Segment: segID, Drop: []record.Claim{s.cursor().Claims[claimID(1)]}}
	take.Done = []record.OffsetRange{span(0, 2), span(3, 10)}
	s.must(take)
	want("a takeover")
}
