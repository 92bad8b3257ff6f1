package consume

import (
	"context"
)

func (c *call) paused() bool { return c.sub.Paused || c.m.Topic.Paused }

// Purge has a subscription skip all that it has not finished, and ends its claims. It returns how many messages Status counted
// just before. Errors: as Status.
func (s *Service) Purge(ctx context.Context, topic, subscription string) (uint64, error) {
	m, err := s.Topics.Reload(ctx, topic)
	if err != nil {
		return 0, err
	}
	st, err := s.Status(ctx, m.Name, subscription)
	if err != nil {
		return 0, err
	}
	return st.Ready + st.InFlight + st.Delayed, s.Topics.SkipAll(ctx, m, subscription)
}
