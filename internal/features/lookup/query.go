package lookup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxAttempts bounds how often one poll starts over because a record has changed. Each of a job's keys is written at most twice.
const maxAttempts = 32

// The details of finished jobs.
const (
	detailNoResult    = "the job was acknowledged without a result or was skipped, or its result_lookup time has passed"
	detailNotStored   = "the job has expired or was removed from its topic, and has no result within the result_lookup time"
	detailFiltered    = "the job is not for this subscription, because of its filter or a redrive"
	detailLookupEnded = "the job's result_lookup time has passed"
	detailResultGone  = "the job had a result, which has expired or was removed from the result topic"
	detailOtherTopic  = "the job's result went to an earlier result topic"
	detailExpired     = "the job expired while it was delayed"
	detailNotDelayed  = "the delayed job was cancelled, replaced or purged, has expired, or became due too long ago or without result_lookup"
	detailJobGone     = "the job was removed from its topic"
)

// query is one call of Get.
type query struct {
	*Service
	req Request
	// job is zero until the promotion of the job delayed has been found.
	job     queue.MessageID
	delayed queue.DelayedID

	results, topic *catalog.Map
	sub            *record.Subscription
	// statusAt is when the subscription and the job's status were last read.
	statusAt queue.Millis
}

// poll returns the job's current state. After a signal, which is usually for another job, it first reads only the index.
func (q *query) poll(ctx context.Context, signaled bool) (out Outcome, _ error) {
	if signaled && q.Clock.Millis().Sub(q.statusAt) < statusInterval {
		index, err := q.readIndex(ctx)
		if err != nil || index.found == nil {
			return q.pending(), err
		}
	}
	barrier := q.Meta.Barrier()
	q.statusAt = q.Clock.Millis()
	if err := q.openSubscription(ctx); err != nil {
		return Outcome{}, err
	}
	err := meta.Retry(ctx, q.IDs, q.req.ID, maxAttempts, func() (err error) {
		if !q.hasJobID() {
			if out, err = q.followPromotion(ctx); err != nil || !q.hasJobID() {
				return err
			}
		}
		out, err = q.readOutcome(ctx)
		return err
	})
	if err != nil || out.State == wire.JobPending {
		return out, err
	}
	return out, barrier.Wait(ctx)
}

func (q *query) hasJobID() bool { return q.job.Segment != "" }

func (q *query) pending() Outcome { return Outcome{State: wire.JobPending, Job: q.job} }

func (q *query) finished(detail string) Outcome {
	return Outcome{State: wire.JobFinished, Job: q.job, Detail: detail}
}

// followPromotion sets q.job if the delayed job has been promoted, and otherwise returns its state.
func (q *query) followPromotion(ctx context.Context) (Outcome, error) {
	// The redirect is part of the snapshot, because a partly visible edit makes the job appear to be gone.
	index, err := q.readIndex(ctx, record.RedirectKey(q.topic.ID(), q.delayed))
	switch {
	case err != nil:
		return Outcome{}, err
	case index.found != nil && index.found.Outcome == record.JobsDeadLettered:
		return Outcome{State: wire.JobDeadLettered}, nil
	case index.found != nil:
		var found bool
		if q.job, found, err = q.messageOf(ctx, index); err != nil || found {
			return Outcome{}, err
		}
		return q.notInLog(index.found, detailJobGone), nil
	}
	switch loc, err := q.Delay.Locate(ctx, q.topic, q.delayed); {
	case delay.IsGone(err):
		return q.finished(detailNotDelayed), q.confirm(ctx, index)
	case err != nil:
		return Outcome{}, err
	case loc.Expired(q.Clock.Millis()):
		return q.finished(detailExpired), q.confirm(ctx, index)
	}
	return q.pending(), nil
}

// readOutcome returns the state of a job that has a message ID.
func (q *query) readOutcome(ctx context.Context) (Outcome, error) {
	index, err := q.readIndex(ctx)
	if err != nil {
		return Outcome{}, err
	}
	if index.found != nil && index.found.Round == q.sub.ID {
		return q.outcomeIn(ctx, index)
	}
	status, err := q.Backlog.MessageStatusIn(ctx, q.topic, q.sub, q.job)
	if err != nil {
		return Outcome{}, err
	}
	detail := detailNoResult
	switch status.State {
	case backlog.MessageFinished:
	case backlog.MessageNotStored:
		detail = detailNotStored
	case backlog.MessageFiltered:
		detail = detailFiltered
	default:
		return q.pending(), nil
	}
	if err := q.confirm(ctx, index); err != nil {
		return Outcome{}, err
	}
	if index.found == nil {
		return q.finished(detail), nil
	}
	// The record is from before a seek. It still applies unless the job has run again.
	if ranAgain, err := q.isInRound(ctx); err != nil || ranAgain && status.State == backlog.MessageFinished {
		return q.finished(detail), err
	}
	return q.outcomeIn(ctx, index)
}

// isInRound reports whether the job is at or after the position of the subscription's latest seek.
func (q *query) isInRound(ctx context.Context) (bool, error) {
	seg, err := q.topic.Find(ctx, q.job.Segment)
	return seg != nil && !q.sub.StartsAfter(seg) && q.job.Offset >= q.sub.Cut[seg.ID], err
}

// outcomeIn returns the outcome that the job's record describes.
func (q *query) outcomeIn(ctx context.Context, index *snapshot) (Outcome, error) {
	switch rec := index.found; {
	case rec.Expires <= q.Clock.Millis(): // stores delete expired records late
		return q.finished(detailLookupEnded), nil
	case rec.Outcome == record.JobsDeadLettered:
		return Outcome{State: wire.JobDeadLettered, Job: q.job}, nil
	case rec.Destination != q.results.ID():
		return q.finished(detailOtherTopic), nil
	}
	id, found, err := q.messageOf(ctx, index)
	if err != nil || !found {
		return q.notInLog(index.found, detailResultGone), err
	}
	result, err := q.readResult(ctx, id)
	// A restore that has split a transaction can give the offset to another result.
	if queue.CodeOf(err) == queue.CodeMessageNotFound || err == nil && result.Source.Ref.ID != index.job.Ref.ID {
		return q.finished(detailResultGone), nil
	}
	return Outcome{State: wire.JobSucceeded, Job: q.job, Result: result}, err
}

// messageOf returns the ID of the message that the job's record leads to.
func (q *query) messageOf(ctx context.Context, index *snapshot) (_ queue.MessageID, found bool, _ error) {
	offset, found, err := q.Views.Log.OffsetOf(ctx, index.found, index.job)
	if !found {
		return queue.MessageID{}, false, err
	}
	return queue.MessageID{Segment: index.job.Ref.Segment, Offset: offset}, true, nil
}

// notInLog returns the state of a job whose record has no offsets, and names a ref that its segment does not have. The record
// may have become visible before the append in its transaction, so a recent one proves nothing.
func (q *query) notInLog(rec *record.JobIndex, detail string) Outcome {
	if q.Clock.Millis().Sub(rec.Written) <= queue.CommitTimeout+queue.ClockSlack {
		return q.pending()
	}
	return q.finished(detail)
}

// readResult reads a message of the result topic. If it comes by reference, its URL shows no other result of its batch.
func (q *query) readResult(ctx context.Context, id queue.MessageID) (*logview.Delivery, error) {
	d, err := q.LogRead.MessageIn(ctx, q.results, id, q.req.BodyBytes)
	if err != nil {
		return nil, err
	}
	if d.Presigned == nil || d.Ref.Kind != record.RefBatch {
		return &d, nil
	}
	run := &logview.Run{Segment: id.Segment, Loc: d.Source, OffsetRange: record.OffsetRange{Lo: id.Offset, Hi: id.Offset + 1}}
	return q.Views.Presign(ctx, run, true)
}

// snapshot is what one read has found under the keys that the job's record can have.
type snapshot struct {
	// found is the job's newest record, or nil. job is its entry there.
	found *record.JobIndex
	job   record.IndexedJob
	// unchanged holds as long as none of the keys has been written.
	unchanged []meta.Op
}

// readIndex reads the result index, or the promotion index while the job has no message ID, together with more keys.
func (q *query) readIndex(ctx context.Context, more ...meta.Key) (*snapshot, error) {
	id, position := record.ResultIndexID(q.sub, q.job.Segment), uint64(q.job.Offset)
	if !q.hasJobID() {
		id, position = record.PromotionIndexID(q.topic.ID(), q.delayed), uint64(q.delayed.Index)
	}
	keys := append(id.Keys(position), more...)
	items, err := q.Meta.GetAll(ctx, keys)
	if err != nil {
		return nil, err
	}
	s := &snapshot{}
	for i, item := range items {
		s.unchanged = append(s.unchanged, meta.Check{Key: keys[i], If: meta.AtOrAbsent(item.Version), Kind: record.KindAt(keys[i])})
		rec, ok := item.Record.(*record.JobIndex)
		if !ok || s.found != nil && !q.isNewer(rec, s.found) {
			continue
		}
		if job, has := rec.Find(position); has {
			s.found, s.job = rec, job
		}
	}
	return s, nil
}

// isNewer compares two records of the job, which has run again after a seek. The current round wins whatever the clocks say.
func (q *query) isNewer(a, b *record.JobIndex) bool {
	if current := a.Round == q.sub.ID; current != (b.Round == q.sub.ID) {
		return current
	}
	return a.Written > b.Written
}

// confirm fails with an error that meta.Retry retries, unless the snapshot is still current. It is a transaction, so unlike a read
// it cannot miss a record of another transaction that has already shown the job as finished.
func (q *query) confirm(ctx context.Context, s *snapshot) error {
	_, err := q.Meta.Transact(ctx, s.unchanged)
	if queue.Is(err, queue.KindOutcomeUnknown) {
		return meta.ErrStale
	}
	return err
}
