package consume_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// manyClaims returns a cursor whose held messages are a0 b0 a1 b1 a2 b2, each in a claim of its own, and followed by a3 and b3 in
// the same records. The layout "first record" has one record, and the others have two leaves.
func manyClaims(t *testing.T, layout string) *cursorFixture {
	f := newCursorFixture(t)
	f.AddKeys(f.seg, true, "x0 a0 b0 a1 b1 a2 b2 a3 b3")
	f.Ack("a", f.WantClaim("setup", 1, "x0"))
	if layout == "distributed" {
		f.Must(consumetest.Distribute(t.Context(), f.Service.Cursors, f.sub, f.seg.ID, 4, offsets(1, 9)))
	}
	var all []consumetest.Received
	for range 8 {
		all = append(all, f.Claim("a", 1)...)
	}
	slices.SortFunc(all, func(a, b consumetest.Received) int { return cmp.Compare(a.Offset, b.Offset) })
	f.held = all[:6]
	switch layout {
	case "leaves":
		update, leaves := f.first().SplitAt([]queue.Offset{4, 9}, 1<<20, 2)
		f.Must(f.Bare.Apply(t.Context(), update))
		for _, leaf := range leaves {
			f.Put(leaf)
			f.Put(record.NewLeafDue(leaf, leaf.Due(f.sub)))
		}
	case "chains":
		orderByKey(f.sub)
		f.Must(f.split(fault.NewPlan(fault.Options{}), 100, cursors.SplitOptions{}))
	case "distributed": // the second leaf is still due, so it needs no further LeafDue
		f.Release("a", all[6:], consume.ReleaseOptions{HasDelay: true})
	}
	if n := f.CountLeaves(f.m, f.seg); (n == 2) != (layout != "first record") {
		t.Fatalf("the cursor has %d leaves", n)
	}
	return f
}

func manyClaimsLayouts() []string { return []string{"first record", "leaves", "chains", "distributed"} }

func manyClaimsRequests() map[string]settleRequest {
	return map[string]settleRequest{
		"ack":         ackRequest,
		"release":     releaseRequest(consumetest.FailFor(time.Second, "failed")),
		"dead letter": releaseRequest(consume.ReleaseOptions{DeadLetter: true}),
		"extend":      extendRequest(time.Hour),
		"shorten":     extendRequest(time.Second),
	}
}

func TestRequestWritesEachRecordOnce(t *testing.T) {
	// "take" is a shared update. Lambda makes the same calls as a server, except that it has fewer or smaller transactions.
	type calls struct{ server, lambda string }
	same := func(ops string) calls { return calls{ops, ops} }
	inOneCommit := func(ops string) calls { return calls{ops + ", transact 1", ops} }
	want := map[string]map[string]calls{
		"first record": {
			"ack":         same("get cursor 1, take 1"),
			"release":     same("get cursor 1, take 1"),
			"extend":      same("get cursor 1, take 1"),
			"shorten":     same("get cursor 1, take 1"),
			"dead letter": same("append 1, get cursor 1, get head 1, put hold 1, take 1, transact 1, trim 1"),
		},
		"leaves": {
			"ack":         inOneCommit("delete cursor 1, query cursor 4, take 2"),
			"release":     {"put due 2, query cursor 4, take 2, transact 1", "put due 2, query cursor 4, take 2, transact 2"},
			"extend":      inOneCommit("query cursor 4, take 2"),
			"shorten":     {"put due 2, query cursor 4, take 2, transact 1", "put due 2, query cursor 4, take 2, transact 2"},
			"dead letter": same("append 2, delete cursor 1, get head 2, put hold 2, query cursor 4, take 2, transact 2, trim 2"),
		},
		"chains": {
			"ack":         inOneCommit("get cursor 1, put due 2, query cursor 2, take 2"),
			"release":     inOneCommit("get cursor 1, put due 2, query cursor 2, take 2"),
			"extend":      inOneCommit("get cursor 1, put due 2, query cursor 2, take 2"),
			"shorten":     inOneCommit("get cursor 1, put due 2, query cursor 2, take 2"),
			"dead letter": same("append 2, get cursor 1, get head 2, put due 2, put hold 2, query cursor 2, take 2, transact 2, trim 2"),
		},
		"distributed": {
			"ack":         inOneCommit("delete cursor 1, query cursor 3, take 2"),
			"release":     {"put due 2, query cursor 3, take 2, transact 1", "put due 1, query cursor 3, take 2, transact 1"},
			"extend":      inOneCommit("query cursor 3, take 2"),
			"shorten":     {"put due 2, query cursor 3, take 2, transact 1", "put due 1, query cursor 3, take 2, transact 1"},
			"dead letter": same("append 2, delete cursor 1, get head 2, put hold 2, query cursor 3, take 2, transact 2, trim 2"),
		},
	}
	for _, layout := range manyClaimsLayouts() {
		for name, send := range manyClaimsRequests() {
			t.Run(layout+"/"+name, func(t *testing.T) {
				eachStore(t, func(t *testing.T, dynamoDB bool) {
					f := manyClaims(t, layout)
					s, receipts := f.processOn(f.Meta, dynamoDB), consumetest.Receipts(f.held)
					f.Must(s.Expiries(t.Context(), "a", "sub", receipts))                                                        // caches that there are leaves
					f.Must(s.Cursors.ChainAt(t.Context(), cursors.LeafSearch{Map: f.m, Subscription: f.sub, Segment: f.seg}, 1)) // and the batch
					ops := want[layout][name].server
					if dynamoDB {
						ops = want[layout][name].lambda
					}
					f.WantOps(name, ops, func() {
						errs, err := send(t.Context(), s, receipts)
						f.WantNoErrors(name, errs, err)
					})
					f.WantValidCursors(f.m)
				})
			})
		}
	}
}

func TestDispatcherWritesEachRecordOnce(t *testing.T) {
	f := manyClaims(t, "first record")
	s, receipts := consume.NewTriggerService(f.Service, f.Registry, true), consumetest.Receipts(f.held)
	own, until := []queue.Millis{f.Millis().Add(f.sub.VisibilityTimeout)}, f.Millis().Add(time.Hour)
	f.WantOps("extend", "get cursor 1, take 1", func() {
		errs, err := s.ExtendUnlessChanged(t.Context(), "a", "sub", receipts, until, own, 0)
		f.WantNoErrors("extend", errs, err)
	})
	f.WantOps("release", "get cursor 1, take 1", func() {
		errs, err := s.ReleaseKeepingChanges(t.Context(), "a", "sub", receipts, consume.ReleaseOptions{HasDelay: true}, []queue.Millis{until})
		f.WantNoErrors("release", errs, err)
	})
	f.wantDrained("a0 a1 a2 b0 b1 b2")
}

// states returns what has become of the held messages, as the number of messages in each state.
func (f *cursorFixture) states() string {
	counts := make(map[string]int)
	for _, p := range f.ListPending("", 100) {
		if slices.ContainsFunc(f.held, func(m consumetest.Received) bool { return m.Offset == p.ID.Offset }) {
			counts[fmt.Sprint(p.State, " for ", max(p.ClaimExpires, p.NextAttempt).Sub(f.Millis()).Round(time.Minute))]++
		}
	}
	return fmt.Sprint(counts, ", dead letters: ", len(f.DeadLetters()))
}

func TestSharedUpdatesDespiteFailures(t *testing.T) {
	for _, layout := range manyClaimsLayouts() {
		for name, c := range map[string]struct {
			send settleRequest
			want string
		}{
			"ack":         {ackRequest, "map[], dead letters: 0"},
			"release":     {releaseRequest(consumetest.FailFor(time.Hour, "")), "map[waiting for 1h0m0s:6], dead letters: 0"},
			"dead letter": {releaseRequest(consume.ReleaseOptions{DeadLetter: true}), "map[], dead letters: 6"},
			"extend":      {extendRequest(time.Hour), "map[in_flight for 1h0m0s:6], dead letters: 0"},
		} {
			t.Run(layout+"/"+name, func(t *testing.T) {
				eachStore(t, func(t *testing.T, dynamoDB bool) {
					eachFailure(t, func(t *testing.T, plan *fault.Plan) {
						f := manyClaims(t, layout)
						errs, err := c.send(t.Context(), f.processOn(fault.Meta(f.Bare, plan), dynamoDB), consumetest.Receipts(f.held))
						f.Must(err)
						for i, err := range errs {
							if err == nil {
								continue
							}
							if !queue.Retryable(err) {
								t.Fatalf("receipt %d: %v", i, err)
							}
							f.Must(c.send(t.Context(), f.Service, consumetest.Receipts(f.held[i:i+1])))
						}
						if got := f.states(); got != c.want {
							t.Errorf("got %s, want %s", got, c.want)
						}
						f.WantValidCursors(f.m)
					})
				})
			})
		}
	}
}

func TestSharedUpdateReportsEachReceipt(t *testing.T) {
	for _, layout := range manyClaimsLayouts() {
		for name, send := range manyClaimsRequests() {
			t.Run(layout+"/"+name, func(t *testing.T) {
				f := manyClaims(t, layout)
				f.Release("a", f.held[1:2], consumetest.FailFor(time.Hour, ""))
				raced := false
				s := f.processOn(consumetest.RacedStore{Store: f.Bare, Before: func() {
					if !raced {
						raced = true
						f.Release("a", f.held[4:5], consumetest.FailFor(time.Hour, ""))
					}
				}}, false)
				if name == "dead letter" && layout != "first record" { // the leaves are written concurrently
					f.Release("a", f.held[4:5], consumetest.FailFor(time.Hour, ""))
					s = f.Service
				}
				errs, err := send(t.Context(), s, consumetest.Receipts(f.held))
				f.Must(err)
				for i, err := range errs {
					if lost := i == 1 || i == 4; lost != (err != nil) || lost && queue.CodeOf(err) != queue.CodeClaimLost {
						t.Errorf("receipt %d: got %v", i, err)
					}
				}
			})
		}
	}
}

// conflictingStore fails the condition of every update of several claims.
type conflictingStore struct{ meta.Store }

func (s conflictingStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if u, ok := op.(record.ClaimUpdate); ok {
		u.From, u.To, u.Done = queue.MaxOffset-1, queue.MaxOffset, append(slices.Clone(u.Done), offsets(queue.MaxOffset-1, queue.MaxOffset))
		op = u
	}
	return s.Store.Apply(ctx, op)
}

func TestSharedUpdateThatKeepsConflictingIsSplitByClaim(t *testing.T) {
	f := manyClaims(t, "first record")
	f.Service = f.processOn(conflictingStore{f.Meta}, true)
	f.WantOps("ack", "get cursor 1, settle 6, take 3", func() { f.Ack("a", f.held) })
}

// Separate updates would multiply the load on a record that is throttled already.
func TestThrottledSharedUpdateIsNotSplitByClaim(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := manyClaims(t, "first record")
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "take", Fault: fault.Throttle})
		errs, err := ackRequest(t.Context(), f.processOn(fault.Meta(f.Bare, plan), true), consumetest.Receipts(f.held))
		f.Must(err)
		for _, err := range errs {
			teststore.WantCode(t, err, queue.CodeThrottled)
		}
		if n := len(f.ListPending(backlog.PendingInFlight, 100)); n != 8 {
			t.Errorf("%d messages are in flight, want all 8", n)
		}
	})
}

func TestReleaseOfMoreDeadLettersThanOneTransactionMoves(t *testing.T) {
	f := newCursorFixture(t)
	f.Add(f.seg, true, consumetest.Numbered(2*move.MaxMessages)...)
	for len(f.held) < 2*move.MaxMessages {
		f.held = append(f.held, f.Claim("a", 5)...)
	}
	// Two transactions move the messages, and a third is rejected because the first has filled the head of the dead-letter topic.
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "take", Nth: 4, Fault: fault.FailBefore})
	f.Service = f.process(plan)
	f.Release("a", f.held, consume.ReleaseOptions{DeadLetter: true})
	wantCount(t, "dead letters", f.DeadLetters(), 2*move.MaxMessages)
	if fired := plan.Fired(); len(fired) > 0 {
		t.Errorf("got a fourth transaction: %v", fired)
	}
}
