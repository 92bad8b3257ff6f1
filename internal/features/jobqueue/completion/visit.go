package completion

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The last ack is not in the activity index, so the leader polls. It waits a fraction of the time for which nothing has happened, up
// to maxBusyWait while the end can come without a claim, and otherwise up to maxIdleWait.
const (
	waitFraction = 10
	maxBusyWait  = 50 * time.Second // less than the time between two ticks of the leader function
	maxIdleWait  = 15 * time.Minute
)

// Visit announces the end of each subscription of a topic that has reached it, or needs no consumer to reach it. It returns when to
// call it again, or 0 if only a write that the activity index records can give it work.
//
// It makes no store call unless the topic is sealed, has no delayed messages, and has a round that is not announced.
func (s *Service) Visit(ctx context.Context, m *catalog.Map) (next queue.Millis, err error) {
	if !m.Topic.Closed() {
		return 0, nil
	}
	for _, name := range slices.Sorted(maps.Keys(m.Subscriptions)) {
		if sub := m.Subscriptions[name]; sub.AwaitsAnnouncement() {
			at, visitErr := s.visitSubscription(ctx, m, sub)
			next, err = queue.Earlier(next, at), errors.Join(err, visitErr)
		}
	}
	return next, err
}

// OnSealed attempts the announcements of a topic that has just been sealed, because its subscriptions may have finished before.
func (s *Service) OnSealed(ctx context.Context, m *catalog.Map) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, _ = s.Visit(ctx, m) // the seal has succeeded, and the leader reports what keeps failing
}

func (s *Service) visitSubscription(ctx context.Context, m *catalog.Map, sub *record.Subscription) (next queue.Millis, _ error) {
	now := s.Clock.Millis()
	e, err := s.Backlog.Examine(ctx, m, sub, backlog.StatusReads)
	if err != nil {
		return now, err
	}
	st := &e.Status
	mayBeFinished := st.InFlight == 0 && st.Delayed == st.DueDeadLetters && (st.Ready == 0 || st.UpperBound)
	if paused := sub.Paused || m.Topic.Paused; st.End || mayBeFinished && !paused {
		round, more, err := s.drainAndAnnounce(ctx, m, sub)
		switch {
		case errors.Is(err, errBlocked):
		case err != nil, more:
			return now, err
		case round.Announced != 0:
			return 0, nil
		}
	}
	limit := maxIdleWait
	if st.InFlight > 0 {
		limit = maxBusyWait
	}
	idle := now.Sub(max(e.Progress.LastClaim, m.Topic.Modified, sub.Modified))
	return now.Add(min(max(idle/waitFraction, 0), limit)), nil
}

// drainAndAnnounce returns the result of announce, or a zero round if the subscription has not ended. more is as for Drain.
func (s *Service) drainAndAnnounce(ctx context.Context, m *catalog.Map, sub *record.Subscription) (round record.Round, more bool, _ error) {
	end, more, err := s.Consume.Drain(ctx, m, sub)
	if end {
		round, err = s.announce(ctx, m, sub)
	}
	return round, more, err
}
