package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file adds acks to the job index and the totals (see job_ending.go in package record).

// recorder supplies the writes that say how the messages of an ack have ended.
type recorder struct{}

func (recorder) Supply(ctx context.Context, t *Transaction) (err error) {
	s := t.attempts[0].planned[0].set.s
	succeeded := record.Ending{How: record.EndAcknowledged, Segment: t.Segment, Count: rangeset.Len(t.Offsets) - t.Removed - t.DeadLettered}
	if t.Subscription.Policy().IndexesAcks && !t.Indexed && t.Removed+t.DeadLettered == 0 {
		if succeeded.Jobs, err = s.describeJobs(ctx, t); err != nil {
			return err
		}
	}
	failed := record.Ending{How: record.EndDeadLettered, Count: t.DeadLettered}
	t.Ops = append(t.Ops, record.EndJobs(t.Subscription, t.Records[0], s.Clock.Millis(), s.IDs, succeeded, failed)...)
	if room := maxIndexedOps - 2*(len(t.Records)-1); len(succeeded.Jobs) > 0 && len(t.Ops) > room {
		return queue.TooLarge("transaction", int64(room), int64(len(t.Ops)))
	}
	return nil
}

func (s *Service) describeJobs(ctx context.Context, t *Transaction) ([]record.IndexedJob, error) {
	attempts, err := t.Attempts(ctx)
	if err != nil {
		return nil, err
	}
	view, _, err := t.Topic.ViewFor(ctx, t.Subscription)
	if err != nil {
		return nil, err
	}
	ids := make([]queue.MessageID, 0, rangeset.Len(t.Offsets))
	for _, r := range t.Offsets {
		for offset := r.Lo; offset < r.Hi; offset++ {
			ids = append(ids, queue.MessageID{Segment: t.Segment, Offset: offset})
		}
	}
	jobs := make([]record.IndexedJob, len(ids))
	for i, msg := range s.Views.NewLocator(view).ReadMetadata(ctx, ids) {
		if queue.Retryable(msg.Err) { // a damaged message must not keep its job from ending
			return nil, msg.Err
		}
		jobs[i] = msg.Job(ids[i].Offset, attempts[ids[i].Offset])
	}
	return jobs, nil
}

// maxIndexedOps leaves room in a transaction for one update and the index of the leaves. Each further record takes up to two ops.
const maxIndexedOps = meta.MaxTransactOps - 9

// Attempts returns the number of the delivery of each message. It reads a cursor record, unless its update was planned from that
// or the cache has the claim, whose number never changes. A claim that the record lacks has no number, and fails the update.
func (t *Transaction) Attempts(ctx context.Context) (_ map[queue.Offset]uint32, err error) {
	attempts := make(map[queue.Offset]uint32, rangeset.Len(t.Offsets))
	for n, at := range t.attempts {
		cur, s := at.Read, at.planned[0].set.s
		// The first claim stands for all: an update of several is planned from a record that holds each of them.
		lacksClaim := func(cur *record.Cursor) bool { return cur == nil || cur.Claims[at.planned[0].Claim].Attempt == 0 }
		if lacksClaim(cur) {
			cur = s.RecentCursor(t.Records[n])
		}
		if lacksClaim(cur) {
			cur, err = s.Cursors.ReadWithRetry(ctx, t.Records[n])
			if cur == nil {
				return nil, err
			}
		}
		for _, p := range at.planned {
			for _, r := range p.offsets() {
				for offset := r.Lo; offset < r.Hi; offset++ {
					attempts[offset] = cur.Claims[p.Claim].Attempt
				}
			}
		}
	}
	return attempts, nil
}

// ackInHalves repeats the ack of the receipts whose jobs were too scattered for one transaction, and replaces their errors.
func (s *Service) ackInHalves(ctx context.Context, topic, subscription string, receipts []queue.Receipt, errs []error) {
	var tooLarge []int
	for i, err := range errs {
		if queue.Is(err, queue.KindTooLarge) {
			tooLarge = append(tooLarge, i)
		}
	}
	if len(tooLarge) == 0 || len(receipts) == 1 {
		return
	}
	for positions := range slices.Chunk(tooLarge, (len(tooLarge)+1)/2) {
		half := make([]queue.Receipt, len(positions))
		for i, pos := range positions {
			half[i] = receipts[pos]
		}
		halfErrs, err := s.Ack(ctx, topic, subscription, half)
		for i, pos := range positions {
			errs[pos] = err
			if err == nil {
				errs[pos] = halfErrs[i]
			}
		}
	}
}
