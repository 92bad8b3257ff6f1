package trigger

import (
	"context"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// needsSuccessSaved reports whether a member's stored last success is too old to stand for a delivery at the given time.
func (s *subscriber) needsSuccessSaved(now queue.Millis) bool {
	return elapsed(queue.Millis(s.shared.successSavedAt.Load()), successSaveInterval, now)
}

// saveSuccesses records a delivery in the health of members, which have no dispatcher to do that. If it fails for one, that
// member's next delivery tries again.
func (s *Service) saveSuccesses(ctx context.Context, subs []*subscriber, now queue.Millis) {
	parallel.For(len(subs), func(i int) { subs[i].shared.successSavedAt.Store(int64(s.saveSuccess(ctx, subs[i].Trigger, now))) })
}

// saveSuccess returns the stored last success afterwards, or 0 if that is unknown.
func (s *Service) saveSuccess(ctx context.Context, t *record.Trigger, now queue.Millis) queue.Millis {
	st, err := s.readState(ctx, t.ID)
	if err != nil || st.LastFailure >= now { // the subscriber has left the group and failed since the delivery
		return 0
	}
	if st.LastFailure <= st.LastSuccess && !elapsed(st.LastSuccess, successSaveInterval, now) {
		return st.LastSuccess
	}
	next := st.TriggerState
	next.TriggerHealth = recovered(st.healthOf(t))
	next.Trigger, next.Modified, next.LastSuccess, next.Expires = t.ID, t.Modified, now, now.Add(StateTTL)
	if _, err := s.Meta.Apply(ctx, st.replaceBy(&next, s.IDs)); err != nil {
		return 0
	}
	return now
}
