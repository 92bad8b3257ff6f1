package consume_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/ownership"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// outageStore fails all writes while it is down. It keeps the first claim among them, which land applies.
type outageStore struct {
	meta.Store
	down atomic.Bool
	kept atomic.Pointer[record.ClaimUpdate]
}

func (s *outageStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if !s.down.Load() {
		return s.Store.Apply(ctx, op)
	}
	if u, ok := op.(record.ClaimUpdate); ok && s.kept.CompareAndSwap(nil, &u) {
		return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindOutcomeUnknown}
	}
	return meta.Result{}, &queue.Error{Op: "test", Kind: queue.KindUnavailable}
}

// revertFixture has two messages in "a", which get one delivery each.
type revertFixture struct {
	*consumetest.Fixture
	store *outageStore
}

func withReverts(t *testing.T, test func(f *revertFixture)) {
	faketime.Test(t, func(t *testing.T) {
		store := &outageStore{}
		f := consumetest.New(t, consumetest.Options{RealTime: true, Change: func(d *consume.Deps) {
			store.Store = d.Meta
			d.Meta, d.Reverts = store, consume.NewRevertQueue()
		}})
		m, _ := f.CreateWithDeadLetters(1, 1)
		f.Add(m.Open[0], false, consumetest.Numbered(2)...)
		test(&revertFixture{f, store})
	})
}

func (f *revertFixture) claim() (consume.Claimed, error) {
	return f.Service.Claim(f.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", Visibility: time.Hour})
}

// claimInOutage makes a claim whose write takes effect when land is called.
func (f *revertFixture) claimInOutage() (land func()) {
	f.store.down.Store(true)
	if _, err := f.claim(); err == nil {
		f.T.Fatal("the claim succeeded during the outage")
	}
	return func() { f.Must(f.Bare.Apply(f.T.Context(), *f.store.kept.Load())) }
}

// runQueue runs the queue on another Service than the one that has filled it, as after a failover.
func (f *revertFixture) runQueue() (stop func()) {
	ctx, cancel := context.WithCancel(f.T.Context())
	next := consume.New(f.Deps)
	var running sync.WaitGroup
	running.Go(func() { next.Reverts.Run(ctx, func() *consume.Service { return next }) })
	return func() {
		cancel()
		running.Wait()
	}
}

func (f *revertFixture) wantIdle() {
	f.T.Helper()
	teststore.WantOps(f.T, "idle", f.Count(func() { time.Sleep(time.Minute) }), "")
}

func TestClaimThatLandsLateIsReverted(t *testing.T) {
	for name, tc := range map[string]struct{ afterOutage, within time.Duration }{
		"when the outage ends":     {0, time.Second},
		"minutes after the outage": {5 * time.Minute, 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withReverts(t, func(f *revertFixture) {
				defer f.runQueue()()
				land := f.claimInOutage()
				time.Sleep(time.Minute)
				f.store.down.Store(false)
				time.Sleep(tc.afterOutage)
				land()
				time.Sleep(tc.within)
				wantFirstDeliveries(f.Fixture, 2)
				f.wantIdle()
			})
		})
	}
}

func TestRevertOfAClaimThatNeverLandsEnds(t *testing.T) {
	t.Run("another claim takes the messages", func(t *testing.T) {
		withReverts(t, func(f *revertFixture) {
			f.claimInOutage()
			f.store.down.Store(false)
			got := f.Claim("a", 2)
			teststore.WantOps(f.T, "revert", f.Count(func() {
				defer f.runQueue()()
				time.Sleep(10 * time.Second)
			}), "get cursor 1, settle 1")
			f.Ack("a", got)
		})
	})
	t.Run("the write is too old", func(t *testing.T) {
		withReverts(t, func(f *revertFixture) {
			defer f.runQueue()()
			f.claimInOutage()
			f.store.down.Store(false)
			time.Sleep(16 * time.Minute)
			f.wantIdle()
		})
	})
	t.Run("the topic is deleted", func(t *testing.T) {
		withReverts(t, func(f *revertFixture) {
			f.claimInOutage()
			f.Registry.Drop("a")
			f.runQueue()()
			if _, queued := f.Deps.Reverts.NextDue(); queued {
				f.T.Error("the revert is still queued")
			}
		})
	})
}

func TestClaimDoesNotDeadLetterWhatAwaitsARevert(t *testing.T) {
	withReverts(t, func(f *revertFixture) {
		f.claimInOutage()()
		time.Sleep(2 * time.Hour)
		f.store.down.Store(false)
		if got := f.Claim("a", 2); len(got) != 2 || got[0].Attempt != 1 {
			f.T.Errorf("got %v, want two first deliveries", got)
		}
	})
}

func TestStopDrainsTheRevertQueue(t *testing.T) {
	withReverts(t, func(f *revertFixture) {
		f.claimInOutage()()
		began := time.Now()
		f.runQueue()()
		if took := time.Since(began); took > 2*time.Second {
			f.T.Errorf("the stop took %s during an outage", took)
		}
		f.store.down.Store(false)
		f.runQueue()()
		wantFirstDeliveries(f.Fixture, 2)
	})
}

func TestRevertOfReceiptsSurvivesAnOutage(t *testing.T) {
	for name, tc := range map[string]struct {
		replayable, replayed bool
		want                 int
	}{
		"not replayable": {want: 2},
		"not replayed":   {replayable: true, want: 2},
		"replayed":       {replayable: true, replayed: true},
	} {
		t.Run(name, func(t *testing.T) {
			withReverts(t, func(f *revertFixture) {
				claimed, err := f.claim()
				f.Must(claimed, err)
				got := consumetest.Messages(f.T, claimed.Deliveries)
				var expiries []queue.Millis
				if tc.replayable {
					expiries = append(expiries, claimed.Deliveries[0].ClaimExpires)
				}
				f.store.down.Store(true)
				receipts := consumetest.Receipts(got)
				f.Service.Revert(f.T.Context(), "a", "sub", receipts, expiries)
				clear(receipts) // the SQS API reuses its slice
				time.Sleep(time.Second)
				f.store.down.Store(false)
				if tc.replayed {
					f.Must(f.Service.Extend(f.T.Context(), "a", "sub", consumetest.Receipts(got), time.Hour))
				}
				defer f.runQueue()()
				time.Sleep(time.Second)
				f.wantIdle()
				wantFirstDeliveries(f.Fixture, tc.want)
				if tc.replayed {
					f.Ack("a", got)
				}
			})
		})
	}
}

func TestRevertQueueIsBounded(t *testing.T) {
	withReverts(t, func(f *revertFixture) {
		receipts := slices.Repeat(consumetest.Receipts(f.Claim("a", 1)), 996) // with the overhead, 1% of the queue
		f.store.down.Store(true)
		for range 110 {
			f.Service.Revert(f.T.Context(), "a", "sub", receipts, nil)
		}
		f.store.down.Store(false)
		if got := f.Count(func() { f.runQueue()() }).Ops("get cursor"); got != 100 {
			f.T.Errorf("%d reverts were queued, want 100", got)
		}
	})
}

// The owner has not noticed that the call failed, and claims after the sender's first search.
func TestClaimAfterAFailedCallIsReverted(t *testing.T) {
	withReverts(t, func(f *revertFixture) {
		defer f.runQueue()()
		owner := f.Service
		ctx, cancel := context.WithCancel(f.T.Context())
		defer cancel()
		var pending []byte
		useSender(f.Fixture).serve = func(_ context.Context, _ ownership.Method, request []byte) ([]byte, error) {
			pending = request
			cancel()
			return nil, errNoResponse
		}
		if _, err := f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub"}); !errors.Is(err, context.Canceled) {
			f.T.Fatalf("got %v, want the cancellation", err)
		}
		time.Sleep(900 * time.Millisecond)
		f.Must(owner.ServeClaim(f.T.Context(), pending))
		wantFirstDeliveries(f.Fixture, 0)
		time.Sleep(time.Second)
		wantFirstDeliveries(f.Fixture, 2)
		time.Sleep(10 * time.Second)
		f.wantIdle()
	})
}

func TestQueuedRevertSurvivesEachFailure(t *testing.T) {
	for name, enqueue := range map[string]func(*revertFixture){
		"a claim": func(f *revertFixture) { f.claimInOutage()() },
		"receipts": func(f *revertFixture) {
			receipts := consumetest.Receipts(f.Claim("a", 2))
			f.store.down.Store(true)
			f.Service.Revert(f.T.Context(), "a", "sub", receipts, nil)
		},
		"a call whose claim has moved to a leaf": func(f *revertFixture) {
			ctx, cancel := context.WithCancel(f.T.Context())
			defer cancel()
			useSender(f.Fixture).afterEachCall(func() error {
				m := f.Registry.Maps["a"]
				splitAt(f.Fixture, m.Subscriptions["sub"], m.Open[0], 0)
				cancel()
				return errNoResponse
			})
			_, _ = f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub"})
			time.Sleep(15 * time.Second) // the call is no longer watched, so only an error leads to another attempt
		},
	} {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				withReverts(t, func(f *revertFixture) {
					enqueue(f)
					wantFirstDeliveries(f.Fixture, 0)
					deps := f.DepsOn(f.Faulty(plan))
					deps.Reverts = f.Deps.Reverts
					for range 2 {
						deps.Reverts.RetryDue(f.T.Context(), consume.New(deps))
						time.Sleep(300 * time.Millisecond)
					}
					wantFirstDeliveries(f.Fixture, 2)
				})
			}, fault.FailBefore, fault.FailAfter)
		})
	}
}

func TestFailedClaimDoesNotDeadLetterWhatAwaitsARevert(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withReverts(t, func(f *revertFixture) {
			f.claimInOutage()()
			time.Sleep(2 * time.Hour)
			deps := f.DepsOn(f.Faulty(plan))
			deps.Reverts = f.Deps.Reverts
			f.Service = consume.New(deps)
			if claimed, err := f.claim(); err == nil {
				consumetest.WantOffsets(f.T, "claimed", consumetest.Messages(f.T, claimed.Deliveries), 0, 1)
			}
			plan.Heal()
			consumetest.WantOffsets(f.T, "dead letters", f.DeadLetters())
		})
	}, fault.FailBefore)
}

func TestOnlyAbandonedRevertsAreLogged(t *testing.T) {
	for name, c := range map[string]struct {
		noQueue, deleted, queued bool
		outage                   time.Duration
		warnings                 int
	}{
		"a short outage":    {outage: time.Minute, queued: true},
		"an endless outage": {outage: queue.MaxVisibilityTimeout, warnings: 1},
		"a deleted topic":   {deleted: true},
		"no queue":          {noQueue: true, warnings: 1},
	} {
		t.Run(name, func(t *testing.T) {
			withReverts(t, func(f *revertFixture) {
				var log strings.Builder
				deps := f.Deps
				deps.Logger = slog.New(slog.NewTextHandler(&log, nil))
				if c.noQueue {
					deps.Reverts = nil
				}
				s, receipts := consume.New(deps), consumetest.Receipts(f.Claim("a", 2))
				f.store.down.Store(true)
				s.Revert(f.T.Context(), "a", "sub", receipts, nil)
				if c.deleted {
					f.Registry.Drop("a")
				}
				time.Sleep(c.outage)
				succeeded := f.Deps.Reverts.RetryDue(f.T.Context(), s)
				if _, queued := f.Deps.Reverts.NextDue(); succeeded || queued != c.queued || strings.Count(log.String(), "could not be released") != c.warnings {
					f.T.Errorf("succeeded %v, queued %v, log %q; want queued %v and %d warnings", succeeded, queued, log.String(), c.queued, c.warnings)
				}
			})
		})
	}
}

// Another claim has taken the retry that a late write needs. The retry can return until its messages are done.
func TestLateRedeliveryIsWatchedUntilItsMessagesAreDone(t *testing.T) {
	withReverts(t, func(f *revertFixture) {
		defer f.runQueue()()
		f.Release("a", f.Claim("a", 2), consume.ReleaseOptions{Uncounted: true})
		f.claimInOutage()
		f.store.down.Store(false)
		held := f.Claim("a", 2)
		time.Sleep(10 * time.Second)
		if _, queued := f.Deps.Reverts.NextDue(); !queued {
			f.T.Error("the revert has left the queue")
		}
		f.Ack("a", held)
		time.Sleep(10 * time.Second)
		f.wantIdle()
	})
}

func TestRevertEndsWithItsSubscription(t *testing.T) {
	for name, end := range map[string]func(*revertFixture){
		"deleted": func(f *revertFixture) { clear(f.Registry.Maps["a"].Subscriptions) },
		"moved":   func(f *revertFixture) { f.Registry.Maps["a"].Subscriptions["sub"].ID = f.IDs.Subscription() },
	} {
		t.Run(name, func(t *testing.T) {
			withReverts(t, func(f *revertFixture) {
				f.claimInOutage()
				end(f)
				defer f.runQueue()()
				time.Sleep(time.Second)
				f.wantIdle()
			})
		})
	}
}
