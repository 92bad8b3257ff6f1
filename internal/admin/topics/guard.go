package topics

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Guard keeps a job queue whole when its topics and its subscription are changed one by one. Its errors refuse the change, and are
// returned unchanged. Its methods are called for all topics and subscriptions, and again after a concurrent change.
type Guard interface {
	// TopicChanged and SubscriptionCreated may complete the new record.
	TopicChanged(ctx context.Context, old, next *record.Topic) error
	SubscriptionCreated(m *catalog.Map, sub *record.Subscription) error
	// CheckConfig is called for a patched config, before its validation.
	CheckConfig(sub *record.Subscription, patched *SubscriptionConfig) error
	// SubscriptionChanged returns ops that join the transaction.
	SubscriptionChanged(ctx context.Context, m *catalog.Map, old, next *record.Subscription) ([]meta.Op, error)
	// BeforeRewind is called before finished messages can be claimed again.
	BeforeRewind(ctx context.Context, sub *record.Subscription) error
}

type noGuard struct{}

func (noGuard) TopicChanged(context.Context, *record.Topic, *record.Topic) error { return nil }
func (noGuard) SubscriptionCreated(*catalog.Map, *record.Subscription) error     { return nil }
func (noGuard) CheckConfig(*record.Subscription, *SubscriptionConfig) error      { return nil }
func (noGuard) BeforeRewind(context.Context, *record.Subscription) error         { return nil }
func (noGuard) SubscriptionChanged(context.Context, *catalog.Map, *record.Subscription, *record.Subscription) ([]meta.Op, error) {
	return nil, nil
}
