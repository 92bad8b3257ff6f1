package backlog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// arrivalRefs limits the refs that CountFinished examines. With a filter, each may cost a read, so StatusReads applies instead.
const arrivalRefs = 4096

// arrivals counts the messages that were appended after a sample.
type arrivals struct {
	// all includes the messages that are not meant for the subscription. unfinished and finished do not.
	all, unfinished, finished uint64
}

// CountFinished returns how many messages the subscription has acknowledged or dead-lettered since an earlier sample. Unlike
// the difference between two samples, it omits those that claims have skipped: messages outside the filter, dropped ones, and
// those of the earlier backlog if they may have expired.
//
// It reads the refs that were appended since, and with a filter their indexes. ok is false if they are too many or unreadable.
func (s *Service) CountFinished(ctx context.Context, e *Examination, earlier Sample) (finished uint64, ok bool) {
	if e.Status.UpperBound || e.Progress.DamagedSegments > 0 {
		return 0, false
	}
	refs := &readLimit{limit: arrivalRefs}
	if len(e.sub.Filter.Headers) > 0 {
		refs.limit = StatusReads
	}
	var a arrivals
	for _, c := range e.segments {
		if c.view.Head.LastAppend < earlier.At {
			continue
		}
		unfinished := c.unfinishedOffsets()
		for loc, err := range s.Views.Log.Since(ctx, c.view.Head, earlier.At) {
			if err != nil {
				return 0, false
			}
			if loc.Ref.VisibleAt() < earlier.At || loc.End() > c.view.Head.Next {
				continue
			}
			if !refs.take() || a.add(ctx, e, c, loc, unfinished) != nil {
				return 0, false
			}
		}
	}
	current := e.Sample()
	// Messages that were appended while the earlier sample was read belong to its backlog too.
	countedTwice := excess(a.all, excess(current.Appended, earlier.Appended))
	finished = a.finished
	if earlier.NextExpiry == 0 || earlier.NextExpiry > e.Now {
		left := excess(earlier.Deliverable+a.unfinished, current.Deliverable)
		finished += excess(left, excess(current.Dropped, earlier.Dropped))
	}
	return excess(finished, countedTwice), true
}

// add counts the messages of one ref.
func (a *arrivals) add(ctx context.Context, e *Examination, c *segmentCount, loc segment.Located, unfinished []record.OffsetRange) error {
	whole := record.OffsetRange{Lo: loc.Offset, Hi: loc.End()}
	a.all += uint64(whole.Len())
	if c.view.Unavailable(loc.Ref, e.Now) && !c.view.ExpiredForReader(loc.Ref) {
		return nil
	}
	matching, err := e.matchingOffsets(ctx, c, loc, whole)
	if err != nil {
		return err
	}
	waiting := uint64(rangeset.Len(rangeset.Intersect(matching, unfinished)))
	a.finished += uint64(rangeset.Len(matching)) - waiting
	if !loc.Ref.Expired(e.Now) {
		a.unfinished += waiting
	}
	return nil
}

// matchingOffsets returns the messages of a run within one ref that match the filter. With a filter, it reads the ref's index.
func (e *Examination) matchingOffsets(
	ctx context.Context, c *segmentCount, loc segment.Located, run record.OffsetRange,
) (matching []record.OffsetRange, _ error) {
	filter := e.sub.Filter.Headers
	if len(filter) == 0 {
		return []record.OffsetRange{run}, nil
	}
	entries, err := c.view.IndexEntries(ctx, loc, run)
	if err != nil {
		return nil, err
	}
	for i, offset := 0, run.Lo; i < len(entries); i, offset = i+1, offset+1 {
		if logview.Matches(filter, loc.Ref, &entries[i]) {
			matching = rangeset.Append(matching, record.OffsetRange{Lo: offset, Hi: offset + 1})
		}
	}
	return matching, nil
}

// unfinishedOffsets returns the offsets that the cursor does not mark as done.
func (c *segmentCount) unfinishedOffsets() []record.OffsetRange {
	var offsets []record.OffsetRange
	for i := range c.ranges {
		offsets = append(offsets, c.ranges[i].OffsetRange)
	}
	return record.JoinRanges(offsets)
}

// excess returns by how much a exceeds b, or 0.
func excess(a, b uint64) uint64 { return a - min(a, b) }
