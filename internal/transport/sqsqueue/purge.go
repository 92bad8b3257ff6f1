package sqsqueue

import (
	"context"
	"maps"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// CreatedAsQueue reports whether CreateQueue has created a topic.
func CreatedAsQueue(c *topics.Config) bool {
	return c.Attributes[topics.OriginAttribute] == record.SQSSubscription
}

// OwnsTopic reports whether the topic exists only for the queue.
func (q Queue) OwnsTopic() bool {
	return CreatedAsQueue(&q.Map.Topic.Config) && len(q.Map.Subscriptions)+len(q.Map.DamagedSubscriptions) == 1
}

// Purge is PurgeQueue, for both APIs.
type Purge struct {
	Queue
	Backlog *backlog.Service
	Delayed *delay.Service
	// Deletes removes the messages from the topic, with the delayed ones. It requires Queue.OwnsTopic.
	Deletes bool
}

// CountDelayed returns how many delayed messages the purge would delete, and whether there are more.
func (p Purge) CountDelayed(ctx context.Context) (n uint64, more bool, _ error) {
	if !p.Deletes {
		return 0, false, nil
	}
	delayed, more, err := p.Delayed.Count(ctx, p.Map.Name, delay.MaxCounted)
	return uint64(delayed), more, err
}

// Count returns how many messages the queue would lose. Unlike the count of a topic's purge, it omits those that were deleted but are
// still stored.
func (p Purge) Count(ctx context.Context) (n uint64, more bool, _ error) {
	st, err := p.Backlog.StatusOf(ctx, p.Map, p.Subscription, backlog.StatusReads)
	if err != nil {
		return 0, false, err
	}
	n, more, err = p.CountDelayed(ctx)
	return n + st.Ready + st.InFlight + st.Delayed, more, err
}

// Run purges the queue.
func (p Purge) Run(ctx context.Context) (err error) {
	// Take the time first: a message that is sent during the purge may survive it, and must then keep its deduplication ID.
	var edit func(*topics.SubscriptionConfig) error
	if p.FIFO() {
		edit = ForgetDedupIDs(p.Backlog.Clock)
	}
	// On SQS a purge also deletes the messages in flight, which frees their groups at once. The claims stay only for what SQS
	// does not have: the jobs of a trigger, and a limit per key.
	sub := p.Subscription
	keepsClaims := sub.Trigger != nil || sub.MaxInFlightPerKey > 0
	switch {
	case p.Deletes && keepsClaims && sub.TracksKeys(): // a message must stay stored for its claim to hold its key
		if err = p.Delayed.PurgeDelayed(ctx, p.Map.Name); err == nil {
			_, err = p.Backlog.PurgeAndEdit(ctx, p.Map.Name, sub.Name, edit)
		}
	case p.Deletes: // delayed messages belong to the topic
		_, _, err = p.Delayed.Purge(ctx, p.Map.Name, topics.Restart{Subscription: sub.Name, KeepsClaims: keepsClaims, Edit: edit})
	case keepsClaims:
		_, err = p.Backlog.PurgeAndEdit(ctx, p.Map.Name, sub.Name, edit)
	default:
		err = p.Backlog.Topics.SkipAllAndEdit(ctx, p.Map, sub.Name, edit)
	}
	return err
}

// ForgetDedupIDs returns a subscription edit that invalidates the deduplication IDs of all sends so far. It waits for
// the next millisecond, so that the caller's next send is not among them.
func ForgetDedupIDs(clock queue.Clock) func(*topics.SubscriptionConfig) error {
	since := clock.Millis() + 1
	time.Sleep(time.Millisecond)
	return func(c *topics.SubscriptionConfig) error {
		return EditSettings(c, func(stored *record.SQSQueue) error {
			SetTime(stored, AttrDedupSince, since)
			return nil
		})
	}
}

// EditSettings applies edit to a copy of a config's SQS settings, and puts the copy into the config.
func EditSettings(c *topics.SubscriptionConfig, edit func(*record.SQSQueue) error) error {
	edited := &record.SQSQueue{Attributes: map[string]string{}, Tags: map[string]string{}}
	if old := c.SQS; old != nil {
		edited.Modified = old.Modified
		maps.Copy(edited.Attributes, old.Attributes)
		maps.Copy(edited.Tags, old.Tags)
	}
	c.SQS = edited
	return edit(edited)
}

// SetTime stores a time as an attribute.
func SetTime(stored *record.SQSQueue, name string, at queue.Millis) {
	stored.Attributes[name] = strconv.FormatInt(int64(at), 10)
}
