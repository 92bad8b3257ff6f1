package record_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestKeyListsAreFoundByOffset(t *testing.T) {
	s := teststore.New(t, teststore.Options{})
	s.PutRecord(&record.Cursor{Subscription: subID, Segment: segID})
	s.PutRecord(&record.Cursor{Subscription: subID, Segment: segID, Leaf: "0000000000000000"})
	for _, last := range []queue.Offset{7, 15, 23} {
		s.PutRecord(&record.KeyList{Subscription: subID, Segment: segID, Last: last, Keys: make([]record.KeyHash, 8), Expires: 1 << 45})
	}
	for from, want := range map[queue.Offset][]queue.Offset{0: {0, 8, 16}, 7: {0, 8, 16}, 8: {8, 16}, 23: {16}, 24: nil} {
		var got []queue.Offset
		for item, err := range meta.Items(t.Context(), s.Records, record.KeyListsFrom(subID, segID, from)) {
			s.Must(err)
			got = append(got, item.Record.(*record.KeyList).First())
		}
		if !slices.Equal(got, want) {
			t.Errorf("from %d: got the lists that start at %v, want %v", from, got, want)
		}
	}
}

func changed(t *testing.T, c *record.Cursor, u record.ClaimUpdate) *record.Cursor {
	t.Helper()
	next, _, err := u.Change(&meta.Item{Record: c})
	if err != nil {
		t.Fatal(err)
	}
	return next.Record.(*record.Cursor)
}

// cursorWithSharedLeaves returns a first record and its leaves, which overlap and have parts of the same claims. No message is done.
func cursorWithSharedLeaves(t *testing.T, rng *rand.Rand, messages queue.Offset) []*record.Cursor {
	t.Helper()
	u := record.ClaimUpdate{To: messages, Add: []record.Claim{{ID: queue.ClaimID{1}, Attempt: 1}, {ID: queue.ClaimID{2}, Attempt: 2}}}
	shares := make([][]record.OffsetRange, 3)
	for i := range messages / 2 {
		r := record.OffsetRange{Lo: 2 * i, Hi: 2*i + 2}
		if n := int(i % 5); n < len(u.Add) {
			u.Add[n] = u.Add[n].With(record.Part{OffsetRange: r, Expires: queue.Millis(1 + rng.IntN(2))})
		} else {
			u.AddRetries = append(u.AddRetries, record.Retry{OffsetRange: r, Attempts: rng.Uint32N(2), NotBefore: queue.Millis(rng.IntN(2))})
		}
		if n := rng.IntN(5); n < len(shares) {
			shares[n] = record.JoinRanges(append(shares[n], r))
		}
	}
	first := changed(t, &record.Cursor{Subscription: subID, Segment: segID}, u)
	split, leaves := first.SplitShares(slices.DeleteFunc(shares, func(share []record.OffsetRange) bool { return len(share) == 0 }))
	return append([]*record.Cursor{changed(t, first, split)}, leaves...)
}

// unfinishedStates returns the state of each unfinished message, and the record that has it.
func unfinishedStates(t *testing.T, records []*record.Cursor) (states map[queue.Offset]string, holders map[queue.Offset]*record.Cursor) {
	t.Helper()
	states, holders = map[queue.Offset]string{}, map[queue.Offset]*record.Cursor{}
	for _, c := range records {
		if err := c.Check(); err != nil {
			t.Fatal(err)
		}
		add := func(r record.OffsetRange, state ...any) {
			for off := r.Lo; off < r.Hi; off++ {
				if other := holders[off]; other != nil {
					t.Fatalf("message %d is in %s and in %s", off, other.Key(), c.Key())
				}
				states[off], holders[off] = fmt.Sprint(state...), c
			}
		}
		for _, r := range c.Retries {
			add(r.OffsetRange, "retry", r.Attempts, r.NotBefore)
		}
		for _, claim := range c.Claims {
			for _, p := range claim.Parts {
				add(p.OffsetRange, "claim", claim.ID, claim.Attempt, p.Expires)
			}
		}
	}
	return states, holders
}

func TestSplitKeysWithMovesKeysFromAllRecords(t *testing.T) {
	const messages = 60
	rng := seed.Rand(t)
	for range 200 {
		records := cursorWithSharedLeaves(t, rng, messages)
		keys, chainAt := map[record.Chain][]record.OffsetRange{}, map[queue.Offset]record.Chain{}
		for off := range queue.Offset(messages) {
			if key := rng.Uint64N(5); key < 3 {
				chain := record.ChainOf(key)
				keys[chain], chainAt[off] = record.JoinRanges(append(keys[chain], record.OffsetRange{Lo: off, Hi: off + 1})), chain
			}
		}
		want, oldHolders := unfinishedStates(t, records)

		updates, leaves := records[0].SplitKeysWith(records[1:], keys, 1+rng.IntN(300))
		if len(updates) != len(records) {
			t.Fatalf("got %d updates for %d records", len(updates), len(records))
		}
		after := slices.Clone(leaves)
		for i, u := range updates {
			if u.Target() != records[i].Key() || u.Split.End != records[i].Next {
				t.Fatalf("update %d is for %s and ends at %d, want %s and %d", i, u.Target(), u.Split.End, records[i].Key(), records[i].Next)
			}
			after = append(after, changed(t, records[i], u))
		}
		got, holders := unfinishedStates(t, after)
		if len(got) != messages || !maps.Equal(got, want) {
			t.Fatalf("the messages have the states\n%v, want\n%v", got, want)
		}
		for off, c := range holders {
			if c.Chain() != chainAt[off] || c.Chain() == "" && c.Leaf != oldHolders[off].Leaf {
				t.Fatalf("message %d of the chain %q has moved from %s to %s", off, chainAt[off], oldHolders[off].Key(), c.Key())
			}
		}
		for i, leaf := range leaves[1:] {
			if previous := leaves[i]; previous.Chain() == leaf.Chain() && (leaf.InFlight() > 0 || leaf.LeafRange().Lo < previous.Next) {
				t.Fatalf("%s has messages in flight, or overlaps the leaf before it in its chain", leaf.Key())
			}
		}
	}
}

func TestSplitKeysWithConflictsWithAckInLeaf(t *testing.T) {
	id, all := queue.ClaimID{1}, record.OffsetRange{Hi: 2}
	first := &record.Cursor{Subscription: subID, Segment: segID, Committed: 2, Next: 2}
	leaf := &record.Cursor{
		Subscription: subID, Segment: segID, Leaf: "0000000000000000", Next: 2,
		Claims: map[queue.ClaimID]record.Claim{id: {ID: id, Attempt: 1, Parts: []record.Part{{OffsetRange: all, Expires: 9}}}},
	}
	updates, _ := first.SplitKeysWith([]*record.Cursor{leaf}, map[record.Chain][]record.OffsetRange{record.ChainOf(1): {all}}, 1000)
	if updates[0].LeafClaims != 0 {
		t.Errorf("%d messages count as claimed again, although they were in a leaf already", updates[0].LeafClaims)
	}
	acked, _, err := record.AckUpdate{Claim: id, Done: []record.OffsetRange{{Hi: 1}}}.Change(&meta.Item{Record: leaf})
	if err != nil {
		t.Fatal(err)
	}
	_, _, err = updates[1].Change(acked)
	if failed, ok := meta.AsConditionFailed(err); !ok || failed.Reason != meta.ReasonClaim {
		t.Errorf("got %v, want ReasonClaim", err)
	}
}
