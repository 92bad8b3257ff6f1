package cost

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Triggered is what one subscription's trigger costs in place of its consumer, in US dollars for a million messages. Each produce
// call wakes a dispatcher and is one batch, on one segment without delays. A dispatcher that stays awake costs less.
type Triggered struct {
	// Requests are those to the stores, and the invocations of dispatcher and target.
	Requests float64 `json:"requests_usd_per_million_messages"`
	// Time is the dispatcher's, which waits for the handler.
	Time []DispatcherTime `json:"dispatcher_time"`
}

// DispatcherTime is how long a dispatcher runs for one batch, and what that costs.
type DispatcherTime struct {
	HandlerMillis float64 `json:"handler_ms"`
	Millis        float64 `json:"ms"`
	PerMillion    float64 `json:"usd_per_million_messages"`
}

// handler is a target that takes everything.
type handler struct{ calls, messages int64 }

// Deliver implements trigger.Target.
func (h *handler) Deliver(_ context.Context, b trigger.Batch) trigger.Result {
	h.calls++
	h.messages += int64(len(b.Messages))
	return trigger.Result{}
}

// addTrigger gives a subscription one without internal/engine/trigger, which would wait for other processes by the real clock.
func (v *world) addTrigger(ctx context.Context, of *record.Subscription) error {
	config, err := trigger.Normalize(trigger.Config{Function: "handler", BatchSize: v.call()})
	if err != nil {
		return err
	}
	sub := *of
	sub.Trigger = &record.Trigger{ID: v.ids.ID(), TriggerConfig: config}
	_, err = v.records.Apply(ctx, meta.Put{Record: &sub, Version: meta.NewVersion(v.ids)})
	return err
}

func triggered(ctx context.Context, w Workload) (Triggered, error) {
	w.Batch = min(w.call(), max(1, maxCallBytes/w.Size)) // what fits into one invocation
	w.Segments, w.Groups, w.Delayed, w.API = 1, 1, 0, Native
	v, target := newWorld(w), &handler{}
	if err := v.prepare(ctx); err != nil {
		return Triggered{}, err
	}
	if err := v.addTrigger(ctx, v.topic.Subscriptions[groupName(0)]); err != nil {
		return Triggered{}, err
	}
	v.ready = nil // nobody else claims
	v.consume.Triggers.Target = func(trigger.Config) (trigger.Target, error) { return target, nil }
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	for i := range min(queue.RollRefs, max(4, groupBytes/(w.call()*(w.Size+callHead)))) {
		if err := v.step(ctx, i); err != nil {
			return Triggered{}, err
		}
		v.consume.call(callHead, min(w.call()*(w.Size+callHead), maxCallBytes))
		if err := v.consume.Triggers.Dispatch(ctx, trigger.Event{TopicID: v.topic.ID(), Topic: topicName, Subscription: groupName(0)}); err != nil {
			return Triggered{}, err
		}
	}
	if target.messages != v.messages {
		return Triggered{}, fmt.Errorf("the trigger delivered %d of %d messages", target.messages, v.messages)
	}
	u, a, per := v.consume.used(), Assumed(), million/float64(v.messages)
	out := Triggered{Requests: per * (u.stores().Total + float64(u.Calls+target.calls)*lambdaCall)}
	for _, ms := range []float64{10, 100, 1000} {
		seconds := a.seconds(&u) + float64(target.calls)*(ms+a.InvokeMillis)/1000
		out.Time = append(out.Time, DispatcherTime{ms, 1000 * seconds / float64(u.Calls), per * seconds * a.APIGB * lambdaGBs})
	}
	return out, nil
}
