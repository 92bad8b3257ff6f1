package consume_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// next acknowledges ms by the claim of the next message.
func (e *env) next(ms []msg, req consume.ClaimRequest) ([]msg, []error) {
	e.t.Helper()
	req.Topic, req.Subscription, req.Ack = "a", "sub", receipts(ms)
	got, err := e.svc.Claim(e.t.Context(), req)
	if err != nil {
		e.t.Fatal(err)
	}
	return messages(e.t, got.Deliveries), got.Acked
}

// TestAckInClaimCost: a claim that acknowledges costs what one costs that does not.
func TestAckInClaimCost(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 1 })
	e.add(m.Open[0], false, numbered(3)...)
	got := e.claim("a", 1)
	for i := range 2 {
		var acked []error
		s := e.spent(func() { got, acked = e.next(got, consume.ClaimRequest{MaxMessages: 1}) })
		wantOps(t, "ack and claim", s, "get cursor 1, get head 1, take 1")
		wantOffsets(t, "the next", got, queue.Offset(i+1))
		e.noErrors("ack", acked, nil)
		if cur := e.cursor(m, m.Open[0]); cur.Committed != queue.Offset(i+1) || cur.Entries() != 1 {
			t.Errorf("cursor is %+v", cur)
		}
	}
	var acked []error
	s := e.spent(func() { got, acked = e.next(got, consume.ClaimRequest{}) })
	wantOps(t, "ack, and a claim that finds nothing", s, "get cursor 1, get head 1, take 1")
	e.noErrors("ack", acked, nil)
	if cur := e.cursor(m, m.Open[0]); len(got) != 0 || cur.Committed != 3 {
		t.Errorf("cursor is %+v", cur)
	}
}

// TestAcksInClaimsThatMeet: workers that take one message at a time need one update for all of them.
func TestAcksInClaimsThatMeet(t *testing.T) {
	inBubbleFar(t, func(t *testing.T, e *env) {
		const workers = 20
		m := e.topic("a", 1, nil)
		e.add(m.Open[0], false, numbered(3*workers)...)
		reqs := ones(workers - 1)
		for round := range 3 {
			s := e.spent(func() {
				for i, a := range e.meet(reqs...) {
					if a.err != nil || len(a.ms) != 1 {
						t.Fatalf("worker %d got %v, %v", i, a.ms, a.err)
					}
					e.noErrors("ack", a.acked, nil)
					if i > 0 {
						reqs[i-1].Ack = receipts(a.ms)
					}
				}
			})
			if take, acks := s.Ops("take"), s.Ops("settle"); take != 2 || acks != 0 {
				t.Errorf("round %d: %d claims and %d acks", round, take, acks)
			}
		}
		if cur := e.cursor(m, m.Open[0]); cur.InFlight() != 3+workers-1 {
			t.Errorf("cursor is %+v", cur)
		}
	})
}

// TestAckInClaimResults: each receipt has its own result, and what the claim's update does not have is acknowledged too.
func TestAckInClaimResults(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 2, nil)
	e.add(m.Open[0], false, numbered(3)...)
	e.add(m.Open[1], false, numbered(2)...)
	var held []msg
	for len(held) < 5 {
		held = append(held, e.claim("a", 1)...)
	}
	e.ack("a", held[:1])
	e.release("a", held[1:2], consume.ReleaseOptions{HasDelay: true, Delay: time.Hour})
	got, acked := e.next(held, consume.ClaimRequest{})
	for i, err := range acked {
		if i == 1 {
			wantCode(t, err, queue.CodeClaimLost)
		} else if err != nil {
			t.Errorf("receipt %d: %v", i, err)
		}
	}
	if len(got) != 0 || len(acked) != 5 {
		t.Errorf("got %v, %d results", got, len(acked))
	}
	if n := e.cursor(m, m.Open[0]).InFlight() + e.cursor(m, m.Open[1]).InFlight(); n != 0 {
		t.Errorf("%d messages are in flight", n)
	}
	_, err := e.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", Ack: make([]queue.Receipt, queue.MaxClaimReceipts+1)})
	wantCode(t, err, queue.CodeInvalidArgument)
}

// TestAckInClaimFreesKey: the message that waited for the one that is acknowledged comes at once.
func TestAckInClaimFreesKey(t *testing.T) {
	e := newEnv(t, options{})
	_, seg := e.keyed(nil)
	e.addKeys(seg, false, "a1 a2 a3")
	got := e.wantClaim("the first", 1, "a1")
	e.wantClaim("while it is in flight", 1, "")
	got, acked := e.next(got, consume.ClaimRequest{MaxMessages: 1})
	e.noErrors("ack", acked, nil)
	if len(got) != 1 || got[0].body != "a2" {
		t.Errorf("got %v", got)
	}
}

// TestAckInClaimWaits: the acks count at once, however long the claim waits.
func TestAckInClaimWaits(t *testing.T) {
	inBubble(t, func(t *testing.T, e *env) {
		m := e.topic("a", 1, nil)
		e.add(m.Open[0], false, numbered(1)...)
		got := e.claim("a", 1)
		time.AfterFunc(time.Second, func() {
			if cur := e.cursor(m, m.Open[0]); cur.Committed != 1 {
				t.Errorf("cursor is %+v", cur)
			}
		})
		began := time.Now()
		s := e.spent(func() {
			_, acked := e.next(got, consume.ClaimRequest{Wait: 5 * time.Second})
			e.noErrors("ack", acked, nil)
		})
		if took := time.Since(began); took != 5*time.Second || s.Ops("take")+s.Ops("settle") != 1 {
			t.Errorf("after %v:\n%v", took, s)
		}
	})
}

func TestFaultsOfAckInClaim(t *testing.T) {
	eachStep(t, func(t *testing.T, plan *fault.Plan) {
		e := newEnv(t, options{plan: plan, change: farAway})
		m := e.topic("a", 1, nil)
		e.add(m.Open[0], false, numbered(6)...)
		acked := make(map[string]bool)
		var held []msg
		for range 4 {
			got, err := e.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 2, Ack: receipts(held)})
			if err != nil && len(plan.Fired()) == 0 {
				t.Fatal(err)
			}
			for i, one := range held {
				// If there is no answer, or one that leaves it open, the store knows.
				if i < len(got.Acked) && got.Acked[i] == nil || e.cursor(m, m.Open[0]).IsDone(one.off) {
					acked[one.body] = true
				}
			}
			held = messages(t, got.Deliveries)
			for _, one := range held {
				if acked[one.body] {
					t.Errorf("%s was acknowledged and came back", one.body)
				}
			}
		}
		if len(plan.Fired()) == 0 && len(acked) != 6 {
			t.Errorf("acknowledged %v", fmt.Sprint(acked))
		}
		e.accounted(6, acked)
	})
}
