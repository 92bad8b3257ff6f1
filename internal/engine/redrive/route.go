package redrive

import (
	"context"
	"errors"
	"fmt"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// origin is what a dead letter's headers say of where it failed.
type origin struct {
	topic, subscription string
	segment             queue.SegmentID
}

// routes is what a job has found out about destinations.
type routes struct {
	// origins are the topics that dead letters may have come from.
	origins map[origin][]candidate
	// topics were read at about read; nil for one that is gone. An append that goes by an old map is refused.
	topics map[queue.TopicID]*topics.Map
	read   queue.Millis
}

// mapLife is for how long the deletion of a subscription may go unseen, in ms: as long as for producers.
const mapLife = 2000

// route says where a message goes, and counts it in r if it stays.
func (j *job) route(ctx context.Context, r *record.Redrive, o *consume.TransferCandidate) (to consume.Destination, err error) {
	switch {
	case o.Unreadable:
		err = &obstacle{queue.CodeCorrupt, "the key and headers of the message cannot be read"}
	case !matches(&r.Filter, o):
		r.Unmatched++
	case r.ToID == "":
		to, err = j.back(ctx, o)
	default:
		if to.Topic, err = j.open(ctx, r.To, r.ToID); err != nil {
			return to, err // ends the redrive: no other message could go there either
		}
	}
	if err == nil && to.Topic != nil {
		err = checkRecipients(ctx, o, to)
	}
	if why, stays := errors.AsType[*obstacle](err); stays {
		r.Skipped, r.Cause, r.Reason = r.Skipped+1, why.code, why.text
		return consume.Destination{}, nil
	}
	return to, err
}

// back finds the subscription that gave a message up, or says why it cannot go there.
func (j *job) back(ctx context.Context, o *consume.TransferCandidate) (to consume.Destination, err error) {
	var from origin
	from.topic, _ = o.Labels.Get(queue.HeaderDeadSourceTopic)
	from.subscription, _ = o.Labels.Get(queue.HeaderDeadSubscription)
	text, _ := o.Labels.Get(queue.HeaderDeadSourceID)
	if id, err := queue.ParseMessageID(text); err == nil { // that of a delayed message names no segment
		from.segment = id.Segment
	}
	if named := queue.ValidateTopicName("", from.topic) == nil && queue.ValidateSubscriptionName("", from.subscription) == nil; !named {
		return to, &obstacle{queue.CodeInvalidArgument, "the message is not a dead letter; name a topic to move it to"}
	}
	found, err := j.originTopic(ctx, from, o.Visible)
	if err != nil {
		return to, err
	}
	if to.Subscription = from.subscription; found.Topic != "" {
		if to.Topic, err = j.open(ctx, found.Name, found.Topic); to.Topic == nil || to.Topic.Subscriptions[to.Subscription] != nil {
			return to, err
		}
	}
	return to, &obstacle{queue.CodeSubscriptionNotFound, fmt.Sprintf(
		"the subscription %q of the topic %q is gone, or has another dead-letter topic now; name a topic to move the message to",
		from.subscription, from.topic)}
}

// open reads a topic to append to, or says why it takes no messages.
func (j *job) open(ctx context.Context, name string, id queue.TopicID) (m *topics.Map, err error) {
	if now := j.Clock.Millis(); j.routes.topics == nil || now > j.routes.read+mapLife {
		j.routes.topics, j.routes.read = make(map[queue.TopicID]*topics.Map), now
	}
	m, known := j.routes.topics[id]
	if !known {
		if m, err = j.Topics.OpenID(ctx, name, id); err != nil && !queue.Is(err, queue.KindNotFound) {
			return nil, err
		}
		j.routes.topics[id] = m
	}
	switch {
	case m == nil:
		return nil, deleted(name)
	case !j.record.Scope.Covers(m.Name):
		return nil, outOfScope("the destination")
	case m.Topic.SealedOrFenced():
		return nil, &obstacle{queue.CodeTopicSealed, barred(m)}
	}
	return m, nil
}

func barred(m *topics.Map) string {
	return fmt.Sprintf("the topic %q is sealed or fenced, and takes no messages", m.Name)
}
