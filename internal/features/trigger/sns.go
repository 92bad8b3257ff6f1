package trigger

import (
	"cmp"
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/snspolicy"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file manages the triggers of SNS subscriptions, and determines their concurrency.

const (
	// EndpointTimeout limits a request to an HTTP subscriber, as on SNS. It leaves part of the trigger's timeout for
	// throttling and for a dead letter.
	EndpointTimeout = 15 * time.Second
	// endpointConcurrency is the default limit for the URL or function of an SNS subscription. Like any trigger, it makes
	// only as many calls as it has messages.
	endpointConcurrency = 100
	// maxThrottleWaitSeconds bounds how long a call waits for its turn under a throttle policy. The wait and the request
	// together must fit into the trigger's timeout.
	maxThrottleWaitSeconds = 10
)

// concurrency returns how many calls of a trigger may be in flight.
func concurrency(m *catalog.Map, t *record.Trigger) int {
	if t.SNS.Protocol == "" || appendsToTopic(&t.TriggerConfig) {
		return cmp.Or(t.SNS.MaxConcurrency, t.Concurrency)
	}
	limit := cmp.Or(t.SNS.MaxConcurrency, endpointConcurrency)
	if rate := throttleRate(m, &t.SNS); rate > 0 && rate < limit {
		return min(limit, rate*maxThrottleWaitSeconds)
	}
	return limit
}

// throttleRate returns the requests per second that an HTTP subscriber's DeliveryPolicy allows, or 0 for any number. The
// target reports invalid policies.
func throttleRate(m *catalog.Map, s *record.SNSSubscription) int {
	if !s.IsHTTP() {
		return 0
	}
	var defaults snspolicy.TopicPolicy
	if topic := m.Topic.Config.SNS; topic != nil {
		defaults, _ = snspolicy.ParseTopic(topic.Attributes["DeliveryPolicy"])
	}
	own, _ := snspolicy.Parse(s.DeliveryPolicy, s.RawMessageDelivery)
	return own.Effective(defaults).Throttle.Rate()
}

// setSNSConcurrency implements Put for a config that has only a concurrency. The trigger keeps its scope, because the
// caller has not been authorized for its endpoint.
func (s *Service) setSNSConcurrency(ctx context.Context, topic, subscription string, limit int) (Trigger, error) {
	m, found, err := s.find(ctx, topic, subscription)
	if err != nil {
		return Trigger{}, err
	}
	if found.Trigger.IsAsync() { // the limit below is not that of its mode
		return Trigger{}, needsOneTarget()
	}
	if err := cmp.Or(queue.Whole("concurrency", limit, 1, MaxConcurrency), topics.CheckScope(ctx, "a trigger", m)); err != nil {
		return Trigger{}, err
	}
	sub, err := s.Topics.EditTrigger(ctx, m, subscription, func(sub *record.Subscription) error {
		if sub.Trigger == nil || sub.Trigger.SNS.Protocol == "" {
			return needsOneTarget()
		}
		t := *sub.Trigger
		t.SNS.MaxConcurrency = limit
		t.Modified = max(s.Clock.Millis(), t.Modified+1)
		sub.Trigger = &t
		return nil
	})
	if err != nil {
		return Trigger{}, err
	}
	s.WakeSubscriber(ctx, m, sub)
	return s.toTrigger(ctx, m, sub), nil
}

// WakeSubscriber wakes the dispatcher of an SNS subscription after its creation or change has reached all processes. The
// dispatcher reads all subscriptions, so in a large topic it is woken only if this one may have messages. Later commits
// wake it themselves.
func (s *Service) WakeSubscriber(ctx context.Context, m *catalog.Map, sub *record.Subscription) {
	if !m.OmitsSubscriptions() || s.mayHaveMessages(ctx, m.Name, sub) {
		s.Waker.OnChanged(m, sub)
	}
}

// mayHaveMessages reads the topic again, because its segments may have been split while the caller waited.
func (s *Service) mayHaveMessages(ctx context.Context, topic string, sub *record.Subscription) bool {
	m, current, err := s.find(ctx, topic, sub.Name)
	if err != nil || current.ID != sub.ID {
		return true
	}
	b, err := s.Backlog.TotalBacklog(ctx, m, current)
	return err != nil || !b.Settled
}
