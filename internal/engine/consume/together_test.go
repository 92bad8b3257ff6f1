package consume_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// far is a store whose updates take 5 ms: calls meet during one.
type far struct{ meta.Store }

func (f far) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	time.Sleep(5 * time.Millisecond)
	return f.Store.Apply(ctx, op)
}

func farAway(d *consume.Deps) { d.Meta = far{d.Meta} }

// answer is what one of several claims got.
type answer struct {
	ms    []msg
	acked []error
	err   error
}

// meet makes a claim of one message, and the others while its update is under way. It gives the answers of all.
func (e *env) meet(others ...consume.ClaimRequest) []answer {
	e.t.Helper()
	out := make([]answer, len(others)+1)
	var wg sync.WaitGroup
	for i, req := range append([]consume.ClaimRequest{{MaxMessages: 1}}, others...) {
		req.Topic, req.Subscription = "a", "sub"
		wg.Go(func() {
			got, err := e.svc.Claim(e.t.Context(), req)
			out[i] = answer{messages(e.t, got.Deliveries), got.Acked, err}
		})
		time.Sleep(time.Microsecond)
	}
	wg.Wait()
	return out
}

func ones(n int) []consume.ClaimRequest {
	out := make([]consume.ClaimRequest, n)
	for i := range out {
		out[i].MaxMessages = 1
	}
	return out
}

func inBubbleFar(t *testing.T, f func(t *testing.T, e *env)) {
	synctest.Test(t, func(t *testing.T) {
		e := newEnv(t, options{bubble: true, change: farAway})
		e.now.Store(time.Now().UnixMilli())
		f(t, e)
	})
}

// TestClaimsThatMeetCost: claims of single messages that meet are one update and one entry of the cursor.
func TestClaimsThatMeetCost(t *testing.T) {
	inBubbleFar(t, func(t *testing.T, e *env) {
		m := e.topic("a", 1, nil)
		e.add(m.Open[0], false, numbered(50)...)
		var got []answer
		s := e.spent(func() { got = e.meet(ones(20)...) })
		wantOps(t, "21 claims", s, "get 1, get cursor 1, get head 2, get payload 1, take 2")
		var all []msg
		for i, a := range got {
			if a.err != nil || len(a.ms) != 1 || a.ms[0].off != queue.Offset(i) {
				t.Errorf("claim %d got %v, %v", i, a.ms, a.err)
			}
			all = append(all, a.ms...)
		}
		if cur := e.cursor(m, m.Open[0]); len(cur.Claims) != 2 || cur.Entries() != 2 || cur.InFlight() != 21 {
			t.Errorf("cursor is %+v", cur)
		}
		for _, one := range all {
			e.ack("a", []msg{one})
		}
		if cur := e.cursor(m, m.Open[0]); cur.Committed != 21 || len(cur.Claims) != 0 {
			t.Errorf("cursor is %+v", cur)
		}
	})
}

// TestWaitingClaimsCost: 100 claims that wait read as much as one, and 100 messages that come together reach them by
// a few updates.
func TestWaitingClaimsCost(t *testing.T) {
	inBubbleFar(t, func(t *testing.T, e *env) {
		const n = 100
		m := e.topic("a", 1, nil)
		got := make(chan []msg, n)
		claim := func() {
			got <- e.claimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 1, Wait: queue.MaxWait})
		}
		for range n {
			go claim()
		}
		time.Sleep(time.Second)
		idle := e.spent(func() { time.Sleep(10 * time.Second) })
		if ops := idle.Ops("get head"); ops > 21 {
			t.Errorf("%d reads of a head in 10 s", ops)
		}
		e.now.Store(time.Now().UnixMilli())
		e.add(m.Open[0], false, numbered(n)...)
		began := time.Now()
		s := e.spent(func() {
			e.hub.Signal(m.ID())
			seen := make(map[queue.Offset]bool)
			for range n {
				for _, one := range <-got {
					seen[one.off] = true
				}
			}
			if len(seen) != n {
				t.Errorf("%d messages came", len(seen))
			}
		})
		if took, ops := time.Since(began), s.Ops("take"); took > 50*time.Millisecond || ops > 10 {
			t.Errorf("%d updates in %v", ops, took)
		}
	})
}

// TestWaitingClaimsGoOn: whoever looks for the others, and leaves, leaves the next one to look.
func TestWaitingClaimsGoOn(t *testing.T) {
	inBubble(t, func(t *testing.T, e *env) {
		m := e.topic("a", 1, nil)
		var wg sync.WaitGroup
		first, leave := context.WithCancel(t.Context())
		wait := func(ctx context.Context, wait, want time.Duration, messages int) {
			wg.Go(func() {
				began := time.Now()
				got, _ := e.svc.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, Wait: wait})
				if took := time.Since(began); took != want || len(got.Deliveries) != messages {
					t.Errorf("%v: %d messages after %v", wait, len(got.Deliveries), took)
				}
			})
			time.Sleep(time.Millisecond)
		}
		wait(first, queue.MaxWait, 2*time.Second, 0)
		wait(t.Context(), 3*time.Second, 3*time.Second, 0)
		wait(t.Context(), 15*time.Second, 5*time.Second-2*time.Millisecond, 1)
		time.Sleep(2*time.Second - 3*time.Millisecond)
		leave()
		time.Sleep(3 * time.Second)
		e.add(m.Open[0], false, numbered(1)...)
		e.hub.Signal(m.ID())
		wg.Wait()
	})
}

// TestLimitsOfClaimsThatMeet: each answer keeps the limits of its own call.
func TestLimitsOfClaimsThatMeet(t *testing.T) {
	inBubbleFar(t, func(t *testing.T, e *env) {
		m := e.topic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 13 })
		e.add(m.Open[0], false, numbered(40)...) // of two or three bytes each
		got := e.meet(
			consume.ClaimRequest{MaxMessages: 4}, consume.ClaimRequest{MaxBytes: 6}, consume.ClaimRequest{MaxMessages: 1, Visibility: time.Hour},
			consume.ClaimRequest{MaxMessages: 10}, consume.ClaimRequest{MaxMessages: 1},
		)
		for i, want := range []int{1, 4, 3, 1, 4} {
			if got[i].err != nil || len(got[i].ms) != want {
				t.Errorf("claim %d got %d messages, %v", i, len(got[i].ms), got[i].err)
			}
		}
		wantCode(t, got[5].err, queue.CodeTooManyInFlight)
		e.sound(m)
		time.Sleep(time.Minute) // all but one have expired
		if again := e.claim("a", 12); len(again) != 12 {
			t.Errorf("after the claims have expired: %d messages", len(again))
		}
		if cur := e.cursor(m, m.Open[0]); cur.Claims[got[3].ms[0].claim].Attempt != 1 {
			t.Error("the long claim has ended")
		}
	})
}

// TestKeysOfClaimsThatMeet: messages of one key are in one answer, or one after another.
func TestKeysOfClaimsThatMeet(t *testing.T) {
	inBubbleFar(t, func(t *testing.T, e *env) {
		_, seg := e.keyed(nil)
		e.addKeys(seg, false, "a1 a2 b1 b2 c1 a3 d1 c2 e1")
		got := e.meet(consume.ClaimRequest{MaxMessages: 1}, consume.ClaimRequest{MaxMessages: 3}, consume.ClaimRequest{MaxMessages: 10})
		for i, want := range []string{"[a1]", "[b1]", "[c1 d1 c2]", "[e1]"} {
			var bodies []string
			for _, one := range got[i].ms {
				bodies = append(bodies, one.body)
			}
			if fmt.Sprint(bodies) != want {
				t.Errorf("claim %d got %v, want %s", i, bodies, want)
			}
		}
		e.ack("a", got[0].ms)
		e.wantClaim("after the first of a key is done", 10, "a2 a3")
	})
}

// TestFaultsOfClaimsThatMeet: whatever fails, each message is with one caller or comes back.
func TestFaultsOfClaimsThatMeet(t *testing.T) {
	eachStep(t, func(t *testing.T, plan *fault.Plan) {
		e := newEnv(t, options{plan: plan, change: farAway})
		m := e.topic("a", 1, nil)
		e.add(m.Open[0], false, numbered(4)...)
		e.add(m.Open[0], true, rec{body: "m4"}, rec{body: "m5"}) // for one of them: two might read it, or only one
		acked := make(map[string]bool)
		for i, a := range e.meet(consume.ClaimRequest{MaxMessages: 1}, consume.ClaimRequest{MaxMessages: 2}, consume.ClaimRequest{MaxMessages: 1}) {
			if len(plan.Fired()) == 0 && (a.err != nil || len(a.ms) == 0) {
				t.Errorf("claim %d got %v, %v", i, a.ms, a.err)
			}
			if len(a.ms) == 0 {
				continue
			}
			errs, err := e.svc.Ack(t.Context(), "a", "sub", receipts(a.ms))
			for j, one := range a.ms {
				if acked[one.body] {
					t.Errorf("%s came twice", one.body)
				}
				acked[one.body] = err == nil && errs[j] == nil || e.cursor(m, m.Open[0]).IsDone(one.off)
				if !acked[one.body] {
					delete(acked, one.body)
				}
			}
		}
		e.accounted(6, acked)
	})
}

// TestCallersThatGoAway: claims end at random moments. What they would have got is with others at once.
func TestCallersThatGoAway(t *testing.T) {
	inBubbleFar(t, func(t *testing.T, e *env) {
		const n = 300
		m := e.topic("a", 2, nil)
		h := &holds{t: t, held: make(map[queue.MessageID]queue.ClaimID), acked: make(map[queue.MessageID]bool)}
		var wg sync.WaitGroup
		ctx, end := context.WithCancel(t.Context())
		for c := range 40 {
			rng := rand.New(rand.NewPCG(uint64(c), 11))
			wg.Go(func() {
				for ctx.Err() == nil {
					limit, stop := context.WithTimeout(ctx, time.Duration(rng.IntN(100_000))*time.Microsecond)
					call := context.WithoutCancel(limit) // without the deadline, which shortens a wait
					call, cancel := context.WithCancel(call)
					context.AfterFunc(limit, cancel)
					got, err := e.svc.Claim(call, consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1 + rng.IntN(3), Wait: time.Second})
					stop()
					if err != nil && queue.CodeOf(err) != queue.CodeCanceled {
						t.Errorf("claim: %v", err)
					}
					ms := messages(t, got.Deliveries)
					h.take(ms)
					if len(ms) > 0 {
						h.drop(ms, true)
						errs, err := e.svc.Ack(t.Context(), "a", "sub", receipts(ms))
						wantNone(t, "ack", errs, err)
					}
				}
			})
		}
		for i := range n / 3 {
			e.now.Store(time.Now().UnixMilli())
			e.add(m.Open[i%2], false, numbered(3)...)
			e.hub.Signal(m.ID())
			time.Sleep(time.Millisecond)
		}
		time.Sleep(2 * time.Second) // far less than a claim takes to expire
		end()
		wg.Wait()
		if len(h.acked) != n {
			t.Errorf("%d messages were acked", len(h.acked))
		}
		e.sound(m)
	})
}

// TestAcksThatMeetCost: acks of one claim that meet are one update, and each call gets the results of its own receipts.
func TestAcksThatMeetCost(t *testing.T) {
	inBubbleFar(t, func(t *testing.T, e *env) {
		const n = 30
		m := e.topic("a", 1, nil)
		e.add(m.Open[0], false, numbered(n)...)
		held := e.claim("a", n)
		e.release("a", held[7:8], consume.ReleaseOptions{HasDelay: true, Delay: time.Hour})
		errs := make([]error, n)
		s := e.spent(func() {
			var wg sync.WaitGroup
			for i := range held {
				wg.Go(func() {
					got, err := e.svc.Ack(t.Context(), "a", "sub", receipts(held[i:i+1]))
					if errs[i] = err; err == nil {
						errs[i] = got[0]
					}
				})
				time.Sleep(time.Microsecond)
			}
			wg.Wait()
		})
		wantOps(t, "acks", s, "settle 2")
		for i, err := range errs {
			if i == 7 {
				wantCode(t, err, queue.CodeClaimLost)
			} else if err != nil {
				t.Errorf("ack %d: %v", i, err)
			}
		}
		if cur := e.cursor(m, m.Open[0]); cur.InFlight() != 0 || len(cur.Retries) != 1 {
			t.Errorf("cursor is %+v", cur)
		}
	})
}
