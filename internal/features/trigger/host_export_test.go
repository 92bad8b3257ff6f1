package trigger

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestHost stands in for a fan-out dispatcher.
type TestHost struct {
	service *Service
	host    *host
	event   Event
}

// NewTestHost returns a host of a topic, which lasts until ctx ends.
func NewTestHost(ctx context.Context, s *Service, m *catalog.Map, deadline queue.Millis, canShare bool) *TestHost {
	e := Event{TopicID: m.ID(), Topic: m.Name}
	topic, unpin := s.pinTopic(e)
	context.AfterFunc(ctx, unpin)
	life := lifetime{stop: ctx.Done(), deadline: deadline}
	return &TestHost{s, s.newHost(topic, life, func(*record.Subscription) bool { return canShare }), e}
}

// Run runs the hosted dispatcher of a subscription.
func (h *TestHost) Run(ctx context.Context, subscription string) (queue.Millis, error) {
	e := h.event
	e.Subscription = subscription
	return h.service.runHosted(ctx, e, h.host)
}

// Poll reads the heads as a fan-out dispatcher does.
func (h *TestHost) Poll(ctx context.Context) error {
	_, err := h.host.newHeadWatcher(h.service, "host", 0).poll(ctx, h.host.topic.lastMap())
	return err
}
