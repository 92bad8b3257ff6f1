package engine

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// A few failures do not make a redrive wait for the leader's next run, and an outage does not end it.
func TestRedriveRetriesWithinOneRun(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		sent := fx.deadLetters(1)
		id := fx.startRedrive(record.RedriveConfig{})
		runFailing := func(times int) error {
			plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Nth: 1, Times: times, Fault: fault.FailBefore})
			return fx.processOn(fault.Meta(fx.Records, plan)).Redrive.Run(fx.T.Context())
		}
		fx.wantError(runFailing(1000), queue.CodeUnavailable, id)
		fx.Must(runFailing(3))
		fx.wantDelivered("t", "s", sent)
		fx.finishRedrive(id, "done 3/0/0/0")
	})
}

// The subscription starts after segments that contain dead letters.
func TestRedriveKeepsMessagesBeforeItsSubscriptionStart(t *testing.T) {
	withDeadLetterTopic(t, topics.Config{}, func(fx *streamFixture) {
		for i := range 12 { // so that some of them are archived
			fx.deadLetters(2)
			fx.reshape("dead", i)
		}
		fx.Must(fx.Topics.CreateSubscription(fx.T.Context(), "dead", "late", topics.SubscriptionConfig{}, latest()))
		later := fx.deadLetters(2)
		fx.redrive(record.RedriveConfig{}, "done 6/0/0/0")
		fx.wantDelivered("t", "s", later)
	})
}
