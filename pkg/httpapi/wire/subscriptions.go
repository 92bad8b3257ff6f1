package wire

import (
	"bytes"
	"encoding/json"
	"math"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// SubscriptionConfig is the body of PUT and PATCH of a subscription, and "config" of its status. In a
// PUT omitted fields take their defaults; in a PATCH they are left unchanged.
type SubscriptionConfig struct {
	// Ordering is OrderingNone, the default, or OrderingKey. Only for PUT.
	Ordering *string `json:"ordering,omitempty"`
	// VisibilityTimeout is queue.MinVisibilityTimeout to queue.MaxVisibilityTimeout, in seconds.
	VisibilityTimeout *float64 `json:"visibility_timeout,omitempty"`
	// MaxDeliveries is 1 to queue.MaxDeliveries if DeadLetterTopic is set, and otherwise 0 for no limit.
	MaxDeliveries   *int    `json:"max_deliveries,omitempty"`
	DeadLetterTopic *string `json:"dead_letter_topic,omitempty"`
	// MaxInFlight is 1 to queue.MaxMaxInFlight, per segment.
	MaxInFlight *int `json:"max_in_flight,omitempty"`
	// Backoff has the delays after the first, second, … failed delivery, in seconds; the last
	// one applies to all further ones. At most queue.MaxBackoffSteps.
	Backoff *[]float64 `json:"backoff,omitempty"`
	// Filter selects the messages that the subscription receives. An empty filter matches all. Filter, Fair and
	// MaxInFlightPerKey are absent from a status if they are unset.
	Filter *queue.Filter `json:"filter,omitempty"`
	// Fair lets the messages of other keys overtake those of a key with a large backlog.
	Fair *bool `json:"fair,omitempty"`
	// MaxInFlightPerKey is 1 to queue.MaxMaxInFlightPerKey, or 0 for no limit. With OrderingNone, the largest
	// limit remains after a PATCH has removed it.
	MaxInFlightPerKey *int `json:"max_in_flight_per_key,omitempty"`
	// Start is where a new subscription starts; "earliest" by default. Only for PUT.
	Start *Position `json:"start,omitempty"`
	// RateLimit limits the deliveries to all consumers together, and RateLimitPerKey those of each key. Messages without
	// a key count only towards RateLimit. A PATCH replaces a limit as a whole, and an empty value removes it. A limit that
	// is unset is absent from a status.
	RateLimit       *RateLimit `json:"rate_limit,omitempty"`
	RateLimitPerKey *RateLimit `json:"rate_limit_per_key,omitempty"`
	// MaxLatency is how long a message may take from becoming due until it is finished, in seconds: queue.MinMaxLatency to
	// queue.MaxMaxLatency, or 0 for queue.DefaultMaxLatency. Only the diagnosis uses it. It is absent from a status if it
	// is unset.
	MaxLatency *float64 `json:"max_latency,omitempty"`
	// BackoffJitter is the largest fraction by which each delay of the backoff is randomly shortened, 0 to 1. Consumers and
	// triggers apply it to their default backoff too. It is absent from a status if it is 0.
	BackoffJitter *float64 `json:"backoff_jitter,omitempty"`
	// ResultTopic receives the results of the jobs. This field and the next two are absent from a status if they are unset.
	ResultTopic *string `json:"result_topic,omitempty"`
	// ResultLookup is how long a result can be looked up by its job's ID, in seconds: queue.MinResultLookup to
	// queue.MaxResultLookup, or 0 for no lookups. It needs ResultTopic.
	ResultLookup *float64 `json:"result_lookup,omitempty"`
	// CompletionTopic receives a Completion when the topic is sealed and all its jobs are finished. It cannot be changed later.
	CompletionTopic *string `json:"completion_topic,omitempty"`
}

// RateLimit allows a number of deliveries in each period. Redeliveries count too.
type RateLimit struct {
	// Deliveries is 1 to queue.MaxRateDeliveries.
	Deliveries int `json:"deliveries,omitempty"`
	// Period is queue.MinRatePeriod to queue.MaxRatePeriod, in seconds; 1 by default.
	Period float64 `json:"period,omitempty"`
	// Burst is how many unused deliveries can be saved up and then made at once. The default is those of one second,
	// rounded up, but at most Deliveries.
	Burst int `json:"burst,omitempty"`
}

// The orderings of a subscription.
const (
	// OrderingNone delivers messages approximately in order.
	OrderingNone = "none"
	// OrderingKey delivers the messages of each key in order, one at a time.
	OrderingKey = "key"
)

// The values of Position.Word.
const (
	// Earliest is before the oldest message.
	Earliest = "earliest"
	// Latest is after the newest message.
	Latest = "latest"
)

// Position is a position in a topic: "earliest", "latest", a time, a stream cut (an object with the start offset of
// each segment), a message id, or an offset of a topic that has had one segment only. One of the fields is set.
type Position struct {
	Word    string
	Time    Time
	Cut     map[queue.SegmentID]queue.Offset
	Message queue.MessageID
	Offset  *queue.Offset
	// Saved is the position of a message that a reader has returned. Only a client's reader without a group accepts it.
	Saved string
}

// SavedPositionSeparator separates the parts of Position.Saved. No other form of a position contains it.
const SavedPositionSeparator = "~"

// MarshalJSON implements json.Marshaler.
func (p Position) MarshalJSON() ([]byte, error) {
	switch {
	case p.Saved != "":
		return json.Marshal(p.Saved)
	case p.Cut != nil:
		return json.Marshal(p.Cut)
	case p.Message.Segment != "":
		return json.Marshal(p.Message.String())
	case p.Offset != nil:
		return json.Marshal(*p.Offset)
	case p.Time != 0:
		return json.Marshal(p.Time)
	default:
		return json.Marshal(p.Word)
	}
}

// UnmarshalJSON implements json.Unmarshaler. The error is of KindInvalid.
func (p *Position) UnmarshalJSON(b []byte) error {
	*p = Position{}
	bad := queue.Invalid("start", nil, `must be "earliest", "latest", a time, a message id, an offset, or an object of segment ids and offsets`)
	if bytes.HasPrefix(bytes.TrimSpace(b), []byte("{")) {
		// Decode pointers, because null would otherwise become 0 and replay a segment. A float64 holds every offset
		// exactly, and accepts 10.0.
		var cut map[string]*float64
		if json.Unmarshal(b, &cut) != nil {
			return bad
		}
		p.Cut = make(map[queue.SegmentID]queue.Offset, len(cut))
		for id, offset := range cut {
			if !queue.ValidID(id) || !isOffset(offset) {
				return bad
			}
			p.Cut[queue.SegmentID(id)] = queue.Offset(*offset)
		}
		return nil
	}
	var offset *float64
	if json.Unmarshal(b, &offset) == nil && isOffset(offset) {
		p.Offset = Of(queue.Offset(*offset))
		return nil
	}
	var word string
	if json.Unmarshal(b, &word) != nil {
		return bad
	}
	if word == Earliest || word == Latest {
		p.Word = word
		return nil
	}
	if strings.Contains(word, SavedPositionSeparator) {
		return queue.Invalid("start", nil, "is the saved position of a read, which only the SDKs' readers and spillway read accept, without a group")
	}
	if id, err := queue.ParseMessageID(word); err == nil {
		p.Message = id
		return nil
	}
	m, err := ParseTime("start", word)
	if err != nil {
		return bad
	}
	p.Time = Time(m)
	return nil
}

func isOffset(n *float64) bool {
	return n != nil && *n >= 0 && *n <= float64(queue.MaxOffset) && *n == math.Trunc(*n)
}

// Subscription is the status of a subscription. The counts are absent in a listing.
type Subscription struct {
	Name       string              `json:"name"`
	Topic      string              `json:"topic"`
	CreatedAt  Time                `json:"created_at"`
	ModifiedAt Time                `json:"modified_at"`
	Config     SubscriptionConfig  `json:"config"`
	Status     *SubscriptionStatus `json:"status,omitempty"`
	// Paused is set if the subscription is paused, so that claims return no messages.
	Paused bool `json:"paused,omitempty"`
	// SNS is set if the subscription belongs to an SNS subscriber.
	SNS *SNSSubscriber `json:"sns,omitempty"`
	// Dismissed is set only in the response to a dismissal. It is false if there was nothing to dismiss.
	Dismissed *bool `json:"dismissed,omitempty"`
}

// SubscriptionStatus counts a subscription's messages.
type SubscriptionStatus struct {
	// Ready counts the messages that can be claimed now, or once earlier messages with the same key are acknowledged.
	// InFlight counts claimed messages. Delayed counts messages that were released with a delay that has not passed
	// yet.
	Ready    uint64 `json:"ready"`
	InFlight uint64 `json:"in_flight"`
	Delayed  uint64 `json:"delayed"`
	// ReadyIsUpperBound is set if there were too many messages to check each one, so Ready may include messages that
	// have expired, were dropped or do not match the filter.
	// It is also set if an SNS filter policy has yet to be applied to them.
	ReadyIsUpperBound bool `json:"ready_is_upper_bound,omitempty"`
	// OldestAge is the age of the oldest unacknowledged message, in seconds; absent if there is none.
	OldestAge *float64 `json:"oldest_age,omitempty"`
	// LongestInFlight is the largest PendingMessage.InFlightFor.
	LongestInFlight float64 `json:"longest_in_flight,omitempty"`
	// DroppedUnread is how many messages the topic's retention dropped before the subscription had finished them.
	DroppedUnread uint64 `json:"dropped_unread,omitempty"`
	// Unreadable counts the Ready and Delayed messages whose stored data was missing or damaged when they were last
	// claimed.
	Unreadable uint64          `json:"unreadable,omitempty"`
	Segments   []SegmentCursor `json:"segments"`
	// End is set if the topic is sealed and the subscription has finished all its messages.
	End bool `json:"end,omitempty"`
	// TopicPaused is set if the topic is paused. Claims then return no messages, even if the subscription is not
	// paused.
	TopicPaused bool `json:"topic_paused,omitempty"`
	// DeadLetterBlocked is the reason, such as DeadLetterSealed, why the dead-letter topic accepts no messages.
	// Messages that have exhausted their deliveries then stay in Delayed, and with OrderingKey they block their keys.
	DeadLetterBlocked string `json:"dead_letter_blocked,omitempty"`
	// ResultBlocked is the reason, such as ResultTopicFull or DeadLetterSealed, why the subscription delivers nothing for the
	// sake of its result topic, or ResultStorageFull.
	ResultBlocked string `json:"result_blocked,omitempty"`
	// Totals is set if the subscription has a completion topic, and Completion once the current round's end was announced.
	Totals     *Totals     `json:"totals,omitempty"`
	Completion *Completion `json:"completion,omitempty"`
	Pace
	// Trigger is the health of the subscription's trigger, if it has one.
	Trigger *TriggerHealth `json:"trigger,omitempty"`
	// Problems lists what keeps the subscription from delivering messages, worst first.
	Problems []Problem `json:"problems,omitempty"`
	// Notices are about the attributes of the SQS queue, or of the subscription's SNS topic.
	Notices []Notice `json:"notices,omitempty"`
	// Oldest is the oldest unfinished message. Its key takes a further read, so it is set only if there is a problem.
	Oldest *PendingMessage `json:"oldest,omitempty"`
	// LastClaimAt is when a consumer last claimed messages. It may be a few seconds behind.
	LastClaimAt Time `json:"last_claim_at,omitzero"`
	// Consumers lists up to queue.MaxListedConsumers consumers that have claims or were seen in the last hour, and the trigger.
	// ConsumersUnavailable is a sentence that says why they are unknown. Only the response to a GET has either.
	Consumers            []ConsumerStatus `json:"consumers,omitempty"`
	ConsumersUnavailable string           `json:"consumers_unavailable,omitempty"`
}

// Pace says how fast a subscription finishes its backlog. It is known only for one that has a completion topic or whose topic is
// sealed, while consumers are working, and once they have finished a few messages since the first request for its status.
type Pace struct {
	// FinishRate is in messages a second.
	FinishRate float64 `json:"finish_rate,omitempty"`
	// TimeLeft is how many seconds the unfinished messages take at that rate. It includes the jobs that a backfill has yet to send,
	// but no delayed messages.
	TimeLeft float64 `json:"time_left,omitempty"`
}

// SegmentCursor is a subscription's state in one segment.
type SegmentCursor struct {
	Segment queue.SegmentID `json:"segment"`
	// Floor is the committed offset: all messages below it are acknowledged. Next is the first message that was never
	// claimed. End is the end of the segment.
	Floor    queue.Offset `json:"floor"`
	Next     queue.Offset `json:"next"`
	End      queue.Offset `json:"end"`
	Ready    uint64       `json:"ready"`
	InFlight uint64       `json:"in_flight"`
	Delayed  uint64       `json:"delayed"`
}

// SubscriptionList is a page of subscriptions, by name.
type SubscriptionList struct {
	Subscriptions []Subscription `json:"subscriptions"`
	NextCursor    string         `json:"next_cursor,omitempty"`
}

// SeekRequest is the body of POST seek.
type SeekRequest struct {
	To *Position `json:"to"`
	// SkipUnfinished allows the seek to give up the unfinished messages before To. A seek to Latest needs no permission.
	SkipUnfinished bool `json:"skip_unfinished,omitempty"`
}

// The values of SubscriptionStatus.DeadLetterBlocked.
const (
	DeadLetterSealed  = "sealed"
	DeadLetterFenced  = "fenced"
	DeadLetterDeleted = "deleted"
	// DeadLetterSuspended means that one of the two topics was renamed to a name outside the prefixes of the token that
	// configured the dead-letter topic.
	DeadLetterSuspended = "suspended"
)

// DeadLetterSource is a subscription that sends its dead letters to the topic of the request.
type DeadLetterSource struct {
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
}

// DeadLetterSourceList lists the sources found in one page of topics. It may be empty even if NextCursor is set.
type DeadLetterSourceList struct {
	Sources    []DeadLetterSource `json:"sources"`
	NextCursor string             `json:"next_cursor,omitempty"`
}
