package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Supplier adds further writes to the updates that settle messages. Such an update fails unless its claims hold all of its messages,
// so of all transactions that acknowledge a message, at most one takes effect.
type Supplier interface {
	// Supply completes t for one attempt, or refuses its messages with an error. It may be called concurrently for different
	// messages, and several times for the same ones. After a conflict, t has only those that their claims still hold.
	Supply(ctx context.Context, t *Transaction) error
}

// Transaction is an update of one cursor record, together with the writes of its suppliers.
type Transaction struct {
	Topic        *catalog.Map
	Subscription *record.Subscription
	Segment      queue.SegmentID
	Record       meta.Key
	// Offsets are the messages, in order.
	Offsets []record.OffsetRange

	// Suppliers set the remaining fields.

	// Ops join the update. They must be unconditional.
	Ops []meta.Op
	// Commit, unless nil, writes ops as the first ops of a transaction of its own, such as one that appends messages, and returns
	// their results. It makes its own retries, and is repeated only after a conflict of the update or an unknown outcome.
	Commit func(ops []meta.Op) ([]meta.Result, error)
	// Removed and DeadLettered count the acknowledged messages that have not succeeded.
	Removed, DeadLettered int
	// Indexed says that Commit writes the messages' records of the job index.
	Indexed bool

	attempt *settleAttempt
}

// AckWith is like Ack, but each update also has the writes of a supplier. The claims of one cursor record share a transaction.
//
// A receipt whose messages are already done succeeds, even if its transaction can no longer be made. Otherwise it fails with the
// error of Supply or of the Commit, or with CodeJobCancelled, which also ends its claim.
func (s *Service) AckWith(ctx context.Context, topic, subscription string, receipts []queue.Receipt, with Supplier) ([]error, error) {
	a := action{effect: finishes, plan: planAck, supplier: with, ifCancelled: endsAndTells}
	a.alone = a.ackAlone()
	return s.settle(ctx, topic, subscription, receipts, a)
}

// ackAlone returns the settleFunc of an ack that is not coalesced with others.
func (a action) ackAlone() settleFunc {
	return func(ctx context.Context, rs *receiptSet) (*record.Cursor, []record.OffsetRange, error) {
		before, _, err := rs.writeAlone(ctx, a, rs.ranges)
		return before, rs.ackedIn(before), err
	}
}

// suppliers returns those of an action. The recorder comes last, because it reads the outcomes that the other sets.
func (a action) suppliers(sub *record.Subscription) (all []Supplier) {
	if a.alreadyRecorded {
		return nil
	}
	if a.supplier != nil {
		all = append(all, a.supplier)
	}
	if policy := sub.Policy(); a.effect == finishes && (policy.CountsOutcomes || policy.IndexesAcks) {
		all = append(all, recorder{})
	}
	return all
}

// discard makes the messages of an ack count as removed.
type discard struct{}

func (discard) Supply(_ context.Context, t *Transaction) error {
	t.Removed = rangeset.Len(t.Offsets)
	return nil
}
