package consume_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// checkCursor holds the invariants of all records of a cursor: no message is in two of them, and each leaf with something left
// has a LeafDue that comes no later than that is due.
func (e *env) checkCursor(m *topics.Map, seg *record.Segment) error {
	sub := m.Subscriptions["sub"]
	due, marked := make(map[string]queue.Millis), make(map[record.Chain]bool)
	var all []*record.Cursor
	for item, err := range meta.Items(context.Background(), e.bare, meta.Range{PK: record.CursorPK(sub.ID, seg.ID)}) {
		if err != nil {
			return err
		}
		switch r := item.Record.(type) {
		case *record.Cursor:
			if err := r.Check(); err != nil {
				return err
			}
			all = append(all, r)
		case *record.LeafDue:
			if at, ok := due[r.Leaf]; !ok || r.At < at {
				due[r.Leaf] = r.At
			}
		case *record.ChainMark:
			marked[r.Chain] = true
		}
	}
	left := make(map[queue.Offset]string)
	for i, c := range all {
		if c.Leaf != "" && c.Due(sub) != 0 {
			name, first := cmp.Or(string(c.Chain()), c.Leaf), c.Chain() == "" || all[i-1].Leaf == "" || all[i-1].Chain() != c.Chain()
			if at, ok := due[name]; first && (!ok || at > max(c.Due(sub), e.clock())) {
				return fmt.Errorf("leaf %q has something due at %d, and its LeafDue is at %d (%v)", c.Leaf, c.Due(sub), at, ok)
			}
			if c.Chain() != "" && !marked[c.Chain()] {
				return fmt.Errorf("leaf %q has no mark of its chain", c.Leaf)
			}
			if all[0].Leaves.End <= c.LeafRange().Lo {
				return fmt.Errorf("leaf %q is behind the end of the leaves, %d", c.Leaf, all[0].Leaves.End)
			}
		}
		ranges := make([]record.OffsetRange, 0, len(c.Retries))
		for _, cl := range c.Claims {
			for _, p := range cl.Parts {
				ranges = append(ranges, p.OffsetRange)
			}
		}
		for _, r := range c.Retries {
			ranges = append(ranges, r.OffsetRange)
		}
		for _, r := range ranges {
			for off := r.Lo; off < r.Hi; off++ {
				if other, ok := left[off]; ok {
					return fmt.Errorf("message %d is in %q and in %q", off, other, c.Leaf)
				}
				left[off] = c.Leaf
				if c.Leaf != "" && (off < c.LeafRange().Lo || off >= c.LeafRange().Hi) {
					return fmt.Errorf("message %d is in leaf %q, which ends at %d", off, c.Leaf, c.LeafRange().Hi)
				}
			}
		}
	}
	return nil
}

// isDone reports whether a message that was claimed is done: no record of the cursor has it any more.
func (e *env) isDone(m *topics.Map, seg *record.Segment, off queue.Offset) bool {
	for c, err := range meta.Records[*record.Cursor](context.Background(), e.bare, meta.Range{PK: record.CursorPK(m.Subscriptions["sub"].ID, seg.ID)}) {
		if err != nil {
			e.t.Fatal(err)
		}
		for _, cl := range c.Claims {
			if cl.Holds(off) {
				return false
			}
		}
		if slices.ContainsFunc(c.Retries, func(r record.Retry) bool { return off >= r.Lo && off < r.Hi }) {
			return false
		}
	}
	return true
}

// TestFaultsOfLeaves: a small life of a cursor whose records are split at once.
func TestFaultsOfLeaves(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		t.Run(cmp.Or(string(ordering), "none"), func(t *testing.T) {
			eachStep(t, func(t *testing.T, plan *fault.Plan) {
				ids := repeatable([32]byte{1}) // the same calls in each run
				e := newEnv(t, options{plan: plan, ids: ids, change: func(d *consume.Deps) { d.MaxCursorBytes = 60 }})
				m := e.topic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.Ordering = ordering })
				const n = 8
				for i := range n {
					body := fmt.Sprintf("m%d", i)
					e.addRecords(m.Open[0], false, []batch.Record{{Slot: queue.Slot(m.Open[0].Range.Lo), Key: fmt.Appendf(nil, "k%d", i%5), Body: []byte(body)}})
				}
				acked := make(map[string]bool)
				var held []msg
				for range n {
					got, _ := e.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1})
					held = append(held, messages(t, got.Deliveries)...)
				}
				leaves := 0
				for _, err := range meta.Items(context.Background(), e.bare, record.AllLeaves(m.Subscriptions["sub"].ID, m.Open[0].ID)) {
					if err != nil {
						t.Fatal(err)
					}
					leaves++
				}
				if leaves == 0 && len(plan.Fired()) == 0 {
					t.Error("the cursor has no leaves")
				}
				for i, one := range slices.Backward(held) {
					receipts := []queue.Receipt{one.receipt()}
					if i%3 == 0 {
						_, _ = e.svc.Release(t.Context(), "a", "sub", receipts, consume.ReleaseOptions{HasDelay: true, Delay: time.Duration(i) * time.Second})
						continue
					}
					errs, err := e.svc.Ack(t.Context(), "a", "sub", receipts)
					if err == nil && errs[0] == nil || e.isDone(m, m.Open[0], one.off) {
						acked[one.body] = true
					}
				}
				// Some of those that were released come again, from leaves, and then with the others whose claims expire.
				for _, later := range []time.Duration{3 * time.Second, time.Minute} {
					e.pass(later)
					_, _ = e.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
				}
				if err := e.checkCursor(m, m.Open[0]); err != nil {
					t.Error(err)
				}
				e.accounted(n, acked)
			})
		})
	}
}

// TestLeavesHideNothing: what is free comes with the next claim, however many records say when something was due.
func TestLeavesHideNothing(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 300 })
	e.add(m.Open[0], false, numbered(300)...)
	var held []msg
	for range 300 {
		e.pass(time.Millisecond)
		held = append(held, e.claim("a", 1)...)
	}
	rand.New(rand.NewPCG(1, 2)).Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] }) // #nosec G404 -- repeatable
	for i := range 150 {
		e.pass(time.Millisecond)
		e.release("a", held[i:i+1], consume.ReleaseOptions{})
	}
	got := 0
	for n := 7; n == 7; got += n {
		n = len(e.claim("a", 7))
	}
	if got != 150 {
		t.Errorf("%d of 150 released messages came before an answer was short", got)
	}
	// At the limit, what a claim acknowledges makes room for what it takes.
	e.add(m.Open[0], false, numbered(50)...)
	for i := range 50 {
		one := held[150+i]
		out, err := e.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, Ack: []queue.Receipt{one.receipt()}})
		if err != nil || len(out.Deliveries) != 1 {
			t.Fatalf("claim %d at the limit gets %d messages, %v", i, len(out.Deliveries), err)
		}
	}
}

// TestLeavesCost: what a message costs while others are in flight, all claimed one by one. Their number makes no difference once
// there are leaves.
func TestLeavesCost(t *testing.T) {
	const n = 400
	for inFlight, most := range map[int]int64{10: 2 * n, 100: 2*n + n/2, 1000: 2*n + n/2} {
		e := newEnv(t, options{})
		m := e.topic("a", 1, nil)
		for range (n + inFlight + 99) / 100 {
			e.add(m.Open[0], false, numbered(100)...)
		}
		var held []msg
		for range inFlight {
			held = append(held, e.claim("a", 1)...)
		}
		s := e.spent(func() {
			for i := range n {
				held = append(held, e.claim("a", 1)...)
				e.ack("a", held[i:i+1])
			}
		})
		if got := s.Total().WriteUnits; got > most {
			t.Errorf("with %d in flight %d messages cost %d write units, want at most %d", inFlight, n, got, most)
		}
	}
}

// TestSuspectsCostLittle: messages whose deliveries expired twice come one for each answer. The others are not read for it.
func TestSuspectsCostLittle(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 1, nil)
	e.add(m.Open[0], false, numbered(2000)...)
	for range 2 {
		for left := 2000; left > 0; {
			got := len(e.claim("a", 1))
			if left -= got; got == 0 {
				t.Fatalf("%d messages do not come", left)
			}
		}
		e.pass(time.Minute)
	}
	if s := e.spent(func() { e.claim("a", 10) }); s.Total().Calls > 100 {
		t.Errorf("a claim makes %d calls", s.Total().Calls)
	}
}
