package backlog

import (
	"context"
	"sort"

	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A cancelled job stays in its cursor until a claim reaches it, so the status of a job queue leaves out the marked ones.

// readCancelled sets the cancelled jobs among the unfinished ranges of a job queue. It makes a query for each thousand blocks with cancels.
func (s *Service) readCancelled(ctx context.Context, sub *record.Subscription, c *backlogCounter, ranges []unfinishedRange) error {
	span := record.OffsetRange{Lo: queue.MaxOffset}
	for i := range ranges {
		if r := &ranges[i]; r.Lo < r.Hi {
			span.Lo, span.Hi = min(span.Lo, r.Lo), max(span.Hi, r.Hi)
		}
	}
	if !sub.JobQueue || span.Lo >= span.Hi {
		return nil
	}
	blocks := 0
	for marks, err := range s.Cursors.MarksIn(ctx, sub, c.view.ID, span) {
		if err != nil {
			return err
		}
		c.cancelled = cursors.AppendCancelled(c.cancelled, marks)
		blocks++
		if blocks%meta.MaxQueryLimit == 0 && !c.reads.take() {
			c.upperBound = true
			break
		}
	}
	return nil
}

// cancelledIn counts the cancelled jobs from lo to hi.
func (c *backlogCounter) cancelledIn(lo, hi queue.Offset) (n queue.Offset) {
	first := sort.Search(len(c.cancelled), func(i int) bool { return c.cancelled[i].Hi > lo })
	for _, r := range c.cancelled[first:] {
		if r.Lo >= hi {
			break
		}
		n += min(r.Hi, hi) - max(r.Lo, lo)
	}
	return n
}

// endOfCancels returns where the cancelled jobs at the start of r end. Those in flight still count.
func (c *backlogCounter) endOfCancels(r unfinishedRange) queue.Offset {
	i := sort.Search(len(c.cancelled), func(i int) bool { return c.cancelled[i].Hi > r.Lo })
	if r.state == stateInFlight || i == len(c.cancelled) || c.cancelled[i].Lo > r.Lo {
		return r.Lo
	}
	return min(c.cancelled[i].Hi, r.Hi)
}
