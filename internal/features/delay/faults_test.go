package delay

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// everyFault returns the default faults, plus throttling and writes that arrive late or twice.
func everyFault() []fault.Fault {
	return append(fault.DefaultFaults(), fault.Throttle, fault.Late, fault.Repeat)
}

// faultyService returns the service of another process, whose store calls fail as plan says.
func (f *fixture) faultyService(plan *fault.Plan) *Service {
	return f.serviceOn(f.stores.Faulty(plan))
}

func TestPromoteSurvivesLostResponses(t *testing.T) {
	checkPromoteUnderFaults(t, fault.FailAfter)
}

func TestPromoteAtEachFault_Slow(t *testing.T) {
	checkPromoteUnderFaults(t, everyFault()...)
}

// Whichever store call of a promotion fails, and however, the next promotion continues. Each message is promoted once,
// none early, and none that has expired.
func checkPromoteUnderFaults(t *testing.T, faults ...fault.Fault) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t, delayedTopic(3))
		f.put(t, entrySpec{visible: f.in(10), slots: spread(7), name: "a"})
		f.put(t, entrySpec{visible: f.in(11), expires: f.in(5), name: "expired"})
		moved := f.put(t, entrySpec{visible: f.in(99), name: "b"})
		if _, err := f.Edit(t.Context(), topicName, moved[0], Edit{Delay: new(12 * time.Second)}); err != nil {
			t.Fatal(err)
		}
		for i := range 6 {
			f.put(t, entrySpec{visible: f.in(20 + i), slots: spread(2), name: "c"})
		}
		f.put(t, entrySpec{visible: f.in(60), name: "early"})
		// Fill a tail, so that the promotion has to roll.
		m := f.open(t)
		for range queue.MaxTailRefs {
			f.appendDirectly(t, m.Open[0])
		}
		before := len(f.contents(t))
		f.stores.Advance(30 * time.Second)

		s := f.faultyService(plan)
		_, next, err := s.Promote(t.Context(), m, f.stores.Millis(), all)
		if err == nil && (f.entries(t) != 1 || next != f.in(30)) {
			t.Errorf("promoted without an error, but %d entries are left, next %v", f.entries(t), next)
		}
		plan.Release() // the late writes arrive
		err = plan.Recover(func(plan *fault.Plan) (err error) {
			_, next, err = f.faultyService(plan).Promote(t.Context(), m, f.stores.Millis(), all)
			return err
		})
		if err != nil || next != f.in(30) {
			t.Fatalf("the next process: next %v, %v", next, err)
		}
		want := []string{"a-0", "a-1", "a-2", "a-3", "a-4", "a-5", "a-6", "b-0"}
		for range 6 {
			want = append(want, "c-0", "c-1")
		}
		slices.Sort(want)
		got := slices.DeleteFunc(bodies(f.contents(t)), func(b string) bool { return b == "x" })
		if !slices.Equal(got, want) || len(f.contents(t)) != before+len(want) {
			t.Errorf("promoted %v, want %v", got, want)
		}
		if f.entries(t) != 1 || f.redirects(t) != 1 {
			t.Errorf("got %d entries and %d redirects, want 1 of each", f.entries(t), f.redirects(t))
		}
		teststore.WantCode(t, f.Cancel(t.Context(), topicName, moved[0], ""), queue.CodeAlreadyPromoted)
	}, faults...)
}

// A promotion in parts makes several transactions on one entry.
func TestPromoteInPartsAtEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t, delayedTopic(130))
		f.put(t, entrySpec{visible: f.in(1), slots: spread(260), name: "a"})
		m := f.open(t)
		f.stores.Advance(time.Second)
		_, _, err := f.faultyService(plan).Promote(t.Context(), m, f.stores.Millis(), all)
		if n := f.entries(t); err == nil && n != 0 {
			t.Errorf("promoted without an error, but %d entries are left", n)
		}
		plan.Release()
		f.stores.Must(plan.Recover(func(plan *fault.Plan) error {
			_, _, err := f.faultyService(plan).Promote(t.Context(), m, f.stores.Millis(), all)
			return err
		}, fault.CrashAfter))
		got := bodies(f.contents(t))
		if len(got) != 260 || len(slices.Compact(got)) != 260 || f.entries(t) != 0 {
			t.Errorf("got %d messages and %d entries, want 260 distinct messages and no entry", len(got), f.entries(t))
		}
	}, everyFault()...)
}

// After a failed edit the message exists once, either unchanged or edited. After a successful one it is edited.
func TestEditAtEachFault(t *testing.T) {
	large := string(make([]byte, 2*queue.InlinePayloadBytes))
	for _, c := range []struct {
		name  string
		first *Edit // made before, without faults
		edit  Edit
		body  string
		at    int
	}{
		{"out of a group", nil, Edit{Body: new([]byte("new")), Delay: new(90 * time.Second)}, "new", 90},
		{"large", nil, Edit{Body: new([]byte(large))}, large, 60},
		{"moved again", &Edit{Delay: new(70 * time.Second)}, Edit{Delay: new(20 * time.Second)}, "a-0", 20},
		{"in place", &Edit{Delay: new(70 * time.Second)}, Edit{Headers: &map[string]string{"x": "y"}}, "a-0", 70},
	} {
		t.Run(c.name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f := newFixture(t, delayedTopic(1))
				ids := f.put(t, entrySpec{visible: f.in(60), slots: spread(2), name: "a"})
				was := Message{Visible: f.in(60), Body: []byte("a-0")}
				if c.first != nil {
					if _, err := f.Edit(t.Context(), topicName, ids[0], *c.first); err != nil {
						t.Fatal(err)
					}
					was.Visible = f.in(70)
				}
				_, err := f.faultyService(plan).Edit(t.Context(), topicName, ids[0], c.edit)
				plan.Release()
				if n := len(f.waiting(t)); n != 2 {
					t.Errorf("%d messages wait, want 2", n)
				}
				got, readErr := f.Get(t.Context(), topicName, ids[0])
				if readErr != nil {
					t.Fatal(readErr)
				}
				edited := string(got.Body) == c.body && got.Visible == f.in(c.at)
				if !edited && (err == nil || !bytes.Equal(got.Body, was.Body) || got.Visible != was.Visible) {
					t.Errorf("after error %v: got body %.20q visible at %v, want the edit or, after an error, the original", err, got.Body, got.Visible)
				}
				f.stores.Advance(2 * time.Minute)
				f.promote(t)
				if got := bodies(f.contents(t)); len(got) != 2 || !slices.Contains(got, "a-1") || f.entries(t)+f.redirects(t) != 0 {
					t.Errorf("promoted %.40v; %d entries, %d redirects", got, f.entries(t), f.redirects(t))
				}
			}, everyFault()...)
		})
	}
}

func TestCancelAtEachFault(t *testing.T) {
	for _, c := range []struct {
		name  string
		moved bool
	}{{"in a group", false}, {"moved", true}} {
		t.Run(c.name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				f := newFixture(t, delayedTopic(1))
				ids := f.put(t, entrySpec{visible: f.in(60), slots: spread(2), name: "a"})
				if c.moved {
					if _, err := f.Edit(t.Context(), topicName, ids[0], Edit{Delay: new(30 * time.Second)}); err != nil {
						t.Fatal(err)
					}
				}
				err := f.faultyService(plan).Cancel(t.Context(), topicName, ids[0], "")
				plan.Release()
				_, readErr := f.Get(t.Context(), topicName, ids[0])
				if err == nil {
					teststore.WantCode(t, readErr, queue.CodeDelayedNotFound)
				}
				want := []string{"a-0", "a-1"}
				if readErr != nil {
					want = want[1:]
				}
				f.stores.Advance(time.Minute)
				f.promote(t)
				if got := bodies(f.contents(t)); !slices.Equal(got, want) || f.entries(t)+f.redirects(t) != 0 {
					t.Errorf("promoted %v, want %v; %d entries, %d redirects", got, want, f.entries(t), f.redirects(t))
				}
			}, everyFault()...)
		})
	}
}

// A receipt answers only the retries for its own message.
func TestCancelsOfTwoMessagesMayShareAnIdempotencyKey(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	ids := f.put(t, entrySpec{visible: f.in(60), slots: spread(3), name: "a"})
	for _, id := range []queue.DelayedID{ids[0], ids[1], ids[0], ids[1]} {
		f.stores.Must(f.Cancel(t.Context(), topicName, id, "key"))
	}
	f.stores.Advance(time.Minute)
	f.promote(t)
	if got := bodies(f.contents(t)); !slices.Equal(got, []string{"a-2"}) {
		t.Errorf("promoted %v, want only a-2", got)
	}
}

// A cancelled message that has become due looks like a promoted one. Only the receipt tells them apart.
func TestCancelOfADueMessageWithALostResponse(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	ids := f.put(t, entrySpec{visible: f.in(1), name: "a"})
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Fault: fault.FailAfter})
	s := f.faultyService(plan)
	if _, err := s.Catalog.Open(t.Context(), topicName); err != nil {
		t.Fatal(err)
	}
	f.stores.Advance(time.Second)
	if err := s.Cancel(t.Context(), topicName, ids[0], ""); err != nil {
		t.Fatal(err)
	}
	f.promote(t)
	if got := bodies(f.contents(t)); slices.Contains(got, "a-0") {
		t.Errorf("promoted %v, want the cancelled message to be gone", got)
	}
}

// Once a write may have taken effect, a later failure must not be reported as one that changed nothing.
func TestFailureAfterLostResponseIsOutcomeUnknown(t *testing.T) {
	changes := map[string]func(context.Context, *Service, queue.DelayedID) error{
		"cancel": func(ctx context.Context, s *Service, id queue.DelayedID) error {
			return s.Cancel(ctx, topicName, id, "")
		},
		"edit": func(ctx context.Context, s *Service, id queue.DelayedID) error {
			_, err := s.Edit(ctx, topicName, id, Edit{Delay: new(30 * time.Second)})
			return err
		},
	}
	for name, change := range changes {
		t.Run(name+"/reads fail", func(t *testing.T) {
			f := newFixture(t, delayedTopic(1))
			id := f.put(t, entrySpec{visible: f.in(60), name: "a"})[0]
			index := record.DelayedKey(f.open(t).ID(), 0, id.Visible, id.Entry).PK
			plan := fault.NewPlan(fault.Options{},
				fault.Rule{Op: "transact", Nth: 1, Fault: fault.FailAfter},
				fault.Rule{Op: "get", Key: record.AttemptKey(cancelReceipts, "").PK, Fault: fault.FailBefore},
				fault.Rule{Op: "get", Key: index, Nth: 2, Times: 2, Fault: fault.FailBefore})
			teststore.WantCode(t, change(t.Context(), f.faultyService(plan), id), queue.CodeOutcomeUnknown)
		})
		t.Run(name+"/attempts are exhausted", func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFixture(t, delayedTopic(1))
				id := f.put(t, entrySpec{visible: f.in(60), name: "a"})[0]
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Fault: fault.Late})
				teststore.WantCode(t, change(t.Context(), f.faultyService(plan), id), queue.CodeOutcomeUnknown)
			})
		})
	}
}

func TestPruneTombstonesAtEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t, delayedTopic(1))
		ids := f.put(t, entrySpec{visible: f.in(60), slots: spread(3), name: "a"})
		for i, delay := range []time.Duration{time.Second, time.Second, 90 * time.Second} {
			if _, err := f.Edit(t.Context(), topicName, ids[i], Edit{Delay: &delay}); err != nil {
				t.Fatal(err)
			}
		}
		f.stores.Advance(time.Second)
		f.promote(t)
		f.stores.Advance(time.Minute)
		_, _, _ = f.faultyService(plan).PromoteAll(t.Context())
		plan.Release()
		f.stores.Must(plan.Recover(func(plan *fault.Plan) error {
			_, _, err := f.faultyService(plan).PromoteAll(t.Context())
			return err
		}))
		// The message that is still waiting keeps its redirect.
		if n := f.redirects(t); n != 1 {
			t.Errorf("got %d redirects, want 1", n)
		}
		if _, err := f.Get(t.Context(), topicName, ids[2]); err != nil {
			t.Error(err)
		}
	}, everyFault()...)
}

// A process whose clock is ahead promotes a message during its cancellation. By the cancelling process's clock the
// message is not due yet, but its absence must not be taken for a successful cancellation.
func TestCancelOvertakenByClockAhead(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	ids := f.put(t, entrySpec{visible: f.in(1), name: "a"})
	fast := f.newService()
	fast.Clock = func() time.Time { return f.stores.Now().Add(2 * time.Second) }
	overtake := func(ctx context.Context) {
		if n, _, err := fast.Promote(ctx, f.open(t), fast.Clock.Millis(), all); n != 1 || err != nil {
			t.Error(n, err)
		}
	}
	plan := fault.NewPlan(fault.Options{Before: overtake}, fault.Rule{Op: "transact", Nth: 1, Fault: fault.Delay})
	if err := f.faultyService(plan).Cancel(t.Context(), topicName, ids[0], ""); err == nil {
		t.Error("a promoted message was reported as cancelled")
	}
}
