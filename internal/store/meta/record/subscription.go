package record

import (
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Subscription is a named consumer group of a topic.
type Subscription struct {
	Topic queue.TopicID `json:"topic"`
	Name  string        `json:"name"`
	// ID changes when the subscription seeks: cursors of the old id are dead, and so are their
	// receipts.
	ID queue.SubscriptionID `json:"id"`
	SubscriptionConfig
	// DeadLetterID is the topic that DeadLetterTopic named when it was set; older records have the name alone.
	DeadLetterID queue.TopicID `json:"dead_letter_id,omitempty"`
	// DeadLetterScope is that of the token that set DeadLetterTopic.
	DeadLetterScope Scope `json:"dead_letter_scope,omitempty"`
	// Start is what the subscription was created with, in a canonical text, so that the same
	// creation again can be told from another.
	Start string `json:"start,omitempty"`
	// Cut is the first offset that the subscription reads, by segment. Of the segments that are not in it, those made up
	// to the topic's epoch Behind lie before the start and are not read, and later ones are read from their first
	// message. So the record does not grow with the topic's history.
	Cut    map[queue.SegmentID]queue.Offset `json:"cut,omitempty"`
	Behind queue.Epoch                      `json:"behind,omitempty"`
	// Drained are sealed segments that the subscription has consumed to the end, so that new processes skip them. It may
	// lack some, at two reads each. For a Keyed subscription it has a segment only after all its predecessors.
	Drained  []queue.SegmentID `json:"drained,omitempty"`
	Created  queue.Millis      `json:"created"`
	Modified queue.Millis      `json:"modified"`
	// Paused: claims get nothing.
	Paused bool `json:"paused,omitempty"`
	// Trigger is nil unless the messages are sent to a target.
	Trigger *Trigger `json:"trigger,omitempty"`
}

// SubscriptionConfig is what the owner of a subscription sets; internal/engine/topics holds it to its bounds. Its fields are stored
// as the subscription's own.
type SubscriptionConfig struct {
	// SQS is set by the SQS API alone.
	SQS *SQSQueue `json:"sqs,omitempty"`
	// Ordering cannot be changed later.
	Ordering Ordering `json:"ordering,omitempty"`
	// VisibilityTimeout is the default for claims.
	VisibilityTimeout time.Duration `json:"visibility_timeout"`
	// MaxDeliveries is how often a message is delivered before it goes to DeadLetterTopic. Both are set, or neither.
	MaxDeliveries   int    `json:"max_deliveries,omitempty"`
	DeadLetterTopic string `json:"dead_letter_topic,omitempty"`
	// MaxInFlight bounds the messages in flight per segment.
	MaxInFlight int `json:"max_in_flight"`
	// Backoff are the delays after the first, second, … failed delivery, the last one for all further ones.
	Backoff []time.Duration `json:"backoff,omitempty"`
	// Filter selects the messages that are delivered; the others are done when a claim comes to them.
	Filter queue.Filter `json:"filter,omitzero"`
	// Fair lets messages of other keys overtake those of a key that floods.
	Fair bool `json:"fair,omitempty"`
	// MaxInFlightPerKey: only so many of a key's first unfinished messages may be claimed; 0 for any number.
	MaxInFlightPerKey int `json:"max_in_flight_per_key,omitempty"`
	// KeepFirstDelivery has cursors keep the time of each message's first delivery.
	KeepFirstDelivery bool `json:"keep_first_delivery,omitempty"`
	// NoIsolation lets an expired claim come back whole, not in ever smaller runs.
	NoIsolation bool `json:"no_isolation,omitempty"`
}

// DeadLetters reports whether messages that were delivered too often go to another topic.
func (c *SubscriptionConfig) DeadLetters() bool {
	return c.MaxDeliveries > 0 && c.DeadLetterTopic != ""
}

// Exhausted reports whether messages delivered so often go to the dead-letter topic instead of being delivered again.
func (c *SubscriptionConfig) Exhausted(attempts uint32) bool {
	return c.DeadLetters() && int64(attempts) >= int64(c.MaxDeliveries)
}

// RetryDelay is how long messages are hidden after their delivery of that number has failed.
func (c *SubscriptionConfig) RetryDelay(attempt uint32) time.Duration {
	if len(c.Backoff) == 0 {
		return 0
	}
	return c.Backoff[min(int(max(attempt, 1)), len(c.Backoff))-1]
}

// RedeliverAt is when messages may be claimed again whose claim expires, or expired, at that time. After a first delivery that is
// at once: mostly their consumer was stopped. Messages that go on like this may be what stops it.
func (c *SubscriptionConfig) RedeliverAt(attempt uint32, expires queue.Millis) queue.Millis {
	if attempt <= 1 || c.Exhausted(attempt) {
		return expires
	}
	return expires.Add(c.RetryDelay(attempt))
}

// StartsAfter reports whether a segment, and so all its predecessors, lie before the subscription's start.
func (s *Subscription) StartsAfter(seg *Segment) bool {
	if s.Behind == 0 || seg.Epoch > s.Behind {
		return false
	}
	_, read := s.Cut[seg.ID]
	return !read
}

// StartOffset is the first offset that the subscription reads of a segment, whose head is h.
func (s *Subscription) StartOffset(seg *Segment, h *Head) queue.Offset {
	if s.StartsAfter(seg) {
		return h.Next
	}
	return max(s.Cut[seg.ID], h.Start)
}

// MaxDrained bounds a subscription's list of drained segments.
const MaxDrained = 1024

// Ordering says what order a subscription's messages come in. It never changes.
type Ordering string

// The orderings.
const (
	// OrderingNone: about in the order of commits.
	OrderingNone Ordering = ""
	// OrderingKey: those of one key in the order of commits, one after another.
	OrderingKey Ordering = "key"
)

// OrderedByKey reports whether each key's messages come in order.
func (s *Subscription) OrderedByKey() bool { return s.Ordering == OrderingKey }

// TracksKeys reports whether messages wait for others of their key, so that leaves are kept in chains. It never changes.
func (c *SubscriptionConfig) TracksKeys() bool {
	return c.Ordering == OrderingKey || c.MaxInFlightPerKey > 0
}

// SubscriptionKey is the key of a subscription.
func SubscriptionKey(topic queue.TopicID, name string) meta.Key {
	return meta.Key{TopicPK(topic), SubscriptionPrefix + name}
}

// Key implements Record.
func (s *Subscription) Key() meta.Key { return SubscriptionKey(s.Topic, s.Name) }

// Kind implements Record.
func (s *Subscription) Kind() meta.Kind { return meta.KindSubscription }
