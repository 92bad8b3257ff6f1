package backlog

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SkippedBy counts the unfinished messages that a seek would skip. m and moved are the results of
// topics.Service.DryRunSeek. The result has only the counts by state, and UpperBound. Errors are as for Status.
func (s *Service) SkippedBy(ctx context.Context, m *catalog.Map, moved *record.Subscription) (Status, error) {
	e, err := s.count(ctx, m, m.Subscriptions[moved.Name], StatusReads)
	if err != nil {
		return Status{}, err
	}
	for _, c := range e.segments {
		if c.err != nil {
			return Status{}, c.err
		}
	}
	return e.skippedBy(ctx, m.Subscriptions[moved.Name], moved)
}

// CheckSkipsNothing is a topics.SeekCheck that fails with CodeUnfinishedMessages if the seek would skip any.
//
// A segment whose cursor is corrupt does not count, because a seek is the way to replace that cursor.
func (s *Service) CheckSkipsNothing(ctx context.Context, m *catalog.Map, moved *record.Subscription) error {
	sub := m.Subscriptions[moved.Name]
	e, err := s.count(ctx, m, sub, StatusReads)
	if err != nil {
		return err
	}
	skipped, err := e.skippedBy(ctx, sub, moved)
	if n := skipped.Ready + skipped.InFlight + skipped.Delayed; err == nil && n > 0 {
		return e.unfinishedError(n, skipped.UpperBound)
	}
	return err
}

func (e *Examination) unfinishedError(skipped uint64, upperBound bool) error {
	count, earlier := strconv.FormatUint(skipped, 10), "earliest"
	if upperBound {
		count = "up to " + count
	}
	if e.Status.HasOldest {
		earlier = e.Now.Add(-e.Status.OldestAge).String()
	}
	return &queue.Error{
		Op: "seek subscription", Subject: e.sub.Name, Kind: queue.KindConflict, Code: queue.CodeUnfinishedMessages,
		Message: fmt.Sprintf("the seek would skip unfinished messages (%s). To replay without losing them, "+
			"seek to %s, or wait until they are finished. To give them up, set skip_unfinished", count, earlier),
	}
}

// skippedBy counts the messages of sub, which was examined, that lie before the position of moved.
func (e *Examination) skippedBy(ctx context.Context, sub, moved *record.Subscription) (skipped Status, _ error) {
	reads := &readLimit{limit: StatusReads}
	beyondView := e.Status.Ready
	for _, c := range e.segments {
		if c.err != nil {
			continue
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
