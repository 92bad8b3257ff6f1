package logview

import (
	"context"
	"math"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxMatchedRefs limits the indexes that CountMatching reads.
const maxMatchedRefs = 256

// CountMatching counts the messages in ranges that match a subscription's filter, whether or not they can still be delivered.
// ranges must be ascending, disjoint and stored. Without a filter it reads nothing.
//
// It is meant for counting losses, so messages whose headers are unreadable match. Beyond maxMatchedRefs, the same share of
// messages is assumed to match as before.
func CountMatching(
	ctx context.Context, log *segment.Log, head *record.Head, filter queue.HeaderFilter, ranges []record.OffsetRange,
) (uint64, error) {
	var total, examined, excluded uint64
	refs := 0
	for _, r := range ranges {
		total += uint64(r.Len())
		if len(filter) == 0 || refs == maxMatchedRefs || r.Len() == 0 {
			continue
		}
		for loc, err := range log.Refs(ctx, head, r.Lo) {
			if IsUnreadable(err) {
				break
			}
			if err != nil {
				return 0, err
			}
			run := Run{Loc: loc, OffsetRange: record.OffsetRange{Lo: max(r.Lo, loc.Offset), Hi: min(r.Hi, loc.End())}}
			n, err := countExcluded(ctx, log, filter, &run)
			if err != nil {
				return 0, err
			}
			examined += uint64(run.Len())
			excluded += n
			refs++
			if run.Hi == r.Hi || refs == maxMatchedRefs {
				break
			}
		}
	}
	if refs == maxMatchedRefs {
		excluded = uint64(math.Floor(float64(excluded) / float64(examined) * float64(total)))
	}
	return total - excluded, nil
}

// countExcluded counts the messages of a run that are known not to match a filter.
func countExcluded(ctx context.Context, log *segment.Log, filter queue.HeaderFilter, run *Run) (n uint64, _ error) {
	ref := run.Loc.Ref
	if ref.Dropped() { // compaction has removed the messages, so retention cannot lose them
		return uint64(run.Len()), nil
	}
	if ref.Kind == record.RefPayload {
		if !Matches(filter, ref, &IndexEntry{}) {
			n = 1
		}
		return n, nil
	}
	index, _, err := log.IndexAlone(ctx, ref)
	if IsUnreadable(err) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	for _, e := range index.EntriesOf(int(run.firstBatchRecord()), run.Len()) {
		if !Matches(filter, ref, &IndexEntry{Headers: e.Headers}) {
			n++
		}
	}
	return n, nil
}
