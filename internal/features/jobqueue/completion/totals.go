package completion

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Round returns a subscription's round with its totals so far. st is its status, which must have been read before the call. If that
// shows the end, Round first attempts the announcement, for which its caller is probably waiting.
//
// Until the announcement, Totals.Removed is a lower bound. Errors are those of the store.
func (s *Service) Round(ctx context.Context, m *catalog.Map, sub *record.Subscription, st *backlog.Status) (_ record.Round, err error) {
	round := sub.Round
	if st.End && round.Announced == 0 {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		latest, _, err := s.drainAndAnnounce(ctx, m, sub)
		s.logFailure(ctx, m, sub, err)
		if latest.ID == round.ID {
			round = latest
		}
	}
	if round.Announced == 0 {
		round.Totals, err = s.totals(ctx, m, sub, st)
	}
	return round, err
}

// totals reads the counters last. A job that finishes meanwhile is then both unfinished and counted, and never taken for removed.
func (s *Service) totals(ctx context.Context, m *catalog.Map, sub *record.Subscription, st *backlog.Status) (record.Totals, error) {
	appended, err := s.Catalog.CountOffsets(ctx, m, func(segs []*record.Segment) ([]queue.Offset, error) { return s.ends(ctx, m, segs, st) })
	if err != nil {
		return record.Totals{}, err
	}
	sum, err := st.ReadJobCounts(ctx, s.Meta, sub)
	if err != nil {
		return record.Totals{}, err
	}
	accounted := sub.Round.Before + st.Ready + st.InFlight - st.Stopping + st.Delayed + sum.Succeeded + sum.DeadLettered + sum.Cancelled + sum.Foreign
	failed := sum.DeadLettered - min(sum.DeadLettered, sum.Retried)
	totals := record.Totals{
		Succeeded: sum.Succeeded, DeadLettered: failed + sum.DelayedDeadLettered, Cancelled: sum.Cancelled + sum.DelayedCancelled,
		Removed: appended - min(appended, accounted),
	}
	if sub.CancelsByPurge(m.Topic) {
		totals.Cancelled, totals.Removed = totals.Cancelled+totals.Removed, 0
	}
	return totals, nil
}

// ends returns the end of each segment, where possible as the status has seen it. Later messages would seem to be removed.
func (s *Service) ends(ctx context.Context, m *catalog.Map, segs []*record.Segment, st *backlog.Status) (ends []queue.Offset, _ error) {
	seen := make(map[queue.SegmentID]queue.Offset, len(st.Segments))
	for _, seg := range st.Segments {
		seen[seg.Segment] = seg.End
	}
	unseen := slices.DeleteFunc(slices.Clone(segs), func(seg *record.Segment) bool {
		end, ok := seen[seg.ID]
		if ok {
			ends = append(ends, end)
		}
		return ok || !st.End && m.Segment(seg.ID) != nil // the status left it out, because it is new or damaged
	})
	heads, err := s.Catalog.Heads(ctx, m, unseen)
	if err != nil {
		return nil, err
	}
	for _, h := range heads {
		ends = append(ends, h.Next)
	}
	return ends, nil
}
