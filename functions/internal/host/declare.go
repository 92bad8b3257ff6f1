package host

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// declared is this process's progress in applying a list of triggers.
type declared struct {
	triggers []event.Trigger
	began    time.Time
	// pending has the triggers that remain to be applied, and deleted is set once all other declared triggers are gone.
	pending []event.Trigger
	deleted bool
}

// redeclareAfter is the interval for reapplying the triggers, in case someone changed them.
const redeclareAfter = time.Hour

// declare applies the triggers that the stack declares, and continues where the last tick ran out of time. While they are
// unchanged, most ticks make no store call here.
func (h *Host) declare(ctx context.Context, triggers []event.Trigger) (err error) {
	if triggers == nil {
		return nil
	}
	d := declared{triggers: triggers, began: h.clock(), pending: triggers}
	if last := h.declared.Load(); last != nil && reflect.DeepEqual(last.triggers, triggers) &&
		(len(triggers) == 0 || d.began.Sub(last.began) < redeclareAfter) {
		d = *last
	}
	defer h.declared.Store(&d)
	ctx, cancel := halfBudget(ctx)
	defer cancel()
	if !d.deleted {
		d.deleted, err = h.deleteUndeclared(ctx, triggers)
	}
	for attempted := range len(d.pending) {
		t := d.pending[0]
		applyErr := errors.Join(h.subscribe(ctx, t), h.createDestination(ctx, t.Forward), h.System.Triggers.Declare(ctx, declarationOf(t)))
		if ctx.Err() != nil && attempted > 0 {
			break // running out of time is a failure only if it prevents all progress
		}
		d.pending = d.pending[1:]
		if applyErr != nil {
			d.pending = slices.Concat(d.pending, []event.Trigger{t})
			err = errors.Join(err, applyErr)
		}
	}
	if err != nil {
		return fmt.Errorf("apply the stack's triggers: %w", err)
	}
	return nil
}

func (h *Host) deleteUndeclared(ctx context.Context, triggers []event.Trigger) (done bool, _ error) {
	keep := make([]trigger.Declaration, len(triggers))
	for i, t := range triggers {
		keep[i] = declarationOf(t)
	}
	return h.System.Triggers.DeleteUndeclared(ctx, keep)
}

func declarationOf(t event.Trigger) trigger.Declaration {
	t.Config.Topic = t.Forward
	return trigger.Declaration{Topic: t.Topic, Subscription: t.Subscription, Config: t.Config}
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
