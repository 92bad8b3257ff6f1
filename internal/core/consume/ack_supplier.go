package consume

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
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

// Transaction updates records of one cursor, together with the writes of its suppliers.
type Transaction struct {
	Topic        *catalog.Map
	Subscription *record.Subscription
	Segment      queue.SegmentID
	Records      []meta.Key
	// Offsets are the messages, in order.
	Offsets []record.OffsetRange

	// Suppliers set the remaining fields.

	// Ops join the updates. They must be unconditional.
	Ops []meta.Op
	// Commit, unless nil, writes ops as the first ops of a transaction of its own, such as one that appends messages, and returns
	// their results. It makes its own retries, and is repeated only after a conflict of an update or an unknown outcome.
	// After TooLarge, from Commit or from Supply, the records are divided among smaller transactions.
	Commit func(ops []meta.Op) ([]meta.Result, error)
	// Removed and DeadLettered count the acknowledged messages that have not succeeded.
	Removed, DeadLettered int
	// Indexed says that Commit writes the messages' records of the job index.
	Indexed bool

	// attempts has one element for each of Records.
	attempts []*settleAttempt
}

// maxJointRecords leaves room in a Transaction for a LeafDue of each record, and for the usual writes of the suppliers.
const maxJointRecords = (meta.MaxTransactOps - 20) / 2

// maxRecords returns how many records a Transaction may have. Only keys scatter the messages of a request over many records.
func (s *Service) maxRecords(sub *record.Subscription) int {
	switch {
	case !sub.TracksKeys():
		return 1
	case s.TuneForDynamoDB:
		return maxBilledLeaves
	}
	return maxJointRecords
}

// divideUpdates returns the updates of each Transaction, in their order.
//
// A Transaction has at most one leaf in a shard. Those exist while many workers compete, and each has several of a request's messages. The
// results of more would lock so many heads of their topic that the transactions would cancel each other.
func divideUpdates(updates []*recordUpdate, maxRecords int) (groups [][]*recordUpdate) {
	start := 0
	for i, u := range updates {
		end, inShard := i+1, u.cur != nil && u.cur.Shard() != ""
		if inShard || end-start == maxRecords || end == len(updates) {
			groups, start = append(groups, updates[start:end]), end
		}
	}
	return groups
}

// supply joins planned attempts into one Transaction, or marks them as refused.
func supply(ctx context.Context, suppliers []Supplier, updates []*recordUpdate) {
	rs := updates[0].sets[0]
	t := &Transaction{Topic: rs.m, Subscription: rs.sub, Segment: rs.seg.ID}
	counts := make([]int, len(updates))
	for i, u := range updates {
		t.Records, t.attempts = append(t.Records, u.last.Update.Target()), append(t.attempts, &u.last)
		for _, p := range u.last.planned {
			offsets := p.offsets()
			t.Offsets, counts[i] = append(t.Offsets, offsets...), counts[i]+rangeset.Len(offsets)
		}
	}
	t.Offsets = rangeset.Union(t.Offsets)
	var err error
	for i := 0; i < len(suppliers) && err == nil; i++ {
		err = suppliers[i].Supply(ctx, t)
	}
	var joint *cursors.Joint
	if len(t.Ops) > 0 || t.Commit != nil {
		joint = &cursors.Joint{Ops: t.Ops, Commit: t.Commit}
	}
	removed, dead := t.Removed, t.DeadLettered
	for i, u := range updates {
		at := &u.last
		at.Joint, at.records, at.refused, u.Err = joint, t.Records, err != nil, err
		at.removed = min(removed, counts[i])
		at.deadLettered = min(dead, counts[i]-at.removed)
		removed, dead = removed-at.removed, dead-at.deadLettered
	}
}

// AckWith is like Ack, but each update also has the writes of a supplier. The claims of one cursor record share a transaction, and
// if the subscription tracks keys, so may several records of one cursor (see divideUpdates).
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
