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
	// ID changes when the subscription seeks, which invalidates the cursors of the old ID.
	ID queue.SubscriptionID `json:"id"`
	// FirstID, unless empty, is the ID that the subscription had until a seek first kept claims.
	FirstID queue.SubscriptionID `json:"first_id,omitempty"`
	SubscriptionConfig
	// DeadLetterID is the topic that DeadLetterTopic referred to when it was set. Older records have only the name.
	DeadLetterID queue.TopicID `json:"dead_letter_id,omitempty"`
	// DeadLetterScope is the scope of the token that set DeadLetterTopic.
	DeadLetterScope Scope `json:"dead_letter_scope,omitempty"`
	// ResultBinding belongs to ResultTopic, and CompletionBinding to CompletionTopic.
	ResultBinding     Binding `json:"result_binding,omitzero"`
	CompletionBinding Binding `json:"completion_binding,omitzero"`
	// Round is zero unless the subscription has a CompletionTopic.
	Round Round `json:"round,omitzero"`
	// JobQueue is set at creation for the subscription of a job queue. Its jobs can be cancelled and report progress, and every
	// outcome is written to the job index.
	JobQueue bool `json:"job_queue,omitempty"`
	// Start is the start position that the subscription was created with, in canonical text form. It distinguishes a
	// repeated create request from a conflicting one.
	Start string `json:"start,omitempty"`
	// Cut has the first offset that the subscription reads in each segment. A segment that is not in Cut is skipped if
	// its epoch is at most Behind, and read from its first message otherwise. The record therefore does not grow with
	// the topic's history. A purge can raise the offsets past the cursors, whose earlier messages then count as truncated.
	Cut    map[queue.SegmentID]queue.Offset `json:"cut,omitempty"`
	Behind queue.Epoch                      `json:"behind,omitempty"`
	// Drained lists sealed segments that the subscription has fully consumed, so that new processes can skip them. It
	// may be incomplete, at the cost of two reads per missing segment. With OrderedByKey, a segment is listed only
	// after all its predecessors.
	Drained  []queue.SegmentID `json:"drained,omitempty"`
	Created  queue.Millis      `json:"created"`
	Modified queue.Millis      `json:"modified"`
	// Seek is nil unless a seek is under way, and Kept unless claims from before the last one may be live.
	Seek *PendingSeek `json:"seek,omitempty"`
	Kept *KeptClaims  `json:"kept,omitempty"`
	// Paused makes claims return no messages.
	Paused bool `json:"paused,omitempty"`
	// Trigger is nil unless the messages are sent to a target.
	Trigger *Trigger `json:"trigger,omitempty"`

	// Advisory keeps the entries of AdvisorySettings as they were read, so that they count towards its size limit.
	Advisory Advisory `json:"-"`
}

// SubscriptionConfig has the settings of a subscription. Package topics validates them. The fields are stored inline in
// the Subscription.
type SubscriptionConfig struct {
	// SQS is set only by the SQS API.
	SQS *SQSQueue `json:"sqs,omitempty"`
	// Ordering cannot be changed later.
	Ordering Ordering `json:"ordering,omitempty"`
	// VisibilityTimeout is the default for claims.
	VisibilityTimeout time.Duration `json:"visibility_timeout"`
	// MaxDeliveries is how often a message is delivered before it goes to DeadLetterTopic. Either both are set or
	// neither.
	MaxDeliveries   int    `json:"max_deliveries,omitempty"`
	DeadLetterTopic string `json:"dead_letter_topic,omitempty"`
	// MaxInFlight is the maximum number of messages in flight per segment.
	MaxInFlight int `json:"max_in_flight"`
	// Backoff has the delays after the first, second and later failed deliveries. The last delay repeats.
	Backoff []time.Duration `json:"backoff,omitempty"`
	// Filter selects the messages to deliver. A claim marks the other messages as done when it reaches them.
	Filter queue.Filter `json:"filter,omitzero"`
	// Fair lets the messages of other keys overtake those of a key that floods the topic.
	Fair bool `json:"fair,omitempty"`
	// MaxInFlightPerKey allows only this many of a key's oldest unfinished messages to be claimed; 0 means no limit.
	MaxInFlightPerKey int `json:"max_in_flight_per_key,omitempty"`
	// KeepFirstDelivery makes cursors store the time of each message's first delivery.
	KeepFirstDelivery bool `json:"keep_first_delivery,omitempty"`
	// NoIsolation redelivers an expired claim as a whole, instead of in ever smaller runs.
	NoIsolation bool `json:"no_isolation,omitempty"`
	// RateLimit limits the deliveries of the subscription, and RateLimitPerKey those of each key.
	RateLimit       RateLimit `json:"rate_limit,omitzero"`
	RateLimitPerKey RateLimit `json:"rate_limit_per_key,omitzero"`
	// ChainsFrom is set when an unordered subscription first gets a RateLimitPerKey, or an update adds or removes its
	// MaxInFlightPerKey. It stays set. The subscription then tracks keys, and its cursors may create chains from this time on.
	// By then, the cached settings of all processes have expired.
	ChainsFrom queue.Millis `json:"chains_from,omitempty"`
	// ResultTopic receives the results of the jobs. ResultLookup is how long they can be looked up by a job's ID.
	ResultTopic  string        `json:"result_topic,omitempty"`
	ResultLookup time.Duration `json:"result_lookup,omitempty"`
	// CompletionTopic receives the announcement of the end, and makes the subscription count its jobs. It cannot be changed later.
	CompletionTopic string `json:"completion_topic,omitempty"`

	AdvisorySettings `json:"-"`
}

// ChainsFromCreation is the ChainsFrom of a subscription that has always tracked keys.
const ChainsFromCreation queue.Millis = 1

// HasRateLimit reports whether the subscription has either of the rate limits.
func (c *SubscriptionConfig) HasRateLimit() bool {
	return c.RateLimit.IsSet() || c.RateLimitPerKey.IsSet()
}

// MixesLeaves reports whether the subscription began to track keys after its creation. Besides chains, its cursors may
// then still have leaves that are ordered by offset.
func (c *SubscriptionConfig) MixesLeaves() bool { return c.ChainsFrom > ChainsFromCreation }

// DeadLetters reports whether messages that were delivered too often go to another topic.
func (c *SubscriptionConfig) DeadLetters() bool {
	return c.MaxDeliveries > 0 && c.DeadLetterTopic != ""
}

// Exhausted reports whether a message with this many deliveries goes to the dead-letter topic instead of being
// delivered again.
func (c *SubscriptionConfig) Exhausted(attempts uint32) bool {
	return c.DeadLetters() && int64(attempts) >= int64(c.MaxDeliveries)
}

// RetryDelay returns how long a message stays hidden after the given delivery attempt has failed.
func (c *SubscriptionConfig) RetryDelay(attempt uint32) time.Duration {
	if len(c.Backoff) == 0 {
		return 0
	}
	return c.Backoff[min(int(max(attempt, 1)), len(c.Backoff))-1]
}

// RedeliverAt returns when the messages in a part of a claim can be claimed again. After the first delivery there is no
// delay, because the usual cause is a stopped consumer. Messages whose claims keep expiring without an excuse may be
// what crashes the consumer, so they back off.
func (c *SubscriptionConfig) RedeliverAt(attempt uint32, p Part) queue.Millis {
	if attempt <= 1 || p.Excuse != 0 || c.Exhausted(attempt) {
		return p.Expires
	}
	return p.Expires.Add(c.RetryDelay(attempt))
}

// StartsAfter reports whether a segment, and therefore all its predecessors, lies before the subscription's start.
func (s *Subscription) StartsAfter(seg *Segment) bool {
	if s.Behind == 0 || seg.Epoch > s.Behind {
		return false
	}
	_, read := s.Cut[seg.ID]
	return !read
}

// StartOffset returns the first offset that the subscription reads in a segment with head h.
func (s *Subscription) StartOffset(seg *Segment, h *Head) queue.Offset {
	if s.StartsAfter(seg) {
		return h.Next
	}
	return max(s.Cut[seg.ID], h.Start)
}

// MovedSince reports whether a seek or a purge has moved the subscription since an earlier state.
func (s *Subscription) MovedSince(old *Subscription) bool {
	for id, offset := range s.Cut {
		if offset > old.Cut[id] {
			return true
		}
	}
	return s.ID != old.ID
}

// MaxDrained is the maximum length of Subscription.Drained.
const MaxDrained = 1024

// Ordering is the order in which a subscription delivers messages. It never changes.
type Ordering string

// The orderings.
const (
	// OrderingNone delivers messages in roughly commit order.
	OrderingNone Ordering = ""
	// OrderingKey delivers the messages of each key in commit order, one after another.
	OrderingKey Ordering = "key"
)

// OrderedByKey reports whether the messages of each key are delivered in order.
func (s *Subscription) OrderedByKey() bool { return s.Ordering == OrderingKey }

// TracksKeys reports whether messages wait for others with the same key, which requires a chain of leaves per key. Once
// true, the result never changes.
func (c *SubscriptionConfig) TracksKeys() bool {
	return c.Ordering == OrderingKey || c.MaxInFlightPerKey > 0 || c.ChainsFrom != 0
}

// SubscriptionKey returns the key of a subscription.
func SubscriptionKey(topic queue.TopicID, name string) meta.Key {
	return meta.Key{PK: TopicPK(topic), SK: SubscriptionPrefix + name}
}

// Key implements meta.Record.
func (s *Subscription) Key() meta.Key { return SubscriptionKey(s.Topic, s.Name) }

// Kind implements meta.Record.
func (s *Subscription) Kind() meta.Kind { return meta.KindSubscription }

// SQSSubscription is the name of the subscription that makes a topic a queue of the SQS API.
const SQSSubscription = "sqs"

// IsFIFOQueue reports whether the SQS API serves the subscription as a FIFO queue.
func (s *Subscription) IsFIFOQueue() bool { return s.Name == SQSSubscription && s.OrderedByKey() }

// SQSQueue has the SQS queue settings that have no equivalent in the topic or the subscription. Cached maps share the
// value, so it must be copied before a change.
type SQSQueue struct {
	// Attributes uses the attribute names of SQS.
	Attributes map[string]string `json:"attributes,omitempty"`
	Tags       map[string]string `json:"tags,omitempty"`
	// Modified is when attributes were last set.
	Modified queue.Millis `json:"modified,omitempty"`
}

// DedupPerKey reports whether each message group of the queue has its own deduplication IDs. q may be nil.
func (q *SQSQueue) DedupPerKey() bool {
	return q != nil && q.Attributes["DeduplicationScope"] == "messageGroup"
}
