package streams

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// TestRedriveRetriesWithinOneRun: a few failures do not make it wait for the leader's next run, and an outage does not end it.
func TestRedriveRetriesWithinOneRun(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		sent := r.deadLetters(1)
		id := r.startRedrive(record.RedriveConfig{})
		runFailing := func(times int) error {
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Nth: 1, Times: times, Fault: fault.FailBefore})
			return r.process(fault.Meta(r.store, plan)).Redrive.Run(r.t.Context())
		}
		r.refused(runFailing(1000), queue.CodeUnavailable, id)
		r.ok(runFailing(3))
		r.receives("t", "s", sent)
		r.finishes(id, "done 3/0/0/0")
	})
}

// TestRedriveLeavesWhatItsSubscriptionSkipped: the subscription begins after segments that have dead letters.
func TestRedriveLeavesWhatItsSubscriptionSkipped(t *testing.T) {
	redriving(t, topics.Config{}, func(r *rig) {
		for i := range 12 { // so that some of them are archived
			r.deadLetters(2)
			r.reshape("dead", i)
		}
		r.ok(r.Topics.CreateSubscription(r.t.Context(), "dead", "late", topics.SubscriptionConfig{}, latest()))
		later := r.deadLetters(2)
		r.redrive(record.RedriveConfig{}, "done 6/0/0/0")
		r.receives("t", "s", later)
	})
}
