package backlog_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// Each store call of each action fails. a0 waits and b0 is in flight, in the first record or in chains, and a1 and b1 are
// behind them. A request that succeeds has the exact count, and one that fails can be repeated.
func TestFaultsDuringChangePending(t *testing.T) {
	for _, tc := range []struct {
		action         backlog.PendingAction
		changed        uint64
		claimable      []string
		dead           []string
		maxCursorBytes int
		all            bool
	}{
		{action: backlog.ActionRelease, changed: 1, claimable: []string{"b0", "b1"}, maxCursorBytes: 10},
		{action: backlog.ActionRetry, changed: 1, claimable: []string{"a0", "a1"}, maxCursorBytes: 10, all: true},
		{action: backlog.ActionSkip, changed: 2, claimable: []string{"a1", "b1"}, maxCursorBytes: 10},
		{action: backlog.ActionSkip, changed: 2, claimable: []string{"a1", "b1"}, all: true},
		{action: backlog.ActionDeadLetter, changed: 2, claimable: []string{"a1", "b1"}, dead: []string{"a0", "b0"}},
		{action: backlog.ActionDeadLetter, changed: 2, claimable: []string{"a1", "b1"}, dead: []string{"a0", "b0"}, maxCursorBytes: 10, all: true},
	} {
		t.Run(fmt.Sprintf("%s in %d bytes", tc.action, tc.maxCursorBytes), func(t *testing.T) {
			consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f := consumetest.New(t, consumetest.Options{Plan: plan})
				faulty, bare := f.Service, f.DepsOn(f.Bare, f.Objects)
				bare.MaxCursorBytes = tc.maxCursorBytes
				f.Service = consume.New(bare)
				f.CreateTopic("dead", 1, nil)
				m, seg := f.CreateOrdered(func(s *record.Subscription) { s.DeadLetterTopic = "dead" })
				f.AddKeys(seg, true, "a0 a1 b0 b1")
				f.Release("a", f.WantClaim("first", 1, "a0"), consumetest.FailFor(time.Hour, "boom"))
				f.WantClaim("other key", 1, "b0")
				f.WantClaim("blocked", 1, "")
				if n := f.CountLeaves(m, seg); (n >= 2) != (tc.maxCursorBytes > 0) {
					t.Fatalf("the cursor has %d leaves", n)
				}

				req := consumetest.ByID(tc.action, seg, 0, 2)
				if tc.all {
					req = forAll(tc.action)
				}
				f.Service = faulty
				res, err := f.TryChange(req)
				f.UseBareProcess()
				if err == nil && res.Changed != tc.changed || err != nil && len(plan.Fired()) == 0 {
					t.Fatalf("got %+v and error %v, want %d changed", res, err, tc.changed)
				}
				if err != nil {
					again, againErr := f.TryChange(req)
					f.Must(againErr)
					if again.Changed < tc.changed && !queue.Is(err, queue.KindOutcomeUnknown) {
						t.Errorf("messages were changed, but the error is %v", err)
					}
				}
				if got := sortedBodies(f.DeadLetters()); !slices.Equal(got, tc.dead) {
					t.Errorf("dead letters are %q, want %q", got, tc.dead)
				}
				var delivered []consumetest.Received
				for range 3 { // a claim may only prune an empty leaf
					if got := f.Claim("a", 10); len(got) > 0 {
						delivered = append(delivered, got...)
						f.Ack("a", got)
					}
				}
				if got := sortedBodies(delivered); !slices.Equal(got, tc.claimable) {
					t.Errorf("claimed %q, want %q", got, tc.claimable)
				}
				f.Must(f.CheckCursor(m, seg))
			})
		})
	}
}

func sortedBodies(ms []consumetest.Received) (out []string) {
	for _, m := range ms {
		out = append(out, m.Body)
	}
	slices.Sort(out)
	return out
}

// wantRacedChange is wantChange in another process, whose writes race with the hooks of store.
func wantRacedChange(f *consumetest.Fixture, store consumetest.RacedStore, req backlog.PendingChange, changed int, reasons ...string) {
	f.T.Helper()
	store.Store = f.Bare
	operator := *f
	operator.Service = consume.New(f.DepsOn(store, f.Objects))
	operator.WantChange(req, changed, reasons...)
}

func TestChangePendingRacesWithAConsumer(t *testing.T) {
	run := func(name string, test func(t *testing.T, f *consumetest.Fixture, seg *record.Segment, held []consumetest.Received)) {
		t.Run(name, func(t *testing.T) {
			consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
				m, _ := f.CreateWithDeadLetters(0, 1)
				f.Add(m.Open[0], false, consumetest.Numbered(1)...)
				test(t, f, m.Open[0], f.Claim("a", 1))
			})
		})
	}
	run("a poison message that keeps failing", func(t *testing.T, f *consumetest.Fixture, seg *record.Segment, held []consumetest.Received) {
		turns := 0
		wantRacedChange(f, consumetest.RacedStore{Before: func() {
			turns++
			if turns <= 30 {
				f.Release("a", held, consume.ReleaseOptions{})
				held = f.Claim("a", 1)
			}
		}}, consumetest.ByID(backlog.ActionSkip, seg, 0), 1)
		wantPending(f, "", "")
	})
	run("an ack comes first", func(t *testing.T, f *consumetest.Fixture, seg *record.Segment, held []consumetest.Received) {
		wantRacedChange(f, consumetest.RacedStore{Before: func() { f.Ack("a", held) }}, consumetest.ByID(backlog.ActionDeadLetter, seg, 0), 0, "already finished")
		consumetest.WantOffsets(t, "dead letters", f.DeadLetters())
	})
	run("a lost release does not end the next claim", func(t *testing.T, f *consumetest.Fixture, _ *record.Segment, _ []consumetest.Received) {
		wantRacedChange(f, consumetest.RacedStore{After: func() bool { return len(f.Claim("a", 1)) == 1 }}, forAll(backlog.ActionRelease), 1)
		wantPending(f, "", "0::in_flight:1")
	})
	for _, action := range []backlog.PendingAction{backlog.ActionSkip, backlog.ActionDeadLetter} {
		run("a split and a lost response of "+string(action), func(t *testing.T, f *consumetest.Fixture, seg *record.Segment, _ []consumetest.Received) {
			f.Deps.MaxCursorBytes = 10
			f.Restart()
			writes := 0
			wantRacedChange(f, consumetest.RacedStore{
				Before: sync.OnceFunc(func() { f.WantClaim("a claim that splits the cursor", 1, "") }),
				After:  func() bool { writes++; return writes == 1 },
			}, forAll(action), 1)
			wantPending(f, "", "")
			if dead := len(f.DeadLetters()); writes < 2 || (dead == 1) != (action == backlog.ActionDeadLetter) {
				t.Errorf("%d writes made %d dead letters", writes, dead)
			}
		})
		run("an expiry and a lost response of "+string(action), func(t *testing.T, f *consumetest.Fixture, _ *record.Segment, _ []consumetest.Received) {
			req := forAll(action)
			req.State = backlog.PendingInFlight
			writes := 0
			wantRacedChange(f, consumetest.RacedStore{After: func() bool {
				writes++
				if writes == 1 {
					time.Sleep(queue.DefaultVisibilityTimeout + time.Second)
				}
				return writes == 1
			}}, req, 1)
			wantPending(f, "", "")
		})
	}
}

// Consumers and an operator work on small cursor records at the same time. Each message ends up either acknowledged or
// in the dead-letter topic once, and the operator's counts add up to the dead letters.
func TestOperatorLosesNoMessage(t *testing.T) {
	const total = 300
	for i, config := range []record.SubscriptionConfig{{}, {Ordering: record.OrderingKey}, {Fair: true, MaxInFlightPerKey: 2}} {
		faketime.Test(t, func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{RealTime: true, Change: func(d *consume.Deps) {
				d.MaxCursorBytes, d.Meta = 100, consumetest.SlowWrites{Store: d.Meta}
			}})
			f.CreateTopic("dead", 1, nil)
			m := f.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
				s.Ordering, s.Fair, s.MaxInFlightPerKey, s.DeadLetterTopic = config.Ordering, config.Fair, config.MaxInFlightPerKey, "dead"
			})
			var list strings.Builder
			for n := range total {
				fmt.Fprintf(&list, "%dk%d ", n%40, n)
			}
			f.AddKeys(m.Open[0], false, list.String())

			var mu sync.Mutex // guards acked
			acked := make(map[string]bool)
			var wg sync.WaitGroup
			for range 3 {
				rng := seed.Rand(t)
				wg.Go(func() {
					for range 25 {
						for _, body := range consumeAtRandom(f, rng) {
							mu.Lock()
							acked[body] = true
							mu.Unlock()
						}
					}
				})
			}
			counted := operateAtRandom(f, seed.Rand(t), m.Open[0], total)
			wg.Wait()
			if config.MaxInFlightPerKey == 0 { // checkCursor takes messages behind a key's limit for due
				f.Must(f.CheckCursor(m, m.Open[0]))
			}

			f.UseBareProcess()
			f.Advance(time.Hour)
			for got := f.Claim("a", 1000); len(got) > 0; got = f.Claim("a", 1000) {
				for _, msg := range got {
					acked[msg.Body] = true
				}
				f.Ack("a", got)
			}
			dead := sortedBodies(f.DeadLetters())
			if distinct := len(slices.Compact(slices.Clone(dead))); distinct != len(dead) || counted != len(dead) || counted == 0 {
				t.Errorf("config %d: %d dead letters, %d distinct, %d counted", i, len(dead), distinct, counted)
			}
			for body := range strings.FieldsSeq(list.String()) {
				if !acked[body] && !slices.Contains(dead, body) {
					t.Errorf("config %d: %s was lost", i, body)
				}
			}
		})
	}
}

// consumeAtRandom claims a few messages, and acknowledges, releases or abandons each. It returns the bodies of those
// whose ack succeeded.
func consumeAtRandom(f *consumetest.Fixture, rng *rand.Rand) (acked []string) {
	ctx := f.T.Context()
	got, _ := f.Service.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1 + rng.IntN(6)})
	for _, msg := range consumetest.Messages(f.T, got.Deliveries) {
		switch receipt := []queue.Receipt{msg.Receipt()}; rng.IntN(3) {
		case 0:
			if errs, err := f.Service.Ack(ctx, "a", "sub", receipt); err == nil && errs[0] == nil {
				acked = append(acked, msg.Body)
			}
		case 1:
			_, _ = f.Service.Release(ctx, "a", "sub", receipt, consumetest.FailFor(time.Duration(rng.IntN(2))*time.Minute, "boom"))
		}
	}
	return acked
}

// operateAtRandom applies random actions, except for skip, and returns how many dead letters they reported.
func operateAtRandom(f *consumetest.Fixture, rng *rand.Rand, seg *record.Segment, total int) (dead int) {
	for i := range 30 {
		action := []backlog.PendingAction{backlog.ActionRelease, backlog.ActionRetry, backlog.ActionDeadLetter}[i%3]
		lo := queue.Offset(rng.IntN(total / 2))
		req := consumetest.ByID(action, seg, consumetest.Span(lo, lo+8)...)
		if rng.IntN(3) == 0 {
			req = forAll(action)
		}
		res, err := f.TryChange(req)
		if err != nil {
			f.T.Errorf("%s: %v", action, err)
		}
		if action == backlog.ActionDeadLetter {
			dead += int(res.Changed)
		}
		time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
	}
	return dead
}
