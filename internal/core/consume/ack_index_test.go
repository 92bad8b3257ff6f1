package consume_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// These tests check that settled messages are claimable when promised. None of them lets a claim expire, because that would
// hide a missing entry in the index of the leaves.

// settleRequest sends a request about receipts of the subscription "sub" of topic "a".
type settleRequest func(context.Context, *consume.Service, []queue.Receipt) ([]error, error)

func ackRequest(ctx context.Context, s *consume.Service, r []queue.Receipt) ([]error, error) {
	return s.Ack(ctx, "a", "sub", r)
}

func releaseRequest(opts consume.ReleaseOptions) settleRequest {
	return func(ctx context.Context, s *consume.Service, r []queue.Receipt) ([]error, error) {
		return s.Release(ctx, "a", "sub", r, opts)
	}
}

func extendRequest(visibility time.Duration) settleRequest {
	return func(ctx context.Context, s *consume.Service, r []queue.Receipt) ([]error, error) {
		return s.Extend(ctx, "a", "sub", r, visibility)
	}
}

// eachStore runs a test with and without the mechanisms for DynamoDB.
func eachStore(t *testing.T, test func(t *testing.T, dynamoDB bool)) {
	t.Run("server", func(t *testing.T) { test(t, false) })
	t.Run("lambda", func(t *testing.T) { test(t, true) })
}

// processOn returns a new process on the given stores, with or without the mechanisms for DynamoDB.
func (f *cursorFixture) processOn(records meta.Store, dynamoDB bool) *consume.Service {
	deps := f.DepsOn(records, f.Blob)
	deps.TuneForDynamoDB = dynamoDB
	return consume.New(deps)
}

// blockedCursor returns a layout in which nothing is claimable, and no LeafDue is due, until a held message is settled. next is what
// becomes claimable when a0 and b0 are finished. If inChains is set, a1, b1 and c1 are in leaves of their own if they can be.
func (l layout) blockedCursor(t *testing.T, inChains bool) (_ *cursorFixture, next string) {
	f := l.build(t)
	if !f.sub.TracksKeys() {
		f.wantDrained("a1 b1 c1")
		return f, ""
	}
	if inChains {
		f.AddKeys(f.seg, true, "a2 x2")
		f.wantDrained("x2")
		f.Must(f.split(fault.NewPlan(fault.Options{}), 1, cursors.SplitOptions{}))
		next = "a1 a2 b1"
	} else {
		next = "a1 b1"
	}
	f.wantDrained("")
	return f, next
}

func TestSettledMessagesAreClaimableWhenPromised(t *testing.T) {
	for name, c := range map[string]struct {
		send       settleRequest
		redelivers bool
	}{
		"ack":         {send: ackRequest},
		"dead letter": {send: releaseRequest(consume.ReleaseOptions{DeadLetter: true})},
		"release":     {send: releaseRequest(consumetest.FailFor(time.Second, "")), redelivers: true},
		"shorten":     {send: extendRequest(time.Second), redelivers: true},
	} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, dynamoDB bool) {
				eachLayout(t, func(t *testing.T, l layout) {
					for _, inChains := range []bool{false, true} {
						consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
							f, want := l.blockedCursor(t, inChains)
							s, receipts := f.processOn(fault.Meta(f.Bare, plan), dynamoDB), consumetest.Receipts(f.held[:2])
							errs, err := c.send(t.Context(), s, receipts)
							for i := range receipts {
								if err != nil || errs[i] != nil { // the client repeats the request, and reaches another process
									f.Must(c.send(t.Context(), f.processOn(f.Bare, dynamoDB), receipts[i:i+1]))
								}
							}
							if c.redelivers {
								f.Advance(time.Second)
								want = map[string]string{"": "a0 b0", "a1 b1": "a0 a1 b0 b1", "a1 a2 b1": "a0 a1 a2 b0 b1"}[want]
							}
							f.wantDrained(want)
						})
					}
				})
			})
		})
	}
}

func TestSettleFailsWhileItsChainCannotBeIndexed(t *testing.T) {
	for name, send := range map[string]settleRequest{"ack": ackRequest, "release": releaseRequest(consume.ReleaseOptions{HasDelay: true})} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f, _ := layout{split: true, ordered: true}.blockedCursor(t, true)
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "put due", Fault: fault.Throttle})
				s, receipts := f.processOn(fault.Meta(f.Bare, plan), true), consumetest.Receipts(f.held[:1])
				for range 2 { // the repeat finds the message settled, and must not report success either
					errs, err := send(t.Context(), s, receipts)
					f.Must(err)
					teststore.WantCode(t, errs[0], queue.CodeOutcomeUnknown)
				}
				plan.Heal()
				woken, stop, _ := f.Hub.Watch(f.m, f.Hub.Changes())
				defer stop()
				f.Must(send(t.Context(), s, receipts))
				select {
				case <-woken:
				default:
					t.Error("the repair has not woken the long polls")
				}
				f.wantDrained(map[string]string{"ack": "a1 a2", "release": "a0 a1 a2"}[name])
			})
		})
	}
}

// A distributed leaf that still has messages needs no new LeafDue, unless a claim takes them just before the update.
func TestSettleInADistributedLeafRacesWithItsLastClaim(t *testing.T) {
	for name, send := range map[string]settleRequest{
		"release": releaseRequest(consumetest.FailFor(time.Second, "")), "shorten": extendRequest(time.Second),
	} {
		for _, races := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
					f := newCursorFixture(t)
					f.AddKeys(f.seg, true, "x0 a0 b0")
					f.Ack("a", f.WantClaim("setup", 1, "x0"))
					f.Must(consumetest.Distribute(t.Context(), f.Service.Cursors, f.sub, f.seg.ID, 2, offsets(1, 3)))
					receipts, want := consumetest.Receipts(f.WantClaim("setup", 1, "a0")), "a0 b0"
					var writes int
					s := f.processOn(consumetest.RacedStore{Store: fault.Meta(f.Bare, plan), Before: func() {
						writes++
						if races && writes == 1 {
							f.WantClaim("race", 1, "b0")
							want = "a0"
						}
					}}, true)
					_, _ = s.Expiries(t.Context(), "a", "sub", receipts) // so that the first write goes to the leaf
					if errs, err := send(t.Context(), s, receipts); err != nil || errs[0] != nil {
						f.Must(send(t.Context(), f.Service, receipts))
					}
					if len(plan.Fired()) == 0 && !races && writes != 1 {
						t.Errorf("got %d writes, want 1", writes)
					}
					f.Advance(time.Second)
					f.wantDrained(want)
				})
			})
		}
	}
}

func TestShorteningAClaimInADistributedLeafWakesLongPolls(t *testing.T) {
	f := layout{distributed: true}.build(t)
	f.Release("a", f.held[1:], consume.ReleaseOptions{HasDelay: true})
	woken, stop, _ := f.Hub.Watch(f.m, f.Hub.Changes())
	defer stop()
	f.WantOps("shorten", "query cursor 1, take 1", func() { f.Must(f.Service.Expire(t.Context(), "a", "sub", consumetest.Receipts(f.held[:1]))) })
	select {
	case <-woken:
	default:
		t.Error("no long poll was woken")
	}
}

// Nobody repeats these requests, so their update must make the chain due by itself.
func TestTransactionsLeaveNothingToRepair(t *testing.T) {
	for name, finish := range map[string]func(*cursorFixture, meta.Store) error{
		"forwarder": func(f *cursorFixture, records meta.Store) error {
			return f.ackSupplied(f.processOn(records, true), f.held[:1], transactIn(records))
		},
		"operator": func(f *cursorFixture, records meta.Store) error {
			f.Service = f.processOn(records, true)
			defer f.UseBareProcess()
			_, err := f.TryChange(consumetest.ByID(backlog.ActionSkip, f.seg, 1))
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f, _ := layout{split: true, ordered: true}.blockedCursor(t, true)
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "delete*", Fault: fault.Throttle})
				f.Must(finish(f, fault.Meta(f.Bare, plan)))
				got := append(f.Claim("a", 1), f.Claim("a", 1)...) // the first claim may only delete the finished leaf
				consumetest.WantOffsets(t, "the key's next message", got, 4)
			})
		})
	}
}

// A claim that saw the chain blocked may replace its LeafDue by a late one, just before another claim acknowledges a message there.
func TestPiggybackedAckMakesItsChainDue(t *testing.T) {
	for _, l := range []layout{{name: "chains", split: true, ordered: true}, {name: "fair chains", split: true, ordered: true, fair: true}} {
		t.Run(l.name, func(t *testing.T) {
			eachFailure(t, func(t *testing.T, plan *fault.Plan) {
				f, _ := l.blockedCursor(t, true)
				leaf, _, err := f.Service.Cursors.FindLeaf(t.Context(),
					cursors.LeafSearch{Map: f.m, Subscription: f.sub, Segment: f.seg}, offsets(1, 2), f.first().Leaves)
				f.Must(err)
				f.Put(record.NewLeafDue(leaf, 1))
				raced := false
				s := f.processOn(consumetest.RacedStore{Store: fault.Meta(f.Bare, plan), Before: func() {
					if !raced {
						raced = true
						f.wantDrained("")
					}
				}}, false)
				receipts := consumetest.Receipts(f.held[:1])
				claimed, err := s.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1, Ack: receipts})
				if err != nil || claimed.Acked[0] != nil {
					f.Ack("a", f.held[:1])
				}
				want := "a1 a2"
				if got := consumetest.Messages(t, claimed.Deliveries); len(got) > 0 {
					f.Ack("a", got)
					want = "a2"
				}
				f.wantDrained(want)
			})
		})
	}
}

func TestFinishedLeafDoesNotKeepItsSegmentUndrained(t *testing.T) {
	f := layout{distributed: true, ordered: true}.build(t)
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "delete*", Fault: fault.Throttle})
	f.wantDrained("")
	errs, err := f.process(plan).Ack(t.Context(), "a", "sub", consumetest.Receipts(f.held))
	f.WantNoErrors("ack", errs, err)
	if n := f.CountLeaves(f.m, f.seg); n != 1 {
		t.Fatalf("got %d leaves, want the finished one", n)
	}
	f.wantDrained("a1 b1 c1")
	next := publish(f.Fixture, replaceSegments(f.Fixture, f.m, []queue.SlotRange{f.seg.Range}, f.seg))
	f.AddKeys(next.Open[0], true, "d0")
	if found, _ := f.ClaimUntil("d0", 1, 3); len(found) == 0 {
		t.Error("the successor's message was not delivered")
	}
}
