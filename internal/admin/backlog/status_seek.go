package backlog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SkippedBy counts the unfinished messages that a seek would skip. m and moved are the results of
// topics.Service.DryRunSeek. The result has only the counts by state, and UpperBound. Errors are as for Status.
func (s *Service) SkippedBy(ctx context.Context, m *catalog.Map, moved *record.Subscription) (skipped Status, _ error) {
	sub := m.Subscriptions[moved.Name]
	e, err := s.count(ctx, m, sub, StatusReads)
	if err != nil {
		return Status{}, err
	}
	reads := &readLimit{limit: StatusReads}
	beyondView := e.Status.Ready
	for _, c := range e.segments {
		if c.err != nil {
			return Status{}, c.err
		}
		counter := backlogCounter{view: c.view, reads: reads, filter: sub.Filter.Headers}
		if err := counter.count(ctx, rangesBelow(c.ranges, moved.StartOffset(c.seg, c.view.Head))); err != nil {
			return Status{}, err
		}
		skipped.Ready += counter.byState[stateClaimable]
		skipped.InFlight += counter.byState[stateInFlight]
		skipped.Delayed += counter.byState[stateHidden]
		skipped.UpperBound = skipped.UpperBound || counter.upperBound || c.status.upperBound
		beyondView -= c.status.Ready
	}
	// A status does not read the archived segments far ahead of the subscription. A seek can reach them only by passing
	// the sealed segments before them.
	if beyondView > 0 && moved.Behind > sub.Behind {
		skipped.Ready += beyondView
		skipped.UpperBound = true
	}
	return skipped, nil
}

func rangesBelow(ranges []unfinishedRange, end queue.Offset) (below []unfinishedRange) {
	for _, r := range ranges {
		if r.Lo < end {
			r.Hi = min(r.Hi, end)
			below = append(below, r)
		}
	}
	return below
}
