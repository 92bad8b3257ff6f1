package backlog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Purge makes a subscription skip all of its unfinished messages. Those in flight are not delivered again, but keep their
// claims, and so their places in the order and the limits. It returns how many messages Status counted just before.
//
// Errors are as for Status, and Conflict with CodeJobsRunning if claims are live in a backlog of very many segments.
func (s *Service) Purge(ctx context.Context, topic, subscription string) (uint64, error) {
	return s.PurgeAndEdit(ctx, topic, subscription, nil)
}

// PurgeAndEdit is Purge with an edit of the config, as in topics.Service.SkipAllAndEdit.
func (s *Service) PurgeAndEdit(ctx context.Context, topic, subscription string, edit func(*record.SubscriptionConfig) error) (uint64, error) {
	m, sub, err := s.Views.ReloadSubscription(ctx, topic, subscription)
	if err != nil {
		return 0, err
	}
	if sub.Seek != nil { // a status would miss the claims that it has moved
		if _, err := s.Topics.FinishSeek(ctx, m, sub); err != nil {
			return 0, err
		}
		return s.PurgeAndEdit(ctx, topic, subscription, edit)
	}
	st, err := s.StatusOf(ctx, m, sub, StatusReads)
	if err != nil {
		return 0, err
	}
	return st.Ready + st.InFlight + st.Delayed, s.purge(ctx, m, sub, st.InFlight > 0, edit)
}

// purge replaces the subscription's cursors if no claim needs them, which frees any number of retries at once. A claim may begin
// meanwhile, so the cursors also stay wherever a forgotten claim would let a second job of its key start, or exceed a concurrency.
func (s *Service) purge(ctx context.Context, m *catalog.Map, sub *record.Subscription, inFlight bool, edit func(*record.SubscriptionConfig) error) error {
	// Forwards and SNS deliveries run no jobs, and may share a cursor group, which knows no position of its members.
	copies := sub.Policy().Forwards || sub.Trigger != nil && sub.Trigger.SNS.Protocol != ""
	if !copies && (inFlight || sub.TracksKeys() || sub.Trigger.IsAsync()) {
		if err := s.Topics.SkipAllKeepingClaims(ctx, m, sub.Name, edit); inFlight || queue.CodeOf(err) != queue.CodeJobsRunning {
			return err
		}
	}
	return s.Topics.SkipAllAndEdit(ctx, m, sub.Name, edit)
}
