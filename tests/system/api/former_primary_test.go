package api

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// A process can still read from a primary whose synchronous standby was promoted. Its errors must let clients retry elsewhere.
func TestFormerPrimaryDoesNotRejectWhatItsSuccessorIssued(t *testing.T) {
	withFailovers(t, 1, func(t *testing.T, fx *failoverFixture) {
		fx.Subscribe(ordersTopic, "s", topics.SubscriptionConfig{})
		store := fault.NewReplicated(fx.database.Clone(), fx.database.Clone())
		store.DisconnectAfter(0)
		former := fx.NewProcess(fx.onPrimary(store))
		read := func(segment queue.SegmentID, offset queue.Offset) error {
			_, err := former.LogRead.Records(fx.ctx, logread.RecordsRequest{Topic: ordersTopic, Segment: segment, Offset: offset})
			return err
		}

		fx.promote(fx.database)
		fx.sendUnique(1)
		inOldSegment := testsys.Receipts(fx.Claim(ordersTopic, "s", 1))[0]
		fx.Ack(ordersTopic, "s", inOldSegment)
		fx.split(0)
		fx.sendUnique(1)
		inNewSegment := testsys.Receipts(fx.Claim(ordersTopic, "s", 1))[0]

		teststore.WantCode(t, read(inOldSegment.Segment, inOldSegment.Hi), queue.CodeUnavailable)
		teststore.WantCode(t, read(inNewSegment.Segment, 0), queue.CodeUnavailable)
		_, err := former.Consume.Ack(fx.ctx, ordersTopic, "s", []queue.Receipt{inNewSegment})
		teststore.WantCode(t, err, queue.CodeOutcomeUnknown)
		m, sub, err := former.Consume.Views.OpenSubscription(fx.ctx, ordersTopic, "s")
		fx.Must(err)
		_, _, err = former.Consume.CurrentReceipt(fx.ctx, m, sub, queue.MessageID{Segment: inNewSegment.Segment})
		teststore.WantCode(t, err, queue.CodeOutcomeUnknown)
	})
}
