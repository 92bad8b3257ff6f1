package consume_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// drainTopic claims and acknowledges everything that is left in "a", as a new process without faults. It returns the bodies
// that it received, and those in the dead-letter topic. Time passes only while no message is due, so that a late one is noticed.
func drainTopic(f *consumetest.Fixture) (delivered, dead []string) {
	f.T.Helper()
	f.UseBareProcess()
	m := f.Registry.Maps["a"]
	for range 60 {
		got := f.Claim("a", 100)
		for _, m := range got {
			delivered = append(delivered, m.Body)
		}
		if len(got) > 0 {
			f.Ack("a", got)
			continue
		}
		due, now := nextDue(f, m), f.Service.Clock.Millis()
		if due == 0 {
			break
		}
		if due <= now {
			f.T.Fatalf("a claim found nothing, although a message has been due for %s", now.Sub(due))
		}
		f.Advance(due.Sub(now))
	}
	for _, seg := range m.Open {
		h, err := f.Log.Head(context.Background(), seg.ID)
		if err != nil {
			f.T.Fatal(err)
		}
		cur := f.Cursor(m, seg)
		if cur == nil || cur.Committed != h.Next || len(cur.Claims)+len(cur.Retries) != 0 {
			f.T.Errorf("cursor = %+v, want everything done up to the segment's end, %d", cur, h.Next)
		}
		f.WantValidCursors(m)
	}
	if f.Registry.Maps["dead"] == nil {
		return delivered, nil
	}
	got, err := f.LogRead().Peek(context.Background(), logread.PeekRequest{Topic: "dead", Limit: 1000})
	if err != nil {
		f.T.Fatal(err)
	}
	for _, m := range consumetest.Messages(f.T, got.Deliveries) {
		dead = append(dead, m.Body)
	}
	return delivered, dead
}

// nextDue returns when the next message in the cursors of a topic can be claimed again, or 0 if all are done. A message that was
// skipped for its key waits for the others.
func nextDue(f *consumetest.Fixture, m *catalog.Map) (at queue.Millis) {
	sub := m.Subscriptions["sub"]
	var skipped queue.Millis
	for _, seg := range m.Open {
		first := f.Cursor(m, seg)
		if first == nil {
			continue
		}
		for leaf, err := range f.Service.Cursors.AllLeaves(f.T.Context(), first) {
			f.Must(err)
			at = queue.Earlier(at, leaf.Due(sub))
		}
		delivered := *first
		if sub.OrderedByKey() {
			delivered.Retries = slices.DeleteFunc(slices.Clone(first.Retries), cursors.IsDeferred)
		}
		at, skipped = queue.Earlier(at, delivered.Due(sub)), queue.Earlier(skipped, first.Due(sub))
	}
	return cmp.Or(at, skipped)
}

// wantAllAccountedFor checks that each of n messages left the subscription exactly once: it is in acked, is delivered
// to the next process, or is in the dead-letter topic. A call that failed may have had either outcome.
func wantAllAccountedFor(f *consumetest.Fixture, n int, acked map[string]bool) {
	f.T.Helper()
	delivered, dead := drainTopic(f)
	seen := make(map[string]int)
	for body := range acked {
		seen[body]++
	}
	for _, body := range delivered {
		seen[body]++
	}
	for _, body := range dead {
		seen[body]++
	}
	for i := range n {
		if body := fmt.Sprintf("m%d", i); seen[body] != 1 {
			f.T.Errorf("%s left the subscription %d times, want once (acked %v, delivered %v, dead %v)",
				body, seen[body], acked[body], slices.Contains(delivered, body), slices.Contains(dead, body))
		}
	}
}

// recoverByClaim lets the claims in "a" expire, and claims in a new process, which moves exhausted messages to the
// dead-letter topic.
func recoverByClaim(f *consumetest.Fixture, plan *fault.Plan) {
	f.Must(plan.Recover(func(plan *fault.Plan) error {
		f.Advance(5 * time.Minute)
		_, err := consume.New(f.DepsOn(f.Faulty(plan))).Claim(f.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		return err
	}))
	f.WantValidCursors(f.Registry.Maps["a"])
}

func TestFaultsDuringClaim(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Message{Body: "m0"}, consumetest.Message{Body: "m1"})
		f.Add(m.Open[0], false, consumetest.Message{Body: "gone", TTL: time.Millisecond})
		f.Add(m.Open[0], true, consumetest.Message{Body: "m2"})
		f.Advance(time.Second)
		got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		ms := consumetest.Messages(t, got.Deliveries)
		if err == nil && len(plan.Fired()) == 0 && len(ms) != 3 {
			t.Errorf("claimed %v, want 3 messages", ms)
		}
		if err != nil && len(ms) != 0 {
			t.Errorf("got both messages and the error %v", err)
		}
		// No other consumer gets the delivered messages before their claim expires.
		f.UseBareProcess()
		for _, other := range f.Claim("a", 10) {
			if slices.ContainsFunc(ms, func(m consumetest.Received) bool { return m.Offset == other.Offset }) {
				t.Errorf("message %d is in two live claims", other.Offset)
			}
		}
		f.WantValidCursors(m)
		wantAllAccountedFor(f, 3, nil)
	})
}

func TestFaultsDuringRedelivery(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(8)...)
		first := f.Service
		f.UseBareProcess()
		got := f.Claim("a", 6)
		f.Release("a", got[:2], consume.ReleaseOptions{})
		f.Advance(time.Minute)
		f.Service = first
		again, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		if err != nil && len(again.Deliveries) > 0 {
			t.Error("got both messages and an error")
		}
		ms := consumetest.Messages(t, again.Deliveries)
		f.UseBareProcess()
		for _, other := range append(f.Claim("a", 10), f.Claim("a", 10)...) {
			if slices.ContainsFunc(ms, func(m consumetest.Received) bool { return m.Offset == other.Offset }) {
				t.Errorf("message %d is in two live claims", other.Offset)
			}
		}
		f.WantValidCursors(m)
		wantAllAccountedFor(f, 8, nil)
	})
}

func TestFaultsDuringAck(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(6)...)
		first := f.Service
		f.UseBareProcess()
		got := append(f.Claim("a", 3), f.Claim("a", 3)...)
		f.Service = first
		list := []consumetest.Received{got[0], got[1], got[4]}
		errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(list))
		if err != nil {
			t.Fatal(err)
		}
		acked := make(map[string]bool)
		for i := range list {
			// After an inconclusive error, ask the store.
			if errs[i] == nil || f.Cursor(m, m.Open[0]).IsDone(list[i].Offset) {
				acked[list[i].Body] = true
			}
			if queue.CodeOf(errs[i]) == queue.CodeClaimLost {
				t.Errorf("receipt %d: %v", i, errs[i])
			}
		}
		if !plan.Crashed() && len(acked) != 3 {
			t.Errorf("got %v, want all acks to succeed despite one store failure", errs)
		}
		f.WantValidCursors(m)
		wantAllAccountedFor(f, 6, acked)
	})
}

func TestFaultsDuringRelease(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(4)...)
		first := f.Service
		f.UseBareProcess()
		got := f.Claim("a", 4)
		f.Service = first
		errs, err := f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(got[1:3]), consume.ReleaseOptions{Reason: "x"})
		if err != nil {
			t.Fatal(err)
		}
		if !plan.Crashed() && (errs[0] != nil || errs[1] != nil) {
			t.Errorf("got %v, want the release to succeed despite one store failure", errs)
		}
		if errs[0] == nil {
			f.UseBareProcess()
			consumetest.WantOffsets(t, "released", f.Claim("a", 10), 1, 2)
		}
		f.WantValidCursors(m)
		wantAllAccountedFor(f, 4, nil)
	})
}

func TestFaultsDuringExtend(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m := f.CreateTopic("a", 1, nil)
		f.Add(m.Open[0], false, consumetest.Numbered(4)...)
		first := f.Service
		f.UseBareProcess()
		got := f.Claim("a", 4)
		f.Service = first
		errs, err := f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(got), time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		if errs[0] == nil {
			f.UseBareProcess()
			f.Advance(59 * time.Minute)
			consumetest.WantOffsets(t, "while extended", f.Claim("a", 10))
		} else if !plan.Crashed() {
			t.Error(errs[0])
		}
		f.WantValidCursors(m)
		wantAllAccountedFor(f, 4, nil)
	})
}

func TestFaultsDuringDeadLetterAtRelease(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m, dead := f.CreateWithDeadLetters(3, 2)
		// The tail is nearly full, so that a roll is among the steps.
		for range queue.RollRefs - 1 {
			f.Add(dead.Open[0], false, consumetest.Message{Body: "old", TTL: time.Millisecond})
		}
		f.Add(m.Open[0], false, consumetest.Numbered(5)...)
		first := f.Service
		f.UseBareProcess()
		got := f.Claim("a", 5)
		f.Service = first
		errs, err := f.Service.Release(t.Context(), "a", "sub", consumetest.Receipts(got[1:4]), consume.ReleaseOptions{DeadLetter: true})
		if err != nil {
			t.Fatal(err)
		}
		for _, err := range errs {
			if err != nil && !queue.Retryable(err) {
				t.Errorf("got %v, want a retryable error", err)
			}
		}
		f.Advance(time.Second)
		f.WantValidCursors(m)
		recoverByClaim(f, plan)
		wantAllAccountedFor(f, 5, nil)
	})
}

func TestFaultsDuringDeadLetterAtClaim(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m, _ := f.CreateWithDeadLetters(2, 2)
		f.Add(m.Open[0], false, consumetest.Numbered(6)...)
		first := f.Service
		f.UseBareProcess()
		got := f.Claim("a", 4)
		f.Ack("a", got[3:])
		f.Advance(time.Minute)
		for range 3 {
			f.Claim("a", 1)
		}
		f.Advance(time.Minute)
		f.Service = first
		claimed, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		if err != nil && len(claimed.Deliveries) > 0 {
			t.Error("got both messages and an error")
		}
		f.WantValidCursors(m)
		recoverByClaim(f, plan)
		wantAllAccountedFor(f, 6, map[string]bool{got[3].Body: true})
	})
}

// An update whose response was lost reaches the store after the claim has planned again.
func TestLateClaimUpdateHasNoEffect(t *testing.T) {
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "take", Nth: 1, Fault: fault.Late})
	f := consumetest.New(t, consumetest.Options{Plan: plan})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(4)...)
	got := f.Claim("a", 4)
	plan.Release()
	consumetest.WantOffsets(t, "claimed", got, 0, 1, 2, 3)
	if cur := f.Cursor(m, m.Open[0]); len(cur.Claims) != 1 {
		t.Errorf("cursor = %+v, want one claim; the late update must not take effect", cur)
	}
	f.Ack("a", got)
	f.WantValidCursors(m)
}

func TestLateDeadLetterTransactionHasNoEffect(t *testing.T) {
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.Late})
	f := consumetest.New(t, consumetest.Options{Plan: plan})
	m, dead := f.CreateWithDeadLetters(1, 1)
	f.Add(m.Open[0], false, consumetest.Numbered(2)...)
	f.Release("a", f.Claim("a", 2), consume.ReleaseOptions{})
	plan.Release()
	h, err := f.Log.Head(t.Context(), dead.Open[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	if h.Next != 2 {
		t.Errorf("%d dead letters, want 2", h.Next)
	}
}

// The store's client sends the update twice.
func TestResentClaimUpdateClaimsOnce(t *testing.T) {
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "take", Nth: 1, Fault: fault.Repeat})
	f := consumetest.New(t, consumetest.Options{Plan: plan})
	m := f.CreateTopic("a", 1, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(4)...)
	got := f.Claim("a", 2)
	consumetest.WantOffsets(t, "claimed", got, 0, 1)
	consumetest.WantOffsets(t, "the others", f.Claim("a", 4), 2, 3)
}

// lossyAckStore interferes with ack updates while enabled. It applies the first one and loses the response. It
// throttles later ones, unless recovers is set. With sendTwice it instead applies each update twice and returns the
// second result.
type lossyAckStore struct {
	meta.Store
	enabled, recovers, sendTwice atomic.Bool
	n                            atomic.Int64
}

func (s *lossyAckStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, settles := op.(record.AckUpdate); !settles || !s.enabled.Load() {
		return s.Store.Apply(ctx, op)
	}
	if s.sendTwice.Load() {
		_, _ = s.Store.Apply(ctx, op)
		return s.Store.Apply(ctx, op)
	}
	if s.n.Add(1) == 1 {
		_, _ = s.Store.Apply(ctx, op)
		return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
	}
	if s.recovers.Load() {
		return s.Store.Apply(ctx, op)
	}
	return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindThrottled}
}

// If one attempt may have taken effect and the last was throttled, the error must not say that nothing was done.
func TestSettleReportsUnknownOutcomeAfterALostResponse(t *testing.T) {
	for name, settle := range map[string]func(*consumetest.Fixture, []queue.Receipt) ([]error, error){
		"ack": func(f *consumetest.Fixture, r []queue.Receipt) ([]error, error) {
			return f.Service.Ack(f.T.Context(), "a", "sub", r)
		},
		"release": func(f *consumetest.Fixture, r []queue.Receipt) ([]error, error) {
			return f.Service.Release(f.T.Context(), "a", "sub", r, consume.ReleaseOptions{})
		},
		"extend": func(f *consumetest.Fixture, r []queue.Receipt) ([]error, error) {
			return f.Service.Extend(f.T.Context(), "a", "sub", r, queue.MinVisibilityTimeout)
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				store := &lossyAckStore{}
				f := consumetest.New(t, consumetest.Options{RealTime: true, Change: func(d *consume.Deps) {
					store.Store = d.Meta
					d.Meta = store
				}})
				m := f.CreateTopic("a", 1, nil)
				f.Add(m.Open[0], false, consumetest.Numbered(1)...)
				got := f.Claim("a", 1)
				store.enabled.Store(true)
				errs, err := settle(f, consumetest.Receipts(got))
				if err != nil || !queue.Is(errs[0], queue.KindOutcomeUnknown) || store.n.Load() < 2 {
					t.Errorf("got %v, %v after %d attempts; want an unknown outcome after at least 2", errs, err, store.n.Load())
				}
				store.enabled.Store(false)
				if errs, err = f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(got)); name == "ack" && (err != nil || errs[0] != nil) {
					t.Errorf("repeated ack: got %v, %v; want success", errs, err)
				}
			})
		})
	}
}

// The second attempt of an ack does not find the claim, which the first one ended, and the topic cannot be reloaded to
// check for a new subscription ID. The error must not say that the ack did nothing.
func TestAckReportsUnknownOutcomeIfTheTopicCannotBeReloaded(t *testing.T) {
	for name, first := range map[string]func(*lossyAckStore){
		"response lost": func(s *lossyAckStore) { s.recovers.Store(true) },
		"sent twice":    func(s *lossyAckStore) { s.sendTwice.Store(true) },
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				store := &lossyAckStore{}
				f := consumetest.New(t, consumetest.Options{RealTime: true, Change: func(d *consume.Deps) {
					store.Store = d.Meta
					d.Meta = store
				}})
				m := f.CreateTopic("a", 1, nil)
				f.Add(m.Open[0], false, consumetest.Numbered(1)...)
				got := f.Claim("a", 1)
				first(store)
				store.enabled.Store(true)
				f.Registry.ReloadErr = &queue.Error{Op: "test", Kind: queue.KindUnavailable}
				errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(got))
				if err != nil || !queue.Is(errs[0], queue.KindOutcomeUnknown) {
					t.Errorf("got %v, %v; want an unknown outcome", errs, err)
				}
				// A request that certainly had no effect reports the plain error.
				errs, err = f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(got), queue.MinVisibilityTimeout)
				if err != nil || !queue.Is(errs[0], queue.KindUnavailable) {
					t.Errorf("extend: got %v, %v; want unavailable", errs, err)
				}
			})
		})
	}
}
