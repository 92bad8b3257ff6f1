package lookup

import (
	"context"
	"slices"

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

// indexKeys returns the job's result index, or its promotion index while it has no message ID. keys are those of the records that
// can show its end, and more those of its other records.
func (q *query) indexKeys() (id record.JobIndexID, position uint64, keys, more []meta.Key) {
	if !q.hasJobID() {
		id, position = record.PromotionIndexID(q.topic.ID(), q.delayed), uint64(q.delayed.Index)
		// The redirect is part of the snapshot, because a partly visible edit makes the job appear to be gone.
		return id, position, append(id.Keys(position), record.RedirectKey(q.topic.ID(), q.delayed)), nil
	}
	id, position = record.ResultIndexID(q.sub, q.job.Segment), uint64(q.job.Offset)
	more = []meta.Key{record.RedriveIndexKey(q.sub, q.job)}
	if q.sub.JobQueue {
		more = append(more, record.CancelMarksKey(q.sub, q.job), record.JobProgressKey(q.sub, q.job))
	}
	return id, position, id.Keys(position), more
}

// prefetch reads the records of several jobs together. Neighbours have most of their keys in common.
func (r *request) prefetch(ctx context.Context, jobs []*query) error {
	var all []meta.Key
	for _, q := range jobs {
		_, _, keys, more := q.indexKeys()
		all = append(append(all, keys...), more...)
	}
	items, err := meta.GetDistinct(ctx, r.Meta, all)
	if queue.Is(err, queue.KindCorrupt) { // each job then reads its own records, so that the damage fails only those that need them
		items, err = nil, nil
	}
	for _, q := range jobs {
		q.prefetched = items
	}
	return err
}

// getAll uses the prefetched records only once, because a lookup that starts over needs newer ones.
func (q *query) getAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if q.prefetched == nil {
		return q.Meta.GetAll(ctx, keys)
	}
	items := make([]meta.Item, len(keys))
	for i, key := range keys {
		items[i] = q.prefetched[key]
	}
	q.prefetched = nil
	return items, nil
}

// readIndex reads the records of indexKeys.
func (q *query) readIndex(ctx context.Context) (*snapshot, error) {
	id, position, keys, more := q.indexKeys()
	items, err := q.getAll(ctx, slices.Concat(keys, more))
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

// resultOf is messageOf for a result. A wait often reads a record before it has its offsets, so the results of one ref share the search.
func (r *request) resultOf(ctx context.Context, e entry) (_ queue.MessageID, found bool, _ error) {
	if first, ok := r.resultRefs[e.job.Ref]; ok {
		return queue.MessageID{Segment: e.job.Ref.Segment, Offset: first + queue.Offset(e.job.Index)}, true, nil
	}
	id, found, err := r.messageOf(ctx, e)
	if found {
		r.resultRefs[e.job.Ref] = id.Offset - queue.Offset(e.job.Index)
	}
	return id, found, err
}
