package segment

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A transaction learns the offsets of its appends only from its results, so the record.JobIndex records in it name refs.

// maxIndexSearchRefs ends the search for a ref that is no longer there, in a segment that is too busy for a limit by time.
const maxIndexSearchRefs = 100_000

// LocateJobs adds the offsets to the record.JobIndex records that a committed transaction has written. It makes one write if there
// are any. A failure is ignored, because OffsetOf then searches the segment.
func (l *Log) LocateJobs(ctx context.Context, ops []meta.Op, results []meta.Result) {
	switch puts := record.LocateJobs(ops, results, l.ids); len(puts) {
	case 0:
	case 1:
		_, _ = l.meta.Apply(ctx, puts[0])
	default:
		_, _ = l.meta.Transact(ctx, puts)
	}
}

// CompleteJobIndex does what a failed LocateJobs has left undone for one record. It reports whether the record now has its offsets, which
// it cannot get if it is gone or damaged, or if one of its refs is.
func (l *Log) CompleteJobIndex(ctx context.Context, key meta.Key) (located bool, err error) {
	stored, version, err := meta.Fetch[*record.JobIndex](ctx, l.meta, key)
	if err != nil || stored.Located {
		return err == nil, unlessGone(err)
	}
	index := *stored
	index.Located, index.Refs = true, slices.Clone(stored.Refs)
	for i := range index.Refs {
		offset, found, err := l.OffsetOf(ctx, stored, record.IndexedJob{Ref: stored.Refs[i]})
		if !found {
			return false, unlessGone(err)
		}
		index.Refs[i].Offset = offset
	}
	_, err = l.meta.Apply(ctx, meta.Put{Record: &index, If: meta.At(version), Version: meta.NewVersion(l.ids)})
	if _, changed := meta.AsConditionFailed(err); changed { // by the late LocateJobs, or by a transaction with a list of its own
		return true, nil
	}
	return err == nil, err
}

func unlessGone(err error) error {
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindCorrupt) {
		return nil
	}
	return err
}

// OffsetOf returns the offset of the message of a job in index. It makes no store call if the record has its offsets. Otherwise it
// searches the refs that were appended at about the same time, and found is false if the ref is not among them.
func (l *Log) OffsetOf(ctx context.Context, index *record.JobIndex, job record.IndexedJob) (_ queue.Offset, found bool, _ error) {
	if index.Located {
		return job.Ref.Offset + queue.Offset(job.Index), true, nil
	}
	head, err := l.Head(ctx, job.Ref.Segment)
	if queue.Is(err, queue.KindNotFound) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, err
	}
	latest, searched := index.Written.Add(queue.MaxCommitDelay+queue.ClockSlack), 0
	for loc, err := range l.Since(ctx, head, index.Committed) {
		if err != nil {
			return 0, false, err
		}
		if job.Ref.Matches(loc.Ref) {
			return loc.Offset + queue.Offset(job.Index), true, nil
		}
		searched++
		if searched == maxIndexSearchRefs || !loc.Ref.Dropped() && loc.Ref.Created > latest {
			break
		}
	}
	return 0, false, nil
}
