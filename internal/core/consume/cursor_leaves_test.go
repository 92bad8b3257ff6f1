package consume_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// isDone reports whether a message that was claimed is done, which means that no record of the cursor has it any more.
func isDone(f *consumetest.Fixture, m *catalog.Map, seg *record.Segment, off queue.Offset) bool {
	for c, err := range meta.Records[*record.Cursor](context.Background(), f.Bare, meta.Range{PK: record.CursorPK(m.Subscriptions["sub"].ID, seg.ID)}) {
		if err != nil {
			f.T.Fatal(err)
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

// The cursor's records are so small that they are split at once.
func TestFaultsWithLeaves_Slow(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		t.Run(cmp.Or(string(ordering), "none"), func(t *testing.T) {
			consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f := consumetest.New(t, consumetest.Options{Plan: plan, Change: func(d *consume.Deps) { d.MaxCursorBytes = 60 }})
				m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.Ordering = ordering })
				const n = 8
				for i := range n {
					body := fmt.Sprintf("m%d", i)
					f.AddRecords(m.Open[0], false, []batch.Record{{Slot: queue.Slot(m.Open[0].Range.Lo), Key: fmt.Appendf(nil, "k%d", i%5), Body: []byte(body)}})
				}
				acked := make(map[string]bool)
				var held []consumetest.Received
				for range n {
					got, _ := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1})
					held = append(held, consumetest.Messages(t, got.Deliveries)...)
				}
				leaves := 0
				for _, err := range meta.Items(context.Background(), f.Bare, record.AllLeaves(m.Subscriptions["sub"].ID, m.Open[0].ID)) {
					if err != nil {
						t.Fatal(err)
					}
					leaves++
				}
				if leaves == 0 && len(plan.Fired()) == 0 {
					t.Error("the cursor has no leaves")
				}
				for i, msg := range slices.Backward(held) {
					receipts := []queue.Receipt{msg.Receipt()}
					if i%3 == 0 {
						_, _ = f.Service.Release(t.Context(), "a", "sub", receipts, consume.ReleaseOptions{HasDelay: true, Delay: time.Duration(i) * time.Second})
						continue
					}
					errs, err := f.Service.Ack(t.Context(), "a", "sub", receipts)
					if err == nil && errs[0] == nil || isDone(f, m, m.Open[0], msg.Offset) {
						acked[msg.Body] = true
					}
				}
				// First some of the released messages come back from leaves, then the rest, with those whose claims
				// expire.
				for _, later := range []time.Duration{3 * time.Second, time.Minute} {
					f.Advance(later)
					_, _ = f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
				}
				if err := f.CheckCursor(m, m.Open[0]); err != nil {
					t.Error(err)
				}
				wantAllAccountedFor(f, n, acked)
			})
		})
	}
}

// Claimable messages come with the next claim, however many stale LeafDue records there are.
func TestStaleLeafDueRecordsDoNotHideMessages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 300 })
	f.Add(m.Open[0], false, consumetest.Numbered(300)...)
	var held []consumetest.Received
	for range 300 {
		f.Advance(time.Millisecond)
		held = append(held, f.Claim("a", 1)...)
	}
	seed.Rand(t).Shuffle(len(held), func(i, j int) { held[i], held[j] = held[j], held[i] })
	for i := range 150 {
		f.Advance(time.Millisecond)
		f.Release("a", held[i:i+1], consume.ReleaseOptions{})
	}
	got := 0
	for n := 7; n == 7; got += n {
		n = len(f.Claim("a", 7))
	}
	if got != 150 {
		t.Errorf("got %d released messages before a response was short, want 150", got)
	}
	// At the in-flight limit, a piggybacked ack frees the capacity for its own claim.
	f.Add(m.Open[0], false, consumetest.Numbered(50)...)
	for i := range 50 {
		msg := held[150+i]
		out, err := f.Service.Claim(t.Context(), consume.ClaimRequest{
			Topic: "a", Subscription: "sub", MaxMessages: 1, Ack: []queue.Receipt{msg.Receipt()},
		})
		if err != nil || len(out.Deliveries) != 1 {
			t.Fatalf("claim %d at the limit got %d messages, %v; want 1", i, len(out.Deliveries), err)
		}
	}
}

// TestLeavesCost_Slow asserts the write units of a message while others are in flight, all claimed one at a time. Once
// there are leaves, their number makes no difference.
func TestLeavesCost_Slow(t *testing.T) {
	const n = 400
	for inFlight, most := range map[int]int64{10: 2 * n, 100: 2*n + n/2, 1000: 2*n + n/2} {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, nil)
		for range (n + inFlight + 99) / 100 {
			f.Add(m.Open[0], false, consumetest.Numbered(100)...)
		}
		var held []consumetest.Received
		for range inFlight {
			held = append(held, f.Claim("a", 1)...)
		}
		s := f.Count(func() {
			for i := range n {
				held = append(held, f.Claim("a", 1)...)
				f.Ack("a", held[i:i+1])
			}
		})
		if got := s.Total().WriteUnits; got > most {
			t.Errorf("with %d in flight %d messages cost %d write units, want at most %d", inFlight, n, got, most)
		}
	}
}

// Messages whose claims expired twice come one per response. The claim must not read all the others.
func TestIsolatedRedeliveryDoesNotReadAllLeaves_Slow(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(2000)...)
	for range 2 {
		for left := 2000; left > 0; {
			got := len(f.Claim("a", 1))
			left -= got
			if got == 0 {
				t.Fatalf("got an empty claim with %d messages left", left)
			}
		}
		f.Advance(time.Minute)
	}
	if s := f.Count(func() { f.Claim("a", 10) }); s.Total().Calls > 100 {
		t.Errorf("a claim made %d store calls, want at most 100", s.Total().Calls)
	}
}

// staleLeafStore responds to every query with an outdated leaf, as if the leaf were split right after each read.
type staleLeafStore struct {
	meta.Store
	stale meta.Page
}

func (s staleLeafStore) Query(context.Context, meta.Range) (meta.Page, error) { return s.stale, nil }

func TestRepeatedLeafConflictsAreRetryable(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	sub, seg := m.Subscriptions["sub"], m.Open[0]
	f.Add(seg, false, consumetest.Numbered(100)...)
	var held []consumetest.Received
	for range 100 {
		held = append(held, f.Claim("a", 1)...)
	}
	stale, err := f.Bare.Query(t.Context(), record.LeafOf(sub.ID, seg.ID, "", 1))
	f.Must(err)
	splitAt(f, sub, seg, 1)
	contended := consume.New(f.DepsOn(staleLeafStore{f.Bare, stale}, f.Objects))
	errs, err := contended.Extend(t.Context(), "a", "sub", consumetest.Receipts(held[1:2]), time.Minute)
	if err != nil || !queue.Retryable(errs[0]) {
		t.Fatalf("got %v, %v; want a retryable error for the receipt", errs, err)
	}
	errs, err = f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(held[1:2]), time.Minute)
	f.WantNoErrors("retry", errs, err)
}

// A split takes only the oldest part of a backlog. The key's chain would need a3, which is in flight, but would lack a2.
func TestKeyInFlightBeyondTheSplitWindowStaysBlocked(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, seg := f.CreateOrdered(nil)
	var round strings.Builder
	for i := range 100 {
		fmt.Fprintf(&round, "k%c%c0 ", 'a'+i/10, 'a'+i%10)
	}
	f.AddKeys(seg, true, round.String())
	f.Claim("a", 100)
	f.AddKeys(seg, true, strings.Repeat("a1 ", 200)) // the key with the most messages in the window moves first
	for range 12 {
		f.AddKeys(seg, true, strings.Repeat(round.String(), 10))
	}
	f.AddKeys(seg, true, "a2 a3")
	held := f.WantClaim("around the backlog", 202, strings.Repeat("a1 ", 200)+"a2 a3")
	f.Release("a", held[:201], consume.ReleaseOptions{})
	f.WantClaim("while a3 is in flight", 10, "")
	f.Must(f.CheckCursor(m, seg))
	f.Release("a", held[201:], consume.ReleaseOptions{})
	var got []string
	for range 5 {
		claimed := f.Claim("a", 1000)
		for _, msg := range claimed {
			got = append(got, msg.Body)
		}
		if len(claimed) > 0 {
			f.Ack("a", claimed)
		}
	}
	if want := strings.Repeat("a1 ", 200) + "a2 a3"; strings.Join(got, " ") != want {
		t.Errorf("got %d messages that end with %v, want 202 that end with a1 a2 a3", len(got), got[max(0, len(got)-3):])
	}
}

// The count of the messages in flight takes two claims. The first must not report a limit that it has not confirmed.
func TestCountOfLeavesResumesAfterADeadline(t *testing.T) {
	const inFlight = 1100
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 1 }})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
		s.MaxInFlight, s.VisibilityTimeout = inFlight, time.Hour
	})
	f.Add(m.Open[0], true, consumetest.Numbered(inFlight+10)...)
	var held []consumetest.Received
	for range inFlight {
		held = append(held, f.Claim("a", 1)...)
	}
	f.Ack("a", held[:3])
	f.Deps.Clock = func() time.Time {
		f.Advance(time.Second)
		return f.Now()
	}
	f.Restart()
	got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 10})
	if err != nil || len(got.Deliveries) > 0 || !got.More {
		t.Fatalf("got %d deliveries, More = %v and error %v, want an empty result with More", len(got.Deliveries), got.More, err)
	}
	consumetest.WantOffsets(t, "after the count", f.Claim("a", 10), consumetest.Span(inFlight, inFlight+3)...)
}

// The retries in the leaves are small enough for the bytes that the first record's next message leaves unused.
func TestLeavesKeepToTheirHalfOfTheBytes(t *testing.T) {
	const retries, small, large = 20, 5, 30
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 30 }})
	m := f.CreateTopic("a", 1, nil)
	add := func(n, size int) {
		for range n {
			f.Add(m.Open[0], false, consumetest.Bodies(strings.Repeat("x", size))...)
		}
	}
	var held []consumetest.Received
	for range retries + 5 { // the last claims stay in flight, and push the others out of the first record
		add(1, small)
		held = append(held, f.Claim("a", 1)...)
	}
	if end := f.Cursor(m, m.Open[0]).Leaves.End; end < retries {
		t.Fatalf("the leaves end at %d, want at least %d", end, retries)
	}
	f.Release("a", held[:retries], consume.ReleaseOptions{HasDelay: true})
	add(50, large)

	bySize := make(map[int]int)
	for _, msg := range f.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 100, MaxBytes: 100}) {
		bySize[len(msg.Body)]++
	}
	if bySize[small] != 10 || bySize[large] != 1 {
		t.Errorf("got %d retries and %d new messages, want 10 and 1", bySize[small], bySize[large])
	}
}
