package consume_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// splitAt splits the cursor record that has a message, as another process would, into leaves of one entry each.
func splitAt(f *consumetest.Fixture, sub *record.Subscription, seg *record.Segment, off queue.Offset) {
	f.T.Helper()
	cur, _, err := meta.Fetch[*record.Cursor](f.T.Context(), f.Bare, record.CursorKey(sub.ID, seg.ID))
	f.Must(err)
	page, err := f.Bare.Query(f.T.Context(), record.LeafOf(sub.ID, seg.ID, "", off))
	f.Must(err)
	if len(page.Items) > 0 {
		cur, _ = page.Items[0].Record.(*record.Cursor)
	}
	splitRecord(f, sub, cur, 1)
}

func splitRecord(f *consumetest.Fixture, sub *record.Subscription, cur *record.Cursor, bytes int) {
	f.T.Helper()
	update, leaves := cur.Split(bytes, 40)
	if len(leaves) == 0 {
		f.T.Fatalf("nothing to split in %+v", cur)
	}
	f.Must(f.Bare.Apply(f.T.Context(), update))
	for _, leaf := range leaves {
		f.Put(leaf)
		f.Put(record.NewLeafDue(leaf, leaf.Due(sub)))
	}
}

// Five messages are in flight, each in its own claim. While one of them is settled, another process splits their record,
// so that only the first message stays in a leaf.
func TestSettleRacesWithASplit(t *testing.T) {
	const delay = time.Hour
	type settleFunc func(*consume.Service, []queue.Receipt) ([]error, error)
	release := func(opts consume.ReleaseOptions) settleFunc {
		return func(s *consume.Service, r []queue.Receipt) ([]error, error) {
			return s.Release(context.Background(), "a", "sub", r, opts)
		}
	}
	actions := []struct {
		name   string
		settle settleFunc
		// state is the message's state afterwards, or empty if it is done.
		state       backlog.PendingState
		deadLetters int
	}{
		{"ack", func(s *consume.Service, r []queue.Receipt) ([]error, error) {
			return s.Ack(context.Background(), "a", "sub", r)
		}, "", 0},
		{"extend", func(s *consume.Service, r []queue.Receipt) ([]error, error) {
			return s.Extend(context.Background(), "a", "sub", r, delay)
		}, backlog.PendingInFlight, 0},
		{"release", release(consumetest.FailFor(delay, "")), backlog.PendingWaiting, 0},
		{"dead letter", release(consume.ReleaseOptions{DeadLetter: true}), "", 1},
	}
	races := []struct {
		name string
		// offset is the message to settle. inLeaf starts with the messages in one leaf instead of the first record.
		offset queue.Offset
		inLeaf bool
		// lostResponse splits after the first write and loses its response, instead of splitting before that write.
		lostResponse bool
		// deleteLeaf acknowledges the first message after the split, which deletes the original leaf.
		deleteLeaf bool
	}{
		{name: "stays in its leaf", offset: 0, inLeaf: true},
		{name: "moves to another leaf", offset: 3, inLeaf: true},
		{name: "moves and its old leaf is deleted", offset: 3, inLeaf: true, deleteLeaf: true},
		{name: "moves out of the first record", offset: 3},
		{name: "stays in its leaf after a lost response", offset: 0, inLeaf: true, lostResponse: true},
		{name: "moves to another leaf after a lost response", offset: 3, inLeaf: true, lostResponse: true},
		{name: "moves out of the first record after a lost response", offset: 3, lostResponse: true},
	}
	for _, action := range actions {
		for _, race := range races {
			t.Run(fmt.Sprintf("%s/%s", action.name, race.name), func(t *testing.T) {
				consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
					f.CreateTopic("dead", 1, nil)
					m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.DeadLetterTopic = "dead" })
					sub, seg := m.Subscriptions["sub"], m.Open[0]
					f.Add(seg, false, consumetest.Numbered(5)...)
					var held []consumetest.Received
					for range 5 {
						held = append(held, f.Claim("a", 1)...)
					}
					if race.inLeaf {
						splitRecord(f, sub, f.Cursor(m, seg), 1000)
					}
					raced := false
					splitOnce := func() bool {
						if raced {
							return false
						}
						raced = true
						splitAt(f, sub, seg, race.offset)
						if race.deleteLeaf {
							f.Ack("a", held[:1])
						}
						return true
					}
					store := consumetest.RacedStore{Store: f.Bare, Before: func() { splitOnce() }}
					if race.lostResponse {
						store = consumetest.RacedStore{Store: f.Bare, After: splitOnce}
					}
					consumer := consume.New(f.DepsOn(store, f.Objects))
					// This teaches the consumer that there are leaves, so that its first write goes to the leaf.
					f.Must(consumer.Expiries(t.Context(), "a", "sub", consumetest.Receipts(held[:1])))
					until := f.Millis().Add(delay)

					errs, err := action.settle(consumer, consumetest.Receipts(held[race.offset:][:1]))
					f.WantNoErrors(action.name, errs, err)
					var got backlog.PendingMessage
					pending := f.ListPending("", 10)
					if i := slices.IndexFunc(pending, func(p backlog.PendingMessage) bool { return p.ID.Offset == race.offset }); i >= 0 {
						got = pending[i]
					}
					if got.State != action.state || got.State != "" && max(got.ClaimExpires, got.NextAttempt) < until {
						t.Errorf("the message is %+v, want the state %q until %d", got, action.state, until)
					}
					if n := len(f.DeadLetters()); n != action.deadLetters {
						t.Errorf("got %d dead letters, want %d", n, action.deadLetters)
					}
					f.Must(f.CheckCursor(m, seg))
				})
			})
		}
	}
}

// A split must not turn a receipt into a success after another consumer has taken the message over.
func TestReleaseOfALostClaimFailsDespiteASplit(t *testing.T) {
	for _, deadLetter := range []bool{false, true} {
		f := consumetest.New(t, consumetest.Options{})
		f.CreateTopic("dead", 1, nil)
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.DeadLetterTopic = "dead" })
		sub, seg := m.Subscriptions["sub"], m.Open[0]
		f.Add(seg, false, consumetest.Numbered(2)...)
		held := slices.Concat(f.Claim("a", 1), f.Claim("a", 1))
		splitRecord(f, sub, f.Cursor(m, seg), 1000)
		raced := false
		consumer := consume.New(f.DepsOn(consumetest.RacedStore{Store: f.Bare, Before: func() {
			if !raced {
				raced = true
				f.Advance(time.Hour)
				consumetest.WantOffsets(t, "takeover", f.Claim("a", 2), 0, 1)
				splitAt(f, sub, seg, 1)
			}
		}}, f.Objects))
		errs, err := consumer.Release(t.Context(), "a", "sub", consumetest.Receipts(held[1:]), consume.ReleaseOptions{DeadLetter: deadLetter})
		if err != nil || queue.CodeOf(errs[0]) != queue.CodeClaimLost {
			t.Errorf("dead letter %v: got %v and %v, want the claim to be lost", deadLetter, errs, err)
		}
	}
}

// A repeated ack finds that the message's leaf is gone. That counts only once the standby has the deletion.
func TestRepeatedAckInADeletedLeafWaitsForTheStandby(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(2)...)
	held := slices.Concat(f.Claim("a", 1), f.Claim("a", 1))
	splitRecord(f, m.Subscriptions["sub"], f.Cursor(m, m.Open[0]), 1)
	store := fault.NewReplicated(f.Bare, memmeta.New(t))
	for _, wantWaits := range []int{0, 1} {
		errs, err := consume.New(f.DepsOn(store, f.Objects)).Ack(t.Context(), "a", "sub", consumetest.Receipts(held[:1]))
		f.WantNoErrors("ack", errs, err)
		if store.Waits() != wantWaits {
			t.Errorf("got %d waits for the standby, want %d", store.Waits(), wantWaits)
		}
	}
}

func TestAckOfATruncatedMessageInAChain(t *testing.T) {
	testAckWithoutAReadableKey(t, func(f *consumetest.Fixture, seg *record.Segment) { f.Truncate(seg, 2) })
}

func TestAckOfAMessageInAChainWhoseBatchIsGone(t *testing.T) {
	testAckWithoutAReadableKey(t, (*consumetest.Fixture).DeleteFirstObject)
}

// testAckWithoutAReadableKey checks that an ack still reaches the message's leaf, and unblocks its key.
func testAckWithoutAReadableKey(t *testing.T, loseKey func(*consumetest.Fixture, *record.Segment)) {
	t.Helper()
	f := consumetest.New(t, consumetest.Options{Change: func(d *consume.Deps) { d.MaxCursorBytes = 1 }})
	m, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, true, "a0 a1")
	f.AddKeys(seg, true, "b0 a2 c0")
	held := f.WantClaim("first", 1, "a0")
	f.Ack("a", f.WantClaim("second", 1, "b0"))
	f.Ack("a", f.WantClaim("third", 1, "c0"))
	f.Ack("a", held)
	held = f.WantClaim("from the leaf", 1, "a1")
	if f.CountLeaves(m, seg) == 0 {
		t.Fatal("the cursor was not split")
	}
	loseKey(f, seg)
	f.Restart() // forget the cached keys
	f.Ack("a", held)
	f.Ack("a", held) // a repeated ack succeeds too
	f.WantClaim("after the ack", 1, "a2")
	f.Must(f.CheckCursor(m, seg))
}
