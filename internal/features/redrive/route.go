package redrive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// origin identifies where a dead letter failed, according to its headers.
type origin struct {
	topic, subscription string
	segment             queue.SegmentID
}

// originOf also returns the ID that the dead letter had there. It is zero for a delayed message, whose ID names no segment.
func originOf(msg *reroute.Candidate) (from origin, id queue.MessageID) {
	from.topic, _ = msg.Labels.Get(queue.HeaderDeadSourceTopic)
	from.subscription, _ = msg.Labels.Get(queue.HeaderDeadSubscription)
	text, _ := msg.Labels.Get(queue.HeaderDeadSourceID)
	if parsed, err := queue.ParseMessageID(text); err == nil {
		id, from.segment = parsed, parsed.Segment
	}
	return from, id
}

// routeCache holds what a mover has learned about destinations.
type routeCache struct {
	// origins holds the topics that the dead letters of each origin may have come from.
	origins map[origin][]candidate
	// topics holds the Maps that were read since readAt, with nil for a deleted topic. An append based on a stale Map
	// fails its condition.
	topics map[queue.TopicID]*catalog.Map
	readAt queue.Millis
}

// mapTTLMillis is how long the deletion of a subscription may go unnoticed. It is the same as for producers.
const mapTTLMillis = 2000

// route returns the destination of a message. If the message is not to be moved, it returns the zero Destination and
// counts the message in r.
func (mv *mover) route(ctx context.Context, r *record.Redrive, msg *reroute.Candidate) (to reroute.Destination, err error) {
	matched, err := mv.matches(ctx, &r.Filter, msg)
	switch {
	case err != nil:
		return to, err
	case msg.Unreadable:
		err = &permanentError{queue.CodeCorrupt, "the key and headers of the message cannot be read"}
	case !matched:
		r.Unmatched++
		if r.Reason == "" && mv.fromQueue && !mv.dryRun && lacksSelectedSource(&r.Filter, msg) {
			r.Reason = "some messages are unmatched because they have no source. " + oldSNSDeadLetters
		}
	case r.Discard && r.Filter.IDs == nil && reasonOf(msg.Labels) == "":
		// Otherwise, naming the source topic by mistake would drop its backlog.
		err = mv.notDeadLetter("discard it by its ID, or purge the subscription")
	case r.Discard:
		to.Discard = true
	case r.ToID == "":
		to, err = mv.routeToOrigin(ctx, msg)
	default:
		if to.Topic, err = mv.openDestination(ctx, r.To, r.ToID); err != nil {
			return to, err // ends the redrive: no other message could go there either
		}
	}
	if err == nil && to.Topic != nil {
		to.Continues, err = mv.continuedJob(ctx, msg, to)
	}
	if err == nil && to.Topic != nil {
		err = checkRecipients(ctx, msg, to)
	}
	if cause, skipped := errors.AsType[*permanentError](err); skipped {
		r.Skipped, r.Cause, r.Reason = r.Skipped+1, cause.code, cause.text
		return reroute.Destination{}, nil
	}
	return to, err
}

// routeToOrigin returns the subscription in which a message failed, or an error that explains why the message cannot go
// back there.
func (mv *mover) routeToOrigin(ctx context.Context, msg *reroute.Candidate) (to reroute.Destination, err error) {
	from, _ := originOf(msg)
	if named := validTopicName(from.topic) && queue.ValidateSubscriptionName("", from.subscription) == nil; !named {
		return to, mv.noOrigin()
	}
	if topic := move.SNSTopic(msg.Run().Loc.Ref); topic != "" && move.FailedInSNS(msg.Labels) {
		return mv.routeToSubscriber(ctx, topic, from)
	}
	found, err := mv.originTopic(ctx, from, msg.Visible)
	if err != nil {
		return to, err
	}
	to.Subscription = from.subscription
	if found.Topic != "" {
		to.Topic, err = mv.openDestination(ctx, found.Name, found.Topic)
		if cause, ok := errors.AsType[*permanentError](err); ok && cause.code == queue.CodeTopicSealed {
			cause.text += "; name a topic to move the message to"
		}
		if to.Topic == nil || to.Topic.Subscriptions[to.Subscription] != nil {
			return to, err
		}
	}
	if mv.fromFork {
		return to, &permanentError{queue.CodeSubscriptionNotFound, fmt.Sprintf(
			"the subscription %q of the topic %q does not send its dead letters to this fork; redrive the original topic, or name a topic to move the message to",
			from.subscription, from.topic)}
	}
	return to, &permanentError{queue.CodeSubscriptionNotFound, fmt.Sprintf(
		"the subscription %q of the topic %q no longer exists, or has another dead-letter topic now; name a topic to move the message to",
		from.subscription, from.topic)}
}

// noOrigin returns the error for a message whose headers do not say where it failed.
func (mv *mover) noOrigin() error {
	advice := "name a topic to move it to"
	if mv.fromQueue {
		advice += ". " + oldSNSDeadLetters
	}
	return mv.notDeadLetter(advice)
}

// notDeadLetter returns the error for an ordinary message. If the topic has a dead-letter topic, the caller probably
// meant that one, and the advice to move or discard the message would take it from its consumers.
func (mv *mover) notDeadLetter(advice string) error {
	if mv.hasDeadLetterTopic {
		advice = "messages that failed in this topic are in its dead-letter topic"
	}
	return &permanentError{queue.CodeInvalidArgument, "the message is not a dead letter; " + advice}
}

func hasDeadLetterTopic(m *catalog.Map) bool {
	for _, sub := range m.Subscriptions {
		if sub.DeadLetters() {
			return true
		}
	}
	return false
}

// openDestination returns a topic to append to, or an error that explains why it accepts no messages.
func (mv *mover) openDestination(ctx context.Context, name string, id queue.TopicID) (m *catalog.Map, err error) {
	if now := mv.Clock.Millis(); mv.routes.topics == nil || now > mv.routes.readAt+mapTTLMillis {
		mv.routes.topics, mv.routes.readAt = make(map[queue.TopicID]*catalog.Map), now
	}
	m, known := mv.routes.topics[id]
	if !known {
		if m, err = mv.Catalog.OpenID(ctx, name, id); err != nil && !queue.Is(err, queue.KindNotFound) {
			return nil, err
		}
		mv.routes.topics[id] = m
	}
	switch {
	case m == nil:
		return nil, topicDeleted(name)
	case !mv.record.Scope.Destinations().Covers(m.Name):
		return nil, outOfScope("the destination")
	case m.Topic.SealedOrFenced():
		return nil, &permanentError{queue.CodeTopicSealed, sealedMessage(m)}
	}
	return m, nil
}

func sealedMessage(m *catalog.Map) string {
	return fmt.Sprintf("the topic %q is sealed or fenced, and accepts no messages", m.Name)
}

// checkRecipients returns a permanentError if the filters of all subscriptions at the destination would skip the
// message. Moving it would remove the dead letter although nobody would receive it. A topic without subscriptions is
// read as a log, so it accepts every message.
func checkRecipients(ctx context.Context, msg *reroute.Candidate, to reroute.Destination) error {
	recipients := slices.Collect(maps.Keys(to.Topic.Subscriptions))
	if to.Subscription != "" {
		recipients = []string{to.Subscription}
	}
	filterOf := func(name string) queue.HeaderFilter { return to.Topic.Subscriptions[name].Filter.Headers }
	if len(recipients) == 0 || slices.ContainsFunc(recipients, func(name string) bool { return len(filterOf(name)) == 0 }) {
		return nil
	}
	headers, readable, err := msg.HeadersAt(ctx, to)
	switch {
	case err != nil:
		return err
	case !readable:
		return &permanentError{queue.CodeCorrupt, "the key and headers of the message cannot be read"}
	case slices.ContainsFunc(recipients, func(name string) bool { return filterOf(name).Match(headers.Get) }):
		return nil
	case len(recipients) == 1:
		return &permanentError{queue.CodeConflict, fmt.Sprintf(
			"the filter of the subscription %q of the topic %q excludes the message; change the filter, or name another topic to move it to",
			recipients[0], to.Topic.Name)}
	}
	return &permanentError{queue.CodeConflict, fmt.Sprintf(
		"the filters of all subscriptions of the topic %q exclude the message; change a filter, or name another topic to move it to", to.Topic.Name)}
}
