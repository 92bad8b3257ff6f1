package trigger

import (
	"context"
	"reflect"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// triggerView is a dispatcher's subscription and trigger as of the last load. The other parts of the dispatcher only read it.
type triggerView struct {
	event   Event
	topic   *topicView
	consume *consume.Service
	// billed is set in a function, which pays for the time that it waits.
	billed bool

	// These fields keep their last values when the trigger is gone, so that its messages can still be settled.
	m        *catalog.Map
	sub      *record.Subscription
	config   Config
	consumer *consume.TriggerService
	// A trigger that is gone or paused is not active.
	active, gone bool
}

// triggerChanges says how a load has changed a triggerView.
type triggerChanges struct {
	// purged is set if claimed messages may have been purged, and reconfigured if the trigger has a new config.
	purged, reconfigured bool
	// unblocked is set if a pause or a rate limit may no longer hold messages back.
	unblocked bool
	// switchedMode is set if the trigger has become asynchronous or synchronous.
	switchedMode bool
}

// load reads the topic, and finds the subscription and its trigger in it.
func (v *triggerView) load(ctx context.Context) (triggerChanges, error) {
	if err := v.topic.load(ctx); err != nil {
		return triggerChanges{}, err
	}
	m, old := v.topic.m, v.sub
	var sub *record.Subscription
	if m != nil {
		sub = m.Subscriptions[v.event.Subscription]
	}
	v.gone = sub == nil || sub.Trigger == nil || old != nil && old.Trigger.ID != sub.Trigger.ID
	if v.gone {
		v.active = false
		return triggerChanges{}, nil
	}
	changes := triggerChanges{reconfigured: true}
	if old != nil {
		changes = triggerChanges{
			purged:       sub.MovedSince(old) || !reflect.DeepEqual(v.m.Topic.Start, m.Topic.Start),
			reconfigured: old.Trigger.Modified != sub.Trigger.Modified,
			unblocked:    !v.active || old.RateLimit != sub.RateLimit || old.RateLimitPerKey != sub.RateLimitPerKey,
			switchedMode: old.Trigger.Mode != sub.Trigger.Mode,
		}
	}
	v.m, v.sub = m, sub
	v.active = !v.topic.holds.stop(m, sub)
	if changes.reconfigured {
		v.config = sub.Trigger.TriggerConfig
		// The claims of a queue are updated by compare-and-swap, so calls that shared one would conflict.
		// The same holds for the starts of jobs.
		v.consumer = consume.NewTriggerService(v.consume, v.topic.pinned, v.config.BatchSize > 1 || v.servesQueue() || v.async())
		if v.async() {
			v.consumer.Views.MaxInlineBytes = min(v.consumer.Views.MaxInlineBytes, queue.MaxInlineJobBytes)
		}
	}
	v.config.BatchSize = batchSize(sub)
	v.config.Concurrency = concurrency(m, sub.Trigger)
	return changes, nil
}

// async reports whether the trigger hands its messages over as jobs.
func (v *triggerView) async() bool { return v.config.Mode == queue.TriggerAsync }

// recreated reports whether the subscription is known to have another trigger by now.
func (v *triggerView) recreated() bool {
	sub := v.topic.pinned.lastMap().Subscriptions[v.sub.Name]
	return sub != nil && sub.Trigger != nil && sub.Trigger.ID != v.sub.Trigger.ID
}

// claimDuration returns the visibility timeout for claims and extensions. A timeout much longer than the target's would
// only delay redelivery when a dispatcher dies.
func (v *triggerView) claimDuration() time.Duration {
	switch {
	case v.async():
		return v.config.JobTimeout
	case appendsToTopic(&v.config): // a claim that expires early causes no duplicate
		return minClaimDuration
	}
	duration := min(max(v.sub.VisibilityTimeout, minClaimDuration), v.config.Timeout+minClaimDuration)
	if v.billed && v.config.Timeout > defaultTimeout {
		return max(duration, unwatchedClaimDuration)
	}
	return duration
}

func (v *triggerView) claimRequest(messages int) consume.ClaimRequest {
	return consume.ClaimRequest{
		Topic: v.m.Name, Subscription: v.sub.Name, Consumer: v.config.ConsumerName(), MaxMessages: messages, Visibility: v.claimDuration(),
	}
}

// expiry returns when the first of the messages exceeds its time to live or the topic's retention, or 0 for never.
func (v *triggerView) expiry(messages ...Message) (first queue.Millis) {
	age := v.m.Topic.Config.Retention.Age
	for i := range messages {
		first = queue.Earlier(first, messages[i].Expires)
		if age > 0 {
			first = queue.Earlier(first, messages[i].retainedFrom.Add(age))
		}
	}
	return first
}
