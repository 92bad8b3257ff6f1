package lookup

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file reads the records that can describe one message or delayed ID.

// entry is a job in an index record. rec is nil if there is none.
type entry struct {
	rec *record.JobIndex
	job record.IndexedJob
}

// snapshot is what one read has found about a job.
type snapshot struct {
	// entry is in the job's newest record of the result or promotion index, and redrive in that of the redrive index.
	entry
	redrive  entry
	marks    *record.CancelMarks
	progress *record.JobProgress
	// unchanged holds as long as the job has not ended or left the delayed index.
	unchanged []meta.Op
}

// readIndex reads the result index, or the promotion index while the job has no message ID, together with more keys.
func (q *query) readIndex(ctx context.Context, more ...meta.Key) (*snapshot, error) {
	id, position := record.ResultIndexID(q.sub, q.job.Segment), uint64(q.job.Offset)
	keys := id.Keys(position)
	if !q.hasJobID() {
		id, position = record.PromotionIndexID(q.topic.ID(), q.delayed), uint64(q.delayed.Index)
		// The redirect is part of the snapshot, because a partly visible edit makes the job appear to be gone.
		keys = append(id.Keys(position), record.RedirectKey(q.topic.ID(), q.delayed))
	}
	items, err := q.Meta.GetAll(ctx, append(keys, more...))
	if err != nil {
		return nil, err
	}
	s := &snapshot{}
	for i, key := range keys {
		s.unchanged = append(s.unchanged, meta.Check{Key: key, If: meta.AtOrAbsent(items[i].Version), Kind: record.KindAt(key)})
	}
	for _, item := range items {
		switch rec := item.Record.(type) {
		case *record.CancelMarks:
			s.marks = rec
		case *record.JobProgress:
			s.progress = rec
		case *record.JobIndex:
			switch job, has := rec.Find(position); {
			case !has:
			case rec.JobIndexID != id:
				s.redrive = entry{rec, job}
			case s.rec == nil || q.isNewer(rec, s.rec):
				s.entry = entry{rec, job}
			}
		}
	}
	return s, nil
}

// readJob is readIndex with all other records of a job that has a message ID.
func (q *query) readJob(ctx context.Context) (*snapshot, error) {
	more := []meta.Key{record.RedriveIndexKey(q.sub, q.job)}
	if q.sub.JobQueue {
		more = append(more, record.CancelMarksKey(q.sub, q.job), record.JobProgressKey(q.sub, q.job))
	}
	return q.readIndex(ctx, more...)
}

// isNewer compares two records of the job, which has run again after a seek. The current round wins whatever the clocks say.
func (q *query) isNewer(a, b *record.JobIndex) bool {
	if current := a.Round == q.sub.ID; current != (b.Round == q.sub.ID) {
		return current
	}
	return a.Written > b.Written
}

// wasRedriven reports whether the job, which has ended, continues in another message. After a seek, a redrive may be that of an
// earlier failure.
func (s *snapshot) wasRedriven() bool {
	return s.redrive.rec != nil && (s.rec == nil || s.rec.Outcome == record.JobsDeadLettered && s.redrive.rec.Failed >= s.rec.Committed)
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

// messageOf returns the ID of the message that an entry leads to.
func (s *Service) messageOf(ctx context.Context, e entry) (_ queue.MessageID, found bool, _ error) {
	offset, found, err := s.Views.Log.OffsetOf(ctx, e.rec, e.job)
	if !found {
		return queue.MessageID{}, false, err
	}
	return queue.MessageID{Segment: e.job.Ref.Segment, Offset: offset}, true, nil
}
