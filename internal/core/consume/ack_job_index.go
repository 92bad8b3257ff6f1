package consume

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file adds acks to the job index (docs/internals/results.md#lookups).

// indexer supplies the records which say that the jobs of a job queue have succeeded without a result.
type indexer struct{}

func (indexer) Supply(ctx context.Context, t *Transaction) error {
	if t.Indexed || t.Removed+t.DeadLettered > 0 {
		return nil
	}
	s := t.attempt.planned[0].set.s
	attempts, err := t.Attempts(ctx)
	if err != nil {
		return err
	}
	view, _, err := t.Topic.ViewFor(ctx, t.Subscription)
	if err != nil {
		return err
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
			return msg.Err
		}
		offset := ids[i].Offset
		jobs[i] = record.IndexedJob{Position: uint64(offset), JobDetails: record.JobDetails{Key: string(msg.Key), Attempts: attempts[offset]}}
	}
	index := record.NewResultIndex(t.Subscription, t.Segment, s.Clock.Millis())
	index.Outcome = record.JobsAcknowledged
	t.Ops = append(t.Ops, index.Puts(jobs, s.IDs)...)
	if len(t.Ops) > maxIndexedOps {
		return queue.TooLarge("transaction", maxIndexedOps, int64(len(t.Ops)))
	}
	return nil
}

// maxIndexedOps leaves room in a transaction for the update, the counter and the index of the leaves.
const maxIndexedOps = meta.MaxTransactOps - 10

// Attempts returns the number of the delivery of each message. It reads the cursor record, unless the update was planned from that
// or the cache has the claim, whose number never changes. A claim that the record lacks has no number, and fails the update.
func (t *Transaction) Attempts(ctx context.Context) (_ map[queue.Offset]uint32, err error) {
	cur, planned := t.attempt.Read, t.attempt.planned
	s := planned[0].set.s
	// The first claim stands for all: an update of several is planned from a record that holds each of them.
	lacksClaim := func(cur *record.Cursor) bool { return cur == nil || cur.Claims[planned[0].Claim].Attempt == 0 }
	if lacksClaim(cur) {
		cur = s.RecentCursor(t.Record)
	}
	if lacksClaim(cur) {
		cur, err = s.Cursors.ReadWithRetry(ctx, t.Record)
		if cur == nil {
			return nil, err
		}
	}
	attempts := make(map[queue.Offset]uint32, rangeset.Len(t.Offsets))
	for i := range planned {
		for _, r := range planned[i].offsets() {
			for offset := r.Lo; offset < r.Hi; offset++ {
				attempts[offset] = cur.Claims[planned[i].Claim].Attempt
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
