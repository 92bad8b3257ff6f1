package dynamometa_test

import (
	"fmt"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestConcurrentAcksOfOneClaim has 8 consumers ack and extend single messages of the same claims, while stale entries
// are compacted constantly. No ack may fail or be lost, and the claims must end.
func TestConcurrentAcksOfOneClaim(t *testing.T) {
	c := client(endpoint(t), nil)
	s := dynamometa.New(c, newTable(t, c), dynamometa.Options{CompactEvery: 2})
	const workers, claims, each = 8, 4, 40
	claimOp := record.ClaimUpdate{
		Subscription: subID, Segment: segID, To: claims * each, Create: &record.Cursor{Subscription: subID, Segment: segID},
	}
	for i := range queue.Offset(claims) {
		claimOp.Add = append(claimOp.Add, claimOf(byte(i), i*each, i*each+each))
	}
	if _, err := s.Apply(t.Context(), claimOp); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for w := range queue.Offset(workers) {
		wg.Go(func() {
			for off := w; off < claims*each; off += workers {
				op := record.AckUpdate{Subscription: subID, Segment: segID, Claim: queue.ClaimID{byte(off / each)}}
				if off%11 == 0 {
					extend := op
					extend.Extend, extend.Until = []record.OffsetRange{{Lo: off, Hi: off + 1}}, 99
					if res, err := s.Apply(t.Context(), extend); err != nil && !isUnknown(res, err) {
						t.Error(err)
					}
				}
				op.Done = []record.OffsetRange{{Lo: off, Hi: off + 1}}
				res, err := s.Apply(t.Context(), op)
				if err != nil && !isUnknown(res, err) {
					t.Errorf("ack of %d: %v", off, err)
				}
			}
		})
	}
	wg.Wait()
	cur, _, err := meta.Fetch[*record.Cursor](t.Context(), s, record.CursorKey(subID, segID))
	if err != nil || cur.Committed != claims*each || cur.Entries() != 0 || cur.Check() != nil {
		t.Errorf("unexpected cursor: %+v, %v", cur, err)
	}
}

// TestAcksInEveryOrder applies every sequence of three ack ranges to one claim. A done message must stay done, and the
// claim must end with its last message.
func TestAcksInEveryOrder(t *testing.T) {
	c := client(endpoint(t), nil)
	s := dynamometa.New(c, newTable(t, c), dynamometa.Options{CompactEvery: 2})
	const messages = 3
	var ranges []record.OffsetRange
	for lo := range queue.Offset(messages) {
		for hi := lo + 1; hi <= messages; hi++ {
			ranges = append(ranges, record.OffsetRange{Lo: lo, Hi: hi})
		}
	}
	for n := range len(ranges) * len(ranges) * len(ranges) {
		acks := []record.OffsetRange{ranges[n%len(ranges)], ranges[n/len(ranges)%len(ranges)], ranges[n/len(ranges)/len(ranges)]}
		sub := queue.SubscriptionID(fmt.Sprintf("sub%013d", n))
		claimOp := record.ClaimUpdate{
			Subscription: sub, Segment: segID, To: messages, Add: []record.Claim{claimOf(1, 0, messages)},
			Create: &record.Cursor{Subscription: sub, Segment: segID},
		}
		if _, err := s.Apply(t.Context(), claimOp); err != nil {
			t.Fatal(err)
		}
		var done [messages]bool
		for i, r := range acks {
			res, err := s.Apply(t.Context(), record.AckUpdate{Subscription: sub, Segment: segID, Claim: queue.ClaimID{1}, Done: []record.OffsetRange{r}})
			if err != nil && !isUnknown(res, err) && !meta.IsConditionFailed(err, meta.ReasonClaim) {
				t.Fatal(err)
			}
			held := 0
			for off := range done {
				done[off] = done[off] || r.Lo <= queue.Offset(off) && queue.Offset(off) < r.Hi
				if !done[off] {
					held++
				}
			}
			cur, _, err := meta.Fetch[*record.Cursor](t.Context(), s, record.CursorKey(sub, segID))
			if err != nil || cur.InFlight() != held || cur.Check() != nil {
				t.Fatalf("%v: after ack %d %d messages are held, want %d: %+v, %v", acks, i+1, cur.InFlight(), held, cur, err)
			}
			for off := range done {
				if cur.IsDone(queue.Offset(off)) != done[off] {
					t.Fatalf("%v: after ack %d message %d is done: %v, want %v", acks, i+1, off, !done[off], done[off])
				}
			}
		}
	}
}

// TestAckBetweenReadAndWrite injects an ack between the read and the write of another op on the same claim.
func TestAckBetweenReadAndWrite(t *testing.T) {
	rangeOf := func(lo, hi queue.Offset) []record.OffsetRange { return []record.OffsetRange{{Lo: lo, Hi: hi}} }
	base := record.AckUpdate{Subscription: subID, Segment: segID, Claim: queue.ClaimID{1}}
	all, release, extend, mixed := base, base, base, base
	all.All, all.Done = true, rangeOf(2, 6)
	release.Release = []record.Retry{{OffsetRange: record.OffsetRange{Lo: 2, Hi: 6}}}
	extend.Extend, extend.Until = rangeOf(2, 6), 99
	mixed.Extend, mixed.Until, mixed.Done = rangeOf(5, 8), 99, rangeOf(2, 5)
	for name, tc := range map[string]struct {
		op     record.AckUpdate
		failed bool
		left   int
	}{
		"all":     {all, true, 9},
		"release": {release, false, 6},
		"extend":  {extend, false, 9},
		"mixed":   {mixed, false, 7},
	} {
		for _, transact := range []bool{false, true} {
			r := newFixture(t, 1)
			ack := base
			ack.Done = rangeOf(3, 4)
			r.transport.arm("UpdateItem", false)
			if transact {
				r.transport.arm("TransactWriteItems", false)
			}
			r.transport.between = func(n int) {
				if n == 1 {
					r.must(ack)
				}
			}
			var err error
			if transact {
				_, err = r.store.Transact(t.Context(), []meta.Op{tc.op})
			} else {
				_, err = r.store.Apply(t.Context(), tc.op)
			}
			if tc.failed != meta.IsConditionFailed(err, meta.ReasonClaim) || !tc.failed && err != nil {
				t.Errorf("%s, transact %v:: got %v", name, transact, err)
			}
			cur, _, err := meta.Fetch[*record.Cursor](t.Context(), r.direct, record.CursorKey(subID, segID))
			if err != nil || cur.Check() != nil || cur.InFlight() != tc.left || !cur.IsDone(3) {
				t.Errorf("%s, transact %v: the cursor is %+v, %v, %v", name, transact, cur, err, cur.Check())
			}
		}
	}
}
