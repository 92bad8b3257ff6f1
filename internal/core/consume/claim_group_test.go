package consume_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func withSlowWrites(d *consume.Deps) { d.Meta = consumetest.SlowWrites{Store: d.Meta} }

// claimResult is the result of one of several concurrent claims.
type claimResult struct {
	ms    []consumetest.Received
	acked []error
	err   error
}

// claimConcurrently starts a claim of one message, and the other claims while its update is in progress. It returns
// the results of all of them.
func claimConcurrently(f *consumetest.Fixture, others ...consume.ClaimRequest) []claimResult {
	f.T.Helper()
	out := make([]claimResult, len(others)+1)
	var wg sync.WaitGroup
	for i, req := range append([]consume.ClaimRequest{{MaxMessages: 1}}, others...) {
		req.Topic, req.Subscription = "a", "sub"
		wg.Go(func() {
			got, err := f.Service.Claim(f.T.Context(), req)
			out[i] = claimResult{ms: consumetest.Messages(f.T, got.Deliveries), acked: got.Acked, err: err}
		})
		time.Sleep(time.Microsecond)
	}
	wg.Wait()
	return out
}

func singleClaims(n int) []consume.ClaimRequest {
	out := make([]consume.ClaimRequest, n)
	for i := range out {
		out[i].MaxMessages = 1
	}
	return out
}

func inBubbleWithSlowWrites(t *testing.T, test func(t *testing.T, f *consumetest.Fixture)) {
	faketime.Test(t, func(t *testing.T) {
		f := consumetest.New(t, consumetest.Options{RealTime: true, Change: withSlowWrites})
		test(t, f)
	})
}

func TestCoalescedClaimsShareOneUpdateAndOneCursorEntry(t *testing.T) {
	inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(50)...)
		var got []claimResult
		s := f.Count(func() { got = claimConcurrently(f, singleClaims(20)...) })
		teststore.WantOps(t, "21 claims", s, "get 1, get cursor 1, get head 2, get payload 1, take 2")
		var all []consumetest.Received
		for i, a := range got {
			if a.err != nil || len(a.ms) != 1 || a.ms[0].Offset != queue.Offset(i) {
				t.Errorf("claim %d got %v, %v; want only offset %d", i, a.ms, a.err, i)
			}
			all = append(all, a.ms...)
		}
		if cur := f.Cursor(m, m.Open[0]); len(cur.Claims) != 2 || cur.Entries() != 2 || cur.InFlight() != 21 {
			t.Errorf("cursor = %+v, want len(Claims) = 2, Entries() = 2, InFlight() = 21", cur)
		}
		for _, msg := range all {
			f.Ack("a", []consumetest.Received{msg})
		}
		if cur := f.Cursor(m, m.Open[0]); cur.Committed != 21 || len(cur.Claims) != 0 {
			t.Errorf("cursor = %+v, want Committed = 21, len(Claims) = 0", cur)
		}
	})
}

// 100 waiting claims read as much as one, and 100 messages that arrive together reach them in a few updates: each
// claim that finds messages wakes two more. The claims take turns, so the counts are the same in every run.
func TestManyLongPollsCostAsMuchAsOne(t *testing.T) {
	inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
		const n = 100
		m := f.CreateTopic("a", 1, nil)
		got := make(chan []consumetest.Received, n)
		for i := range n {
			go func() {
				ctx := consumetest.InTurn(t.Context(), i)
				keylock.Yield(ctx)
				claimed, err := f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, Wait: queue.MaxWait})
				if err != nil {
					t.Error(err)
				}
				got <- consumetest.Messages(t, claimed.Deliveries)
			}()
		}
		time.Sleep(time.Second)
		idle := f.Count(func() { time.Sleep(10 * time.Second) })
		if ops := idle.Ops("get head"); ops > 21 {
			t.Errorf("got %d reads of the head in 10 s, want at most 21", ops)
		}
		f.Add(m.Open[0], false, consumetest.Numbered(n)...)
		began := time.Now()
		s := f.Count(func() {
			f.Hub.Signal(m.ID())
			seen := make(map[queue.Offset]bool)
			for range n {
				for _, msg := range <-got {
					seen[msg.Offset] = true
				}
			}
			if len(seen) != n {
				t.Errorf("got %d different messages, want %d", len(seen), n)
			}
		})
		if took, ops := time.Since(began), s.Ops("take"); took > 50*time.Millisecond || ops > 10 {
			t.Errorf("got %d updates in %v, want at most 10 in 50ms", ops, took)
		}
	})
}

func TestAnotherLongPollTakesOverWhenThePollerLeaves(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		var wg sync.WaitGroup
		first, cancelFirst := context.WithCancel(t.Context())
		wait := func(ctx context.Context, wait, want time.Duration, messages int) {
			wg.Go(func() {
				began := time.Now()
				got, _ := f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, Wait: wait})
				if took := time.Since(began); took != want || len(got.Deliveries) != messages {
					t.Errorf("wait of %v: got %d messages after %v, want %d after %v", wait, len(got.Deliveries), took, messages, want)
				}
			})
			time.Sleep(time.Millisecond)
		}
		wait(first, queue.MaxWait, 2*time.Second, 0)
		wait(t.Context(), 3*time.Second, 3*time.Second, 0)
		wait(t.Context(), 15*time.Second, 5*time.Second-2*time.Millisecond, 1)
		time.Sleep(2*time.Second - 3*time.Millisecond)
		cancelFirst()
		time.Sleep(3 * time.Second)
		f.Add(m.Open[0], false, consumetest.Numbered(1)...)
		f.Hub.Signal(m.ID())
		wg.Wait()
	})
}

func TestCoalescedClaimsKeepTheirOwnLimits(t *testing.T) {
	inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) { s.MaxInFlight = 13 })
		f.Add(m.Open[0], false, consumetest.Numbered(40)...) // of two or three bytes each
		got := claimConcurrently(f,
			consume.ClaimRequest{MaxMessages: 4}, consume.ClaimRequest{MaxBytes: 6}, consume.ClaimRequest{MaxMessages: 1, Visibility: time.Hour},
			consume.ClaimRequest{MaxMessages: 10}, consume.ClaimRequest{MaxMessages: 1},
		)
		for i, want := range []int{1, 4, 3, 1, 4} {
			if got[i].err != nil || len(got[i].ms) != want {
				t.Errorf("claim %d got %d messages, %v; want %d", i, len(got[i].ms), got[i].err, want)
			}
		}
		teststore.WantCode(t, got[5].err, queue.CodeTooManyInFlight)
		f.WantValidCursors(m)
		time.Sleep(time.Minute) // all but one have expired
		if again := f.Claim("a", 12); len(again) != 12 {
			t.Errorf("got %d messages after the claims had expired, want 12", len(again))
		}
		if cur := f.Cursor(m, m.Open[0]); cur.Claims[got[3].ms[0].Claim].Attempt != 1 {
			t.Error("the claim with the long visibility timeout has ended, want it still held")
		}
	})
}

func TestCoalescedClaimsDoNotShareAKey(t *testing.T) {
	inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
		_, seg := f.CreateOrdered(nil)
		f.AddKeys(seg, false, "a1 a2 b1 b2 c1 a3 d1 c2 e1")
		got := claimConcurrently(f, []consume.ClaimRequest{{MaxMessages: 1}, {MaxMessages: 3}, {MaxMessages: 10}}...)
		for i, want := range []string{"[a1]", "[b1]", "[c1 d1 c2]", "[e1]"} {
			var bodies []string
			for _, msg := range got[i].ms {
				bodies = append(bodies, msg.Body)
			}
			if fmt.Sprint(bodies) != want {
				t.Errorf("claim %d got %v, want %s", i, bodies, want)
			}
		}
		f.Ack("a", got[0].ms)
		f.WantClaim("after the first of a key is done", 10, "a2 a3")
	})
}

// Whichever store call fails, each message goes to one caller or comes back.
func TestFaultsDuringCoalescedClaims(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan, Change: withSlowWrites})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(4)...)
		// Only one claim reaches this object, so its reads are deterministic.
		f.Add(m.Open[0], true, consumetest.Message{Body: "m4"}, consumetest.Message{Body: "m5"})
		acked := make(map[string]bool)
		for i, a := range claimConcurrently(f, []consume.ClaimRequest{{MaxMessages: 1}, {MaxMessages: 2}, {MaxMessages: 1}}...) {
			if len(plan.Fired()) == 0 && (a.err != nil || len(a.ms) == 0) {
				t.Errorf("claim %d got %v, %v; want messages", i, a.ms, a.err)
			}
			if len(a.ms) == 0 {
				continue
			}
			errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(a.ms))
			for j, msg := range a.ms {
				if acked[msg.Body] {
					t.Errorf("%s was delivered twice", msg.Body)
				}
				acked[msg.Body] = err == nil && errs[j] == nil || f.Cursor(m, m.Open[0]).IsDone(msg.Offset)
				if !acked[msg.Body] {
					delete(acked, msg.Body)
				}
			}
		}
		wantAllAccountedFor(f, 6, acked)
	})
}

// Claims are canceled at random moments.
func TestMessagesOfCanceledClaimsGoToOthersAtOnce(t *testing.T) {
	inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
		const n = 300
		m := f.CreateTopic("a", 2, nil)
		h := &holdTracker{t: t, held: make(map[queue.MessageID]queue.ClaimID), acked: make(map[queue.MessageID]bool)}
		var wg sync.WaitGroup
		ctx, end := context.WithCancel(t.Context())
		for range 40 {
			rng := seed.Rand(t)
			wg.Go(func() {
				for ctx.Err() == nil {
					limit, stop := context.WithTimeout(ctx, time.Duration(rng.IntN(100_000))*time.Microsecond)
					call := context.WithoutCancel(limit) // without the deadline, which shortens a wait
					call, cancel := context.WithCancel(call)
					context.AfterFunc(limit, cancel)
					got, err := f.Service.Claim(call, consume.ClaimRequest{
						Topic: "a", Subscription: "sub", MaxMessages: 1 + rng.IntN(3), Wait: time.Second,
					})
					stop()
					if err != nil && queue.CodeOf(err) != queue.CodeCanceled {
						t.Errorf("claim: %v", err)
					}
					ms := consumetest.Messages(t, got.Deliveries)
					h.take(ms)
					if len(ms) > 0 {
						h.drop(ms, true)
						errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(ms))
						reportErrors(t, "ack", errs, err)
					}
				}
			})
		}
		for i := range n / 3 {
			f.Add(m.Open[i%2], false, consumetest.Numbered(3)...)
			f.Hub.Signal(m.ID())
			time.Sleep(time.Millisecond)
		}
		time.Sleep(2 * time.Second) // far less than a claim takes to expire
		end()
		wg.Wait()
		if len(h.acked) != n {
			t.Errorf("acknowledged %d messages, want %d", len(h.acked), n)
		}
		f.WantValidCursors(m)
	})
}

// Each request still gets the results of its own receipts.
func TestCoalescedAcksShareOneUpdate(t *testing.T) {
	inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
		const n = 30
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(n)...)
		held := f.Claim("a", n)
		f.Release("a", held[7:8], consume.ReleaseOptions{HasDelay: true, Delay: time.Hour})
		errs := make([]error, n)
		s := f.Count(func() {
			var wg sync.WaitGroup
			for i := range held {
				wg.Go(func() {
					got, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(held[i:i+1]))
					errs[i] = err
					if err == nil {
						errs[i] = got[0]
					}
				})
				time.Sleep(time.Microsecond)
			}
			wg.Wait()
		})
		teststore.WantOps(t, "acks", s, "settle 2")
		for i, err := range errs {
			if i == 7 {
				teststore.WantCode(t, err, queue.CodeClaimLost)
			} else if err != nil {
				t.Errorf("ack %d: %v", i, err)
			}
		}
		if cur := f.Cursor(m, m.Open[0]); cur.InFlight() != 0 || len(cur.Retries) != 1 {
			t.Errorf("cursor = %+v, want InFlight() = 0, len(Retries) = 1", cur)
		}
	})
}

// Retries in leaves and new messages share the responses, also if bytes are the limit that fills them.
func TestRetriesInLeavesLeaveBytesForNewMessages(t *testing.T) {
	const size, retries, fresh = 200, 300, 5
	bodies := func(letter string, n int) []consumetest.Message {
		return slices.Repeat(consumetest.Bodies(strings.Repeat(letter, size)), n)
	}
	for name, tc := range map[string]struct {
		maxMessages        []int // of the requests in the group
		piggyback, limited bool
	}{
		"separate acks":                  {maxMessages: []int{100}},
		"piggybacked acks":               {maxMessages: []int{100}, piggyback: true},
		"coalesced":                      {maxMessages: []int{100, 100}},
		"coalesced with acks":            {maxMessages: []int{100, 100}, piggyback: true},
		"coalesced with a small request": {maxMessages: []int{100, 1}},
		"coalesced under a rate limit":   {maxMessages: []int{100, 100}, limited: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubbleWithSlowWrites(t, func(t *testing.T, f *consumetest.Fixture) {
				m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
					if tc.limited {
						s.RateLimit = record.RateLimit{Deliveries: 10_000, Period: time.Second, Burst: 10_000}
					}
				})
				f.Add(m.Open[0], false, bodies("r", retries)...)
				var held []consumetest.Received
				for range retries { // so many claims move the oldest ones to leaves
					held = append(held, f.Claim("a", 1)...)
				}
				f.Release("a", held[1:], consume.ReleaseOptions{HasDelay: true})
				f.Add(m.Open[0], false, bodies("n", fresh)...)
				if f.CountLeaves(m, m.Open[0]) == 0 {
					t.Fatal("the cursor has no leaves")
				}

				var reqs []consume.ClaimRequest
				for _, n := range tc.maxMessages {
					reqs = append(reqs, consume.ClaimRequest{MaxMessages: n, MaxBytes: 24 * size})
				}
				if tc.piggyback {
					reqs[0].Ack = consumetest.Receipts(held[:1])
				} else {
					f.Ack("a", held[:1])
				}
				got := make(map[byte]int)
				for _, result := range claimConcurrently(f, reqs...) {
					f.WantNoErrors("claim", result.acked, result.err)
					for _, msg := range result.ms {
						got[msg.Body[0]]++
					}
				}
				if got['n'] != fresh || got['r'] < 12 {
					t.Errorf("got %d new messages and %d retries, want %d and at least half a response", got['n'], got['r'], fresh)
				}
			})
		})
	}
}
