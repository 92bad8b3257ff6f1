package host

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// declared records the triggers that this process last applied.
type declared struct {
	triggers []event.Trigger
	at       time.Time
}

// redeclareAfter is the interval for reapplying the triggers, in case someone changed them.
const redeclareAfter = time.Hour

// mustDeclare reports whether the stack's triggers have changed, or are due to be applied again.
func (h *Host) mustDeclare(triggers []event.Trigger) bool {
	last := h.declared.Load()
	same := last != nil && reflect.DeepEqual(last.triggers, triggers)
	return triggers != nil && (!same || len(triggers) > 0 && h.clock().Sub(last.at) >= redeclareAfter)
}

// declare applies the triggers that the stack declares. While they are unchanged, most ticks make no store call here.
func (h *Host) declare(ctx context.Context, triggers []event.Trigger) error {
	if !h.mustDeclare(triggers) {
		return nil
	}
	h.declared.Store(nil)
	ctx, cancel := halfBudget(ctx)
	defer cancel()
	var err error
	all := make([]trigger.Declaration, len(triggers))
	for i, t := range triggers {
		t.Config.Topic = t.Forward
		all[i] = trigger.Declaration{Topic: t.Topic, Subscription: t.Subscription, Config: t.Config}
		err = errors.Join(err, h.subscribe(ctx, t), h.createDestination(ctx, t.Forward))
	}
	if err := errors.Join(err, h.System.Triggers.Declare(ctx, all)); err != nil {
		return fmt.Errorf("apply the stack's triggers: %w", err)
	}
	h.declared.Store(&declared{triggers, h.clock()})
	return nil
}

// subscribe creates a trigger's topic and subscription if they are missing.
func (h *Host) subscribe(ctx context.Context, t event.Trigger) error {
	sub, err := h.System.Topics.Subscription(ctx, t.Topic, t.Subscription)
	if err == nil && t.Ordered && sub.Ordering != record.OrderingKey {
		return fmt.Errorf("%s/%s is declared as ordered, and exists without ordering", t.Topic, t.Subscription)
	}
	if !queue.Is(err, queue.KindNotFound) {
		return err
	}
	if queue.CodeOf(err) == queue.CodeTopicNotFound {
		if _, _, err := h.System.Topics.Create(ctx, t.Topic, topics.Config{}); err != nil {
			return err
		}
	}
	var config topics.SubscriptionConfig
	if t.Ordered {
		config.Ordering = record.OrderingKey
	}
	_, _, err = h.System.Topics.CreateSubscription(ctx, t.Topic, t.Subscription, config, topics.Start{})
	return err
}

// createDestination creates the destination of a forward if it is missing. The name is empty for other triggers.
func (h *Host) createDestination(ctx context.Context, name string) error {
	if name == "" {
		return nil
	}
	_, err := h.System.Topics.Reload(ctx, name)
	if queue.CodeOf(err) == queue.CodeTopicNotFound {
		_, _, err = h.System.Topics.Create(ctx, name, topics.Config{})
	}
	return err
}
