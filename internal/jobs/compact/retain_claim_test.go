package compact_test

import (
	"context"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// agedOut returns a rig whose topic "one" has three aged-out messages that the compactor has not dropped, and the subscriptions
// "late" and "idle".
func agedOut(t *testing.T) *rig {
	t.Helper()
	r := newRig(t)
	r.create("one", keeping(topics.Retention{Age: time.Hour}))
	r.subscribe("one", "late")
	r.subscribe("one", "idle")
	for range 3 {
		r.send("one", produce.Message{Body: []byte("old")})
	}
	r.pass(70 * time.Minute)
	return r
}

func (r *rig) wantDroppedUnread(subscription string, want uint64) {
	r.t.Helper()
	if st, err := r.sys.Consume.Status(r.t.Context(), "one", subscription); err != nil || st.Dropped != want {
		r.t.Errorf("%s has lost %d messages, %v; want %d", subscription, st.Dropped, err, want)
	}
}

func claimLate(ctx context.Context, sys *system.System) (consume.Claimed, error) {
	return sys.Consume.Claim(ctx, consume.ClaimRequest{Topic: "one", Subscription: "late"})
}

func TestClaimCountsAgedMessages(t *testing.T) {
	r := agedOut(t)
	r.send("one", produce.Message{Body: []byte("new")})
	var reported uint64
	sys := system.New(system.Deps{
		Meta: r.meta, Blob: r.blob, IDs: r.ids, Clock: r.clock, PayloadTTL: true,
		Dropped: func(_ map[record.DropReason]record.Dropped, unread uint64) { reported += unread },
	})
	if got, err := claimLate(t.Context(), sys); err != nil || len(got.Deliveries) != 1 || reported != 3 {
		t.Fatalf("claimed %v, %v; the metric has %d, want 3", got.Deliveries, err, reported)
	}
	r.wantDroppedUnread("late", 3)
	r.run()
	r.wantDroppedUnread("late", 3)
	r.wantDroppedUnread("idle", 3)
}

// TestAgedMessagesAreCountedOnce interrupts a claim, or the compactor, at each of its store calls.
func TestAgedMessagesAreCountedOnce(t *testing.T) {
	claim := func(r *rig, plan *fault.Plan) {
		_, _ = claimLate(t.Context(), r.system(fault.Meta(r.meta, plan), r.blob, r.clock)) // it may fail by the plan
	}
	compactor := func(r *rig, plan *fault.Plan) {
		if _, err := r.compactor(fault.Meta(r.meta, plan), r.blob).Run(t.Context()); err != nil {
			t.Error(err)
		}
		if n := r.retained("one").Dropped[record.DropAge].Messages; n != 3 {
			t.Errorf("the claim kept the compactor from dropping: %d of 3 messages", n)
		}
	}
	take := func(r *rig) { r.take("one", "late", 10) }
	for name, c := range map[string]struct {
		call      func(*rig, *fault.Plan)
		fault     fault.Fault
		meanwhile func(*rig)
	}{
		"drop during claim":  {claim, fault.Delay, func(r *rig) { r.run() }},
		"claim during claim": {claim, fault.Delay, take},
		"claim during drop":  {compactor, fault.Delay, take},
		"failure before":     {claim, fault.FailBefore, func(*rig) {}},
		"failure after":      {claim, fault.FailAfter, func(*rig) {}},
	} {
		t.Run(name, func(t *testing.T) {
			for at, calls := 1, 1; at <= calls; at++ {
				r := agedOut(t)
				plan := fault.NewPlan(fault.Options{Before: func(context.Context) { c.meanwhile(r) }}, fault.Rule{Nth: at, Fault: c.fault})
				c.call(r, plan)
				calls = max(calls, len(plan.Calls()))
				take(r)
				r.hours(1)
				r.wantDroppedUnread("late", 3)
				r.wantDroppedUnread("idle", 3)
			}
		})
	}
}

// TestCachedAgeSkipsNothing: a process that has not seen a raise of the age yet does not pass over the messages that it saves.
func TestCachedAgeSkipsNothing(t *testing.T) {
	r := agedOut(t)
	other := r.system(r.meta, r.blob, r.clock)
	if _, err := other.Topics.Open(t.Context(), "one"); err != nil {
		t.Fatal(err)
	}
	age := 24 * time.Hour
	if _, err := r.sys.Topics.Update(t.Context(), "one", wire.TopicPatch{Retention: &wire.Retention{Age: new(age.Seconds())}}); err != nil {
		t.Fatal(err)
	}
	if got, err := claimLate(t.Context(), other); err != nil || len(got.Deliveries) != 3 {
		t.Errorf("claimed %v, %v; want 3 messages", got.Deliveries, err)
	}
	r.wantDroppedUnread("late", 0)
}

// TestAgedDeadLettersAreCounted: a message that ages out after its last delivery is counted, and a younger one is still moved.
func TestAgedDeadLettersAreCounted(t *testing.T) {
	r := newRig(t)
	r.create("one", keeping(topics.Retention{Age: time.Hour}))
	r.create("dead", topics.Config{})
	config := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "one", "late", config, topics.Start{}); err != nil {
		t.Fatal(err)
	}
	r.send("one", produce.Message{Body: []byte("old")})
	r.pass(40 * time.Minute)
	r.send("one", produce.Message{Body: []byte("new")})
	if got, err := claimLate(t.Context(), r.sys); err != nil || len(got.Deliveries) != 2 {
		t.Fatalf("claimed %v, %v", got.Deliveries, err)
	}
	r.pass(30 * time.Minute)
	r.take("one", "late", 10)
	r.wantDroppedUnread("late", 1)
	if n := len(r.read("dead")); n != 1 {
		t.Errorf("%d dead letters, want 1", n)
	}
}
