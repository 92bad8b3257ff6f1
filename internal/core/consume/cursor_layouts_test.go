package consume_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// layout is one of the ways in which a cursor stores unfinished messages.
type layout struct {
	name string
	// These are settings of the subscription.
	ordered, fair bool
	perKey        int
	// split moves the messages to leaves, which are chains if the subscription tracks keys. distributed moves them to leaves in shards.
	split, distributed bool
}

func cursorLayouts() []layout {
	return []layout{
		{name: "first record"},
		{name: "leaves", split: true},
		{name: "chains", split: true, ordered: true},
		{name: "fair chains", split: true, ordered: true, fair: true},
		{name: "unordered chains", split: true, perKey: 1},
		{name: "distributed", distributed: true},
		{name: "distributed keys", distributed: true, ordered: true},
	}
}

func eachLayout(t *testing.T, test func(*testing.T, layout)) {
	for _, l := range cursorLayouts() {
		t.Run(l.name, func(t *testing.T) { test(t, l) })
	}
}

// configure gives a subscription the layout's settings.
func (l layout) configure(sub *record.Subscription) {
	sub.Fair, sub.MaxInFlightPerKey = l.fair, l.perKey
	if l.ordered {
		orderByKey(sub)
	}
}

// cursorFixture has the topic "a" with one segment, and its dead-letter topic.
type cursorFixture struct {
	*consumetest.Fixture
	m    *catalog.Map
	sub  *record.Subscription
	seg  *record.Segment
	held []consumetest.Received
}

func newCursorFixture(t *testing.T) *cursorFixture {
	return newCursorFixtureWith(t, consumetest.Options{})
}

func newCursorFixtureWith(t *testing.T, o consumetest.Options) *cursorFixture {
	f := consumetest.New(t, o)
	m, _ := f.CreateWithDeadLetters(9, 1)
	return &cursorFixture{Fixture: f, m: m, sub: m.Subscriptions["sub"], seg: m.Open[0]}
}

// build returns a cursor in which offset 0 is done, "a0 b0 c0" are held at offsets 1 to 3, and "a1 b1 c1" follow.
func (l layout) build(t *testing.T) *cursorFixture {
	f := newCursorFixture(t)
	l.configure(f.sub)
	f.AddKeys(f.seg, true, "x0 a0 b0 c0")
	f.Ack("a", f.WantClaim("setup", 1, "x0"))
	if l.distributed {
		f.Must(consumetest.Distribute(t.Context(), f.Service.Cursors, f.sub, f.seg.ID, 3, offsets(1, 4)))
	}
	f.held = wantBodies(f.Fixture, "setup", "a0 b0 c0")
	f.AddKeys(f.seg, true, "a1 b1 c1")
	if f.sub.TracksKeys() {
		f.AddKeys(f.seg, true, "x1")
		f.Ack("a", f.WantClaim("setup", 1, "x1"))
	}
	if l.split {
		f.Must(f.split(fault.NewPlan(fault.Options{}), 1, cursors.SplitOptions{}))
	}
	if n := f.CountLeaves(f.m, f.seg); (n > 0) != (l.split || l.distributed) {
		t.Fatalf("the cursor has %d leaves", n)
	}
	return f
}

func offsets(lo, hi queue.Offset) record.OffsetRange { return record.OffsetRange{Lo: lo, Hi: hi} }

// process returns a new process whose store calls follow the plan.
func (f *cursorFixture) process(plan *fault.Plan) *consume.Service {
	return consume.New(f.DepsOn(f.Faulty(plan)))
}

func (f *cursorFixture) first() *record.Cursor { return f.Cursor(f.m, f.seg) }

// split splits the first record in a new process with the given size limit.
func (f *cursorFixture) split(plan *fault.Plan, maxBytes int, o cursors.SplitOptions) (*record.Cursor, error) {
	s := f.process(plan)
	s.Cursors.MaxCursorBytes, s.Cursors.LargeRecords = maxBytes, false
	cur, _, err := s.Cursors.SplitFirstRecord(f.T.Context(), f.sub, s.Views.NewView(f.m, f.seg, f.Millis()), f.first(), f.Millis(), o)
	return cur, err
}

// drain claims and acknowledges all that is claimable now, and returns the sorted bodies. It checks the order of each key.
func (f *cursorFixture) drain() string {
	f.T.Helper()
	var bodies []string
	last := make(map[string]string)
	for got := f.Claim("a", 10); len(got) > 0 && len(bodies) < 100; got = f.Claim("a", 10) {
		for _, m := range got {
			key := string(consumetest.KeyOf(m.Body))
			if f.sub.OrderedByKey() && m.Body <= last[key] {
				f.T.Errorf("%s was delivered after %s", m.Body, last[key])
			}
			last[key] = m.Body
			bodies = append(bodies, m.Body)
		}
		f.Ack("a", got)
	}
	slices.Sort(bodies)
	return strings.Join(bodies, " ")
}

func (f *cursorFixture) wantDrained(want string) {
	f.T.Helper()
	if got := f.drain(); got != want {
		f.T.Errorf("claimed %q, want %q", got, want)
	}
}

// eachFailure is consumetest.EachStep without crashes, for tests of what a caller is told.
func eachFailure(t *testing.T, scenario func(*testing.T, *fault.Plan)) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		faketime.Test(t, func(t *testing.T) { scenario(t, plan) })
	}, fault.FailBefore, fault.FailAfter)
}

// failed checks that an operation has returned an error exactly if one of its store calls has failed, and reports that.
func failed(t *testing.T, plan *fault.Plan, err error) bool {
	t.Helper()
	if (err != nil) != (len(plan.Fired()) > 0) {
		t.Fatalf("got the error %v after the faults %v", err, plan.Fired())
	}
	return err != nil
}

// A store failure must turn neither into a success without effect, nor into a lost claim, which clients do not retry.
func TestSettleInEachLayoutDespiteFailures(t *testing.T) {
	type settleFunc func(*consume.Service, context.Context, string, string, []queue.Receipt) ([]error, error)
	release := func(opts consume.ReleaseOptions) settleFunc {
		return func(s *consume.Service, ctx context.Context, topic, sub string, r []queue.Receipt) ([]error, error) {
			return s.Release(ctx, topic, sub, r, opts)
		}
	}
	for name, c := range map[string]struct {
		settle      settleFunc
		redelivers  bool
		acked, dead int64
	}{
		"ack":         {settle: (*consume.Service).Ack, acked: 2},
		"dead letter": {settle: release(consume.ReleaseOptions{DeadLetter: true}), dead: 2},
		"release":     {settle: release(consume.ReleaseOptions{}), redelivers: true},
		"expire":      {settle: (*consume.Service).Expire, redelivers: true},
	} {
		t.Run(name, func(t *testing.T) {
			eachLayout(t, func(t *testing.T, l layout) {
				eachFailure(t, func(t *testing.T, plan *fault.Plan) {
					f := l.build(t)
					var acked, dead atomic.Int64
					deps := f.DepsOn(f.Faulty(plan))
					deps.Finished = func(_ *record.Subscription, a, d int) {
						acked.Add(int64(a))
						dead.Add(int64(d))
					}
					s := consume.New(deps)
					// This teaches the process that there are leaves, which the shared acks in chains need.
					if c.acked > 0 {
						_, _ = s.Expiries(t.Context(), "a", "sub", consumetest.Receipts(f.held[2:]))
					}
					errs, err := c.settle(s, t.Context(), "a", "sub", consumetest.Receipts(f.held[:2]))
					f.Must(err)
					clean := len(plan.Fired()) == 0
					for i, err := range errs {
						if err == nil {
							continue
						}
						if clean || !queue.Retryable(err) {
							t.Fatalf("receipt %d: %v", i, err)
						}
						f.Must(c.settle(f.Service, t.Context(), "a", "sub", consumetest.Receipts(f.held[i:i+1])))
					}
					if a, d := acked.Load(), dead.Load(); a > c.acked || d > c.dead || clean && a+d != c.acked+c.dead {
						t.Errorf("counted %d acks and %d dead letters, want %d and %d", a, d, c.acked, c.dead)
					}
					wantCount(t, "dead letters", f.DeadLetters(), int(c.dead))
					f.Ack("a", f.held[2:])
					if c.redelivers {
						f.wantDrained("a0 a1 b0 b1 c1")
					} else {
						f.wantDrained("a1 b1 c1")
					}
					f.Advance(time.Hour)
					f.wantDrained("")
					if n := f.CountLeaves(f.m, f.seg); n != 0 {
						t.Errorf("%d leaves are left", n)
					}
				})
			})
		})
	}
}

func TestExpiriesInEachLayout(t *testing.T) {
	eachLayout(t, func(t *testing.T, l layout) {
		eachFailure(t, func(t *testing.T, plan *fault.Plan) {
			f := l.build(t)
			f.Must(f.Service.Extend(t.Context(), "a", "sub", consumetest.Receipts(f.held[:1]), time.Hour))
			f.Ack("a", f.held[2:])
			want := []queue.Millis{f.Millis().Add(time.Hour), f.Millis().Add(f.sub.VisibilityTimeout), 0}
			got, err := f.process(plan).Expiries(t.Context(), "a", "sub", consumetest.Receipts(f.held))
			if (err == nil || len(plan.Fired()) == 0) && !slices.Equal(got, want) {
				t.Errorf("expiries = %v, %v; want %v", got, err, want)
			}
		})
	})
}

func TestCurrentReceiptInEachLayout(t *testing.T) {
	eachLayout(t, func(t *testing.T, l layout) {
		eachFailure(t, func(t *testing.T, plan *fault.Plan) {
			f := l.build(t)
			f.Release("a", f.held[:2], consume.ReleaseOptions{})
			s := f.process(plan)
			for _, c := range []struct {
				off       queue.Offset
				delivered bool
			}{{0, false}, {2, true}, {2, false}, {3, true}, {4, false}} { // once acknowledged, 2 is just past the retry of 1
				id := queue.MessageID{Segment: f.seg.ID, Offset: c.off}
				receipt, ok, err := s.CurrentReceipt(t.Context(), f.m, f.sub, id)
				if queue.Is(err, queue.KindUnavailable) && !ok {
					receipt, ok, err = s.CurrentReceipt(t.Context(), f.m, f.sub, id)
				}
				if err != nil || ok != c.delivered {
					t.Fatalf("offset %d: got %v, %v; want %v", c.off, ok, err, c.delivered)
				}
				if ok {
					errs, err := f.Service.Ack(t.Context(), "a", "sub", []queue.Receipt{receipt})
					f.WantNoErrors("ack", errs, err)
				}
			}
			f.wantDrained("a0 a1 b1 c1")
		})
	})
}

// A claim that cannot read a part of an ancestor must not conclude that a key has nothing left there.
func TestAncestorsBlockTheirKeysDespiteFailures(t *testing.T) {
	for _, l := range []layout{
		{name: "first record", ordered: true, fair: true},
		{name: "chains", ordered: true, fair: true, split: true},
		{name: "unordered chains", perKey: 1, split: true},
		{name: "distributed keys", ordered: true, fair: true, distributed: true},
	} {
		t.Run(l.name, func(t *testing.T) {
			eachFailure(t, func(t *testing.T, plan *fault.Plan) {
				f := l.build(t)
				next := publish(f.Fixture, replaceSegments(f.Fixture, f.m, []queue.SlotRange{f.seg.Range}, f.seg))
				f.AddKeys(next.Open[0], true, "a2 d0")
				claimed, err := f.process(plan).Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
				if got := consumetest.InOrder(t, claimed.Deliveries); got != "d0" && (got != "" || !failed(t, plan, err)) {
					t.Errorf("claimed %q, want d0 or an error", got)
				}
				f.Advance(time.Minute)
				f.wantDrained("a0 a1 a2 b0 b1 c0 c1 d0")
			})
		})
	}
}

func TestRedeliveryCountsAsTheLastClaim(t *testing.T) {
	for _, l := range []layout{{name: "first record"}, {name: "leaves", split: true}} {
		t.Run(l.name, func(t *testing.T) {
			f := l.build(t)
			f.wantDrained("a1 b1 c1")
			f.Release("a", f.held, consume.ReleaseOptions{})
			f.Advance(time.Second)
			want := f.Millis()
			wantBodies(f.Fixture, "redelivery", "a0 b0 c0")
			f.Advance(time.Second)
			f.wantDrained("")
			if got := f.first().LastClaim; got != want {
				t.Errorf("the last claim was at %d, want %d", got, want)
			}
		})
	}
}

func TestSkippingMessagesCountsAsTheLastClaim(t *testing.T) {
	f := newCursorFixture(t)
	f.Add(f.seg, false, consumetest.Message{TTL: time.Second})
	f.Advance(time.Second)
	f.wantDrained("")
	if got := f.first().LastClaim; got != f.Millis() {
		t.Errorf("the last claim was at %d, want %d", got, f.Millis())
	}
}

func TestChainWaitsForItsKeysChainInAnAncestor(t *testing.T) {
	eachFailure(t, func(t *testing.T, plan *fault.Plan) {
		f := layout{ordered: true, fair: true, split: true}.build(t)
		f.m = publish(f.Fixture, replaceSegments(f.Fixture, f.m, []queue.SlotRange{f.seg.Range}, f.seg))
		f.seg = f.m.Open[0]
		f.AddKeys(f.seg, true, "a2 d0")
		f.wantDrained("d0")
		f.Must(f.split(fault.NewPlan(fault.Options{}), 1, cursors.SplitOptions{}))
		claimed, _ := f.process(plan).Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
		wantCount(t, "while a0 is held", consumetest.Messages(t, claimed.Deliveries), 0)
	})
}
