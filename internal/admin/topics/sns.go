package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// UpdateSNS changes the settings of a topic that the SNS API has created. edit receives a copy, and may run more than once.
func (s *Service) UpdateSNS(ctx context.Context, m *catalog.Map, edit func(*record.SNSTopic) error) error {
	_, err := meta.Update(ctx, s.meta, s.ids, record.TopicKey(m.ID()), func(old *record.Topic) (*record.Topic, error) {
		if old.State == record.TopicDeleting || old.Config.SNS == nil {
			return nil, catalog.NotFoundError("update topic", m.Name, nil)
		}
		topic := old.Revised(s.clock.Millis())
		topic.Config.SNS = old.Config.SNS.Clone()
		return topic, edit(topic.Config.SNS)
	})
	s.catalog.Invalidate(m.Name)
	if err == nil {
		s.awaitInvalidation(ctx)
	}
	return err
}

// AwaitTrigger completes the creation of a subscription with a trigger. Commits through older Maps wake no trigger, so it
// waits until those have expired, and the caller then wakes the trigger. A retry must call it too, because the first
// attempt may have stopped earlier. It does not wait for a trigger that has been unchanged for some time.
func (s *Service) AwaitTrigger(ctx context.Context, m *catalog.Map, sub *record.Subscription) error {
	if s.clock.Millis().Sub(sub.Trigger.Modified) > 2*catalog.CacheTTL { // one TTL allows for the write and for clock skew
		return nil
	}
	if s.delivered != nil {
		// The relay can miss a process. That process's Map expires while the woken dispatcher still polls the heads.
		s.awaitInvalidation(ctx)
		return nil
	}
	return s.propagate(ctx, m)
}
