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
	read     *indexRead
	// mayBeReplaced says that a replay may have written another record in place of the job's.
	mayBeReplaced bool
}

// indexRead names the records of a job: those of its result index, or of its promotion index while it has no message ID, and some more.
type indexRead struct {
	id       record.JobIndexID
	position uint64
	// The first ends of keys are those of the records that can show the job's end.
	keys []meta.Key
	ends int
	// items has the records in the order of keys, once they have been read.
	items []meta.Item
}

func (q *query) newIndexRead() *indexRead {
	if !q.hasJobID() {
		id, position := record.PromotionIndexID(q.topic.ID(), q.delayed), uint64(q.delayed.Index)
		// The redirect is part of the snapshot, because a partly visible edit makes the job appear to be gone.
		keys := append(id.Keys(position), record.RedirectKey(q.topic.ID(), q.delayed))
		return &indexRead{id: id, position: position, keys: keys, ends: len(keys)}
	}
	read := &indexRead{id: record.ResultIndexID(q.sub, q.job.Segment), position: uint64(q.job.Offset)}
	read.keys = read.id.Keys(read.position)
	read.ends = len(read.keys)
	read.keys = append(read.keys, record.RedriveIndexKey(q.sub, q.job))
	if q.sub.JobQueue {
		read.keys = append(read.keys, record.CancelMarksKey(q.sub, q.job), record.JobProgressKey(q.sub, q.job))
	}
	return read
}

// prefetch reads the records of several jobs together. Neighbours have most of their keys in common. It keeps records that are
// prefetched already, unless a change of the subscription has changed their keys.
func (r *request) prefetch(ctx context.Context, jobs []*query) error {
	var keys []meta.Key
	var reads []*indexRead
	for _, q := range jobs {
		read := q.newIndexRead()
		if old := q.prefetched; old == nil || old.items == nil || !slices.Equal(old.keys, read.keys) {
			q.prefetched = read
			reads = append(reads, read)
			keys = append(keys, read.keys...)
		}
	}
	items, err := meta.GetDistinct(ctx, r.Meta, keys)
	if queue.Is(err, queue.KindCorrupt) { // each job then reads its own records, so that the damage fails only those that need them
		return nil
	}
	if err != nil {
		return err
	}
	for _, read := range reads {
		read.items = make([]meta.Item, len(read.keys))
		for i, key := range read.keys {
			read.items[i] = items[key]
		}
	}
	return nil
}

// readIndex reads the job's records. It uses prefetched ones only once, because a lookup that starts over needs newer ones.
func (q *query) readIndex(ctx context.Context) (_ *snapshot, err error) {
	read := q.prefetched
	q.prefetched = nil
	if read == nil || read.items == nil {
		read = q.newIndexRead()
		if read.items, err = q.Meta.GetAll(ctx, read.keys); err != nil {
			return nil, err
		}
	}
	return q.snapshotOf(read), nil
}

func (q *query) snapshotOf(read *indexRead) *snapshot {
	s := &snapshot{read: read}
	for _, item := range read.items {
		switch rec := item.Record.(type) {
		case *record.CancelMarks:
			s.marks = rec
		case *record.JobProgress:
			s.progress = rec
		case *record.JobIndex:
			switch job, has := rec.Find(read.position); {
			case !has:
				s.mayBeReplaced = s.mayBeReplaced || rec.Replayed || len(rec.Submitted) == 0 // older records have neither
			case rec.JobIndexID != read.id:
				s.redrive = entry{rec, job}
			case s.rec == nil || q.isNewer(rec, s.rec):
				s.entry = entry{rec, job}
			}
		}
	}
	return s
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
	unchanged := make([]meta.Op, s.read.ends)
	for i, key := range s.read.keys[:s.read.ends] {
		unchanged[i] = meta.Check{Key: key, If: meta.AtOrAbsent(s.read.items[i].Version), Kind: record.KindAt(key)}
	}
	_, err := q.Meta.Transact(ctx, unchanged)
	if queue.Is(err, queue.KindOutcomeUnknown) {
		return meta.ErrStale
	}
	return err
}

// messageOf returns the ID of the message that an entry leads to.
func (s *Service) messageOf(ctx context.Context, e entry) (_ queue.MessageID, found bool, _ error) {
	offset, found, err := s.Views.OffsetOf(ctx, e.rec, e.job)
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
