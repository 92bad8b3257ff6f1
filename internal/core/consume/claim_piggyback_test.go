package consume_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// ackAndClaim makes a claim with piggybacked acks of ms. It returns the new messages and the results of the acks.
func ackAndClaim(f *consumetest.Fixture, ms []consumetest.Received, req consume.ClaimRequest) ([]consumetest.Received, []error) {
	f.T.Helper()
	req.Topic, req.Subscription, req.Ack = "a", "sub", consumetest.Receipts(ms)
	got, err := f.Service.Claim(f.T.Context(), req)
	if err != nil {
		f.T.Fatal(err)
	}
	return consumetest.Messages(f.T, got.Deliveries), got.Acked
}

func TestPiggybackedAckCostsNothingExtra(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 1 })
	f.Add(m.Open[0], false, consumetest.Numbered(3)...)
	got := f.Claim("a", 1)
	for i := range 2 {
		var acked []error
		s := f.Count(func() { got, acked = ackAndClaim(f, got, consume.ClaimRequest{MaxMessages: 1}) })
		teststore.WantOps(t, "ack and claim", s, "get cursor 1, get head 1, take 1")
		consumetest.WantOffsets(t, "the next", got, queue.Offset(i+1))
		f.WantNoErrors("ack", acked, nil)
		if cur := f.Cursor(m, m.Open[0]); cur.Committed != queue.Offset(i+1) || cur.Entries() != 1 {
			t.Errorf("cursor = %+v, want Committed = %d, Entries() = 1", cur, queue.Offset(i+1))
		}
	}
	var acked []error
	s := f.Count(func() { got, acked = ackAndClaim(f, got, consume.ClaimRequest{}) })
	teststore.WantOps(t, "ack, and a claim that finds nothing", s, "get cursor 1, get head 1, take 1")
	f.WantNoErrors("ack", acked, nil)
	if cur := f.Cursor(m, m.Open[0]); len(got) != 0 || cur.Committed != 3 {
		t.Errorf("cursor = %+v, want new messages = 0, Committed = 3", cur)
	}
}

func TestCoalescedClaimsWithAcksShareOneUpdate(t *testing.T) {
	inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
		const workers = 20
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(3*workers)...)
		reqs := singleClaims(workers - 1)
		for round := range 3 {
			s := f.Count(func() {
				for i, a := range claimConcurrently(f, reqs...) {
					if a.err != nil || len(a.ms) != 1 {
						t.Fatalf("worker %d got %v, %v; want one message", i, a.ms, a.err)
					}
					f.WantNoErrors("ack", a.acked, nil)
					if i > 0 {
						reqs[i-1].Ack = consumetest.Receipts(a.ms)
					}
				}
			})
			if take, acks := s.Ops("take"), s.Ops("settle"); take != 2 || acks != 0 {
				t.Errorf("round %d: got %d claim updates and %d ack updates, want 2 and 0", round, take, acks)
			}
		}
		if cur := f.Cursor(m, m.Open[0]); cur.InFlight() != 3+workers-1 {
			t.Errorf("cursor = %+v, want InFlight() = %d", cur, 3+workers-1)
		}
	})
}

// Receipts that the claim's update does not cover are acknowledged too.
func TestPiggybackedAcksReportAResultPerReceipt(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 2, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(3)...)
	f.Add(m.Open[1], false, consumetest.Numbered(2)...)
	var held []consumetest.Received
	for len(held) < 5 {
		held = append(held, f.Claim("a", 1)...)
	}
	f.Ack("a", held[:1])
	f.Release("a", held[1:2], consume.ReleaseOptions{HasDelay: true, Delay: time.Hour})
	got, acked := ackAndClaim(f, held, consume.ClaimRequest{})
	for i, err := range acked {
		if i == 1 {
			teststore.WantCode(t, err, queue.CodeClaimLost)
		} else if err != nil {
			t.Errorf("receipt %d: %v", i, err)
		}
	}
	if len(got) != 0 || len(acked) != 5 {
		t.Errorf("got messages %v and %d ack results, want none and 5", got, len(acked))
	}
	if n := f.Cursor(m, m.Open[0]).InFlight() + f.Cursor(m, m.Open[1]).InFlight(); n != 0 {
		t.Errorf("%d messages are in flight, want 0", n)
	}
	_, err := f.Service.Claim(t.Context(), consume.ClaimRequest{
		Topic: "a", Subscription: "sub", Ack: make([]queue.Receipt, queue.MaxClaimReceipts+1),
	})
	teststore.WantCode(t, err, queue.CodeInvalidArgument)
}

func TestPiggybackedAckUnblocksItsKeyAtOnce(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	_, seg := f.CreateOrdered(nil)
	f.AddKeys(seg, false, "a1 a2 a3")
	got := f.WantClaim("the first", 1, "a1")
	f.WantClaim("while it is in flight", 1, "")
	got, acked := ackAndClaim(f, got, consume.ClaimRequest{MaxMessages: 1})
	f.WantNoErrors("ack", acked, nil)
	if len(got) != 1 || got[0].Body != "a2" {
		t.Errorf("got %v, want a2", got)
	}
}

func TestPiggybackedAcksTakeEffectBeforeTheWait(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(1)...)
		got := f.Claim("a", 1)
		time.AfterFunc(time.Second, func() {
			if cur := f.Cursor(m, m.Open[0]); cur.Committed != 1 {
				t.Errorf("cursor = %+v, want Committed = 1", cur)
			}
		})
		began := time.Now()
		s := f.Count(func() {
			_, acked := ackAndClaim(f, got, consume.ClaimRequest{Wait: 5 * time.Second})
			f.WantNoErrors("ack", acked, nil)
		})
		if took := time.Since(began); took != 5*time.Second || s.Ops("take")+s.Ops("settle") != 1 {
			t.Errorf("took %v, want 5s and one update; store calls:\n%v", took, s)
		}
	})
}

func TestFaultsDuringPiggybackedAck(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan, Change: withSlowWrites})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(6)...)
		acked := make(map[string]bool)
		var held []consumetest.Received
		for range 4 {
			got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 2, Ack: consumetest.Receipts(held)})
			if err != nil && len(plan.Fired()) == 0 {
				t.Fatal(err)
			}
			for i, msg := range held {
				// If the result is missing or inconclusive, ask the store.
				if i < len(got.Acked) && got.Acked[i] == nil || f.Cursor(m, m.Open[0]).IsDone(msg.Offset) {
					acked[msg.Body] = true
				}
			}
			held = consumetest.Messages(t, got.Deliveries)
			for _, msg := range held {
				if acked[msg.Body] {
					t.Errorf("%s was redelivered after its ack", msg.Body)
				}
			}
		}
		if len(plan.Fired()) == 0 && len(acked) != 6 {
			t.Errorf("acknowledged %v, want all 6 messages", acked)
		}
		wantAllAccountedFor(f, 6, acked)
	})
}

func TestClaimWithAcksTakesRetriesFromLeavesDespiteABacklog(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(1000)...)
	var held []consumetest.Received
	for range 300 { // so many claims move the oldest ones to a leaf
		f.Advance(time.Millisecond)
		held = append(held, f.Claim("a", 1)...)
	}
	f.Release("a", held[:1], consume.ReleaseOptions{})
	got, _ := ackAndClaim(f, held[299:], consume.ClaimRequest{MaxMessages: 4})
	consumetest.WantOffsets(t, "the retry and new messages", got, 0, 300, 301, 302)
}
