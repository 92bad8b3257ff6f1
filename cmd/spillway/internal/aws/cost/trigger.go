package cost

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Triggered is the cost of consuming one subscription with a trigger instead of a consumer, in US dollars per million
// messages. It assumes one segment, no delays, and that each produce call wakes a dispatcher for one batch. A
// dispatcher that stays awake costs less.
type Triggered struct {
	// Requests is the cost of the store requests and of invoking the dispatcher and the target.
	Requests float64 `json:"requests_usd_per_million_messages"`
	// Time is the dispatcher's run time, including its wait for the handler.
	Time []DispatcherTime `json:"dispatcher_time"`
	// SlowHandlers is the price of that wait for the workload's handlers, if each message has its own call and no calls overlap.
	// It is 0 for handlers that are too fast for the asynchronous mode to pay.
	SlowHandlers float64 `json:"slow_handlers_usd_per_million_messages,omitempty"`
}

// DispatcherTime is a dispatcher's run time and cost for one batch, given the handler's run time.
type DispatcherTime struct {
	HandlerMillis float64 `json:"handler_ms"`
	Millis        float64 `json:"ms"`
	PerMillion    float64 `json:"usd_per_million_messages"`
}

// slowHandler is about the time from which a dispatcher's wait costs more than the further requests of an asynchronous job.
const slowHandler = 2 * time.Second

// handler is a target that accepts every message.
type handler struct{ calls, messages int64 }

// Deliver implements trigger.Target.
func (h *handler) Deliver(_ context.Context, b trigger.Batch) trigger.Result {
	h.calls++
	h.messages += int64(len(b.Messages))
	return trigger.Result{}
}

// addTrigger writes a subscription's trigger directly, because internal/features/trigger would wait for other processes
// in real time.
func (v *simulation) addTrigger(ctx context.Context, of *record.Subscription, config trigger.Config) error {
	config, err := trigger.Normalize(config)
	if err != nil {
		return err
	}
	sub := *of
	sub.Trigger = &record.Trigger{ID: v.ids.ID(), TriggerConfig: config}
	_, err = v.records.Apply(ctx, meta.Put{Record: &sub, Version: meta.NewVersion(v.ids)})
	return err
}

func triggered(ctx context.Context, w Workload) (Triggered, error) {
	w.Batch = min(w.callMessages(), max(1, maxCallBytes/w.Size)) // the batch must fit into one invocation
	w.Segments, w.Groups, w.Delayed, w.API, w.LimitPerKey, w.JobQueue = 1, 1, 0, Native, 0, false
	v, target := newSimulation(w), &handler{}
	if err := v.prepare(ctx); err != nil {
		return Triggered{}, err
	}
	if err := v.addTrigger(ctx, v.topic.Subscriptions[groupName(0)], trigger.Config{Function: "handler", BatchSize: v.callMessages()}); err != nil {
		return Triggered{}, err
	}
	v.ready = nil // only the trigger consumes
	v.consume.Triggers.Target = func(trigger.Config) (trigger.Target, error) { return target, nil }
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	for i := range min(queue.RollRefs, max(4, groupBytes/(w.callMessages()*(w.Size+callOverhead)))) {
		if err := v.step(ctx, i); err != nil {
			return Triggered{}, err
		}
		v.consume.countCall(callOverhead, min(w.callMessages()*(w.Size+callOverhead), maxCallBytes))
		if err := v.consume.Triggers.Dispatch(ctx, trigger.Event{TopicID: v.topic.ID(), Topic: topicName, Subscription: groupName(0)}); err != nil {
			return Triggered{}, err
		}
	}
	if target.messages != v.messages {
		return Triggered{}, fmt.Errorf("the trigger delivered %d of %d messages", target.messages, v.messages)
	}
	u, a, per := v.consume.used(), w.Stack.assumptions(), million/float64(v.messages)
	out := Triggered{Requests: per * (u.stores(w.Stack).Total + float64(u.Calls+target.calls)*lambdaCall)}
	for _, ms := range []float64{10, 100, 1000} {
		seconds := a.seconds(&u) + float64(target.calls)*(ms+a.InvokeMillis)/1000
		out.Time = append(out.Time, DispatcherTime{ms, 1000 * seconds / float64(u.Calls), per * seconds * a.APIGB * lambdaGBs})
	}
	if w.HandlerTime >= slowHandler {
		out.SlowHandlers = million * w.HandlerTime.Seconds() * a.APIGB * lambdaGBs
	}
	return out, nil
}
