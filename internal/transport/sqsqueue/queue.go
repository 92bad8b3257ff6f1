// Package sqsqueue has the rules for adding messages to an SQS queue: its size limit, delay and deduplication. It also
// purges one. The SQS API, the native API and the queue subscribers of SNS topics share it.
//
// Invariant: the messages of a FIFO group get increasing sequence numbers, even while the queue's delay changes.
//
// Validating requests is the job of internal/transport/sqsapi.
package sqsqueue

import (
	"context"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// MaxMessageBytes bounds a message with its attributes.
	MaxMessageBytes = 1 << 20
	// MaxDelaySeconds is the longest delay of a message or a queue.
	MaxDelaySeconds = 900
	// PropagationTime is how long it takes all processes to see a change: the lifetime of a cached map, plus one second
	// for the write and for clock skew.
	PropagationTime = 3 * time.Second
)

// The stored attributes that control deduplication. Clients can neither set nor see the two times, which are in Unix
// milliseconds.
const (
	// AttrDedupScope has the value ScopeGroup if each message group has its own deduplication IDs.
	AttrDedupScope = "DeduplicationScope"
	ScopeGroup     = "messageGroup"
	// AttrDedupSince is the time before which deduplication IDs are ignored, because their messages were purged.
	AttrDedupSince = "spillway:dedup-since"
	// AttrScopeChanged is when DeduplicationScope last changed.
	AttrScopeChanged = "spillway:dedup-scope-changed"
)

// Queue is a snapshot of a topic and its subscription record.SQSSubscription.
type Queue struct {
	Map          *catalog.Map
	Subscription *record.Subscription
}

// FIFO reports whether the queue keeps the order of each message group.
func (q Queue) FIFO() bool { return q.Subscription.OrderedByKey() }

// MaxBytes returns the queue's MaximumMessageSize.
func (q Queue) MaxBytes() int { return int(min(q.Map.Topic.Config.MaxMessageBytes, MaxMessageBytes)) }

func (q Queue) attribute(name string) string {
	if q.Subscription.SQS == nil {
		return ""
	}
	return q.Subscription.SQS.Attributes[name]
}

// timeAttribute returns a stored time, or 0 if the attribute is not set.
func (q Queue) timeAttribute(name string) queue.Millis {
	text := q.attribute(name)
	if text == "" {
		return 0
	}
	at, _ := strconv.ParseInt(text, 10, 64) // the SQS API wrote a valid number
	return queue.Millis(at)
}

// DedupPerKey returns the value for produce.Message.DedupPerKey.
func (q Queue) DedupPerKey() bool { return q.Subscription.SQS.DedupPerKey() }

// DedupSince returns the value for produce.Request.DedupSince.
func (q Queue) DedupSince() queue.Millis { return q.timeAttribute(AttrDedupSince) }

// DedupBothScopes reports whether IDs that were used under the other DeduplicationScope may still be within their
// window.
func (q Queue) DedupBothScopes(now queue.Millis) bool {
	changed := q.timeAttribute(AttrScopeChanged)
	return changed != 0 && now < changed.Add(q.Map.Topic.Config.DedupWindow+PropagationTime)
}

// Delay returns the delay for messages that specify none.
//
// A FIFO queue that has ever had a delay keeps one of at least a millisecond, and places new messages behind all
// delayed ones. If new messages were appended at once, they would overtake those and get lower sequence numbers.
func (q Queue) Delay(ctx context.Context, delayed *delay.Service, clock queue.Clock) (time.Duration, error) {
	topic := q.Map.Topic
	if !q.FIFO() || !topic.EverDelayed() || !q.Map.Times().AllowsDelay() {
		return topic.Config.DefaultDelay, nil
	}
	now, wait := clock.Millis(), max(topic.Config.DefaultDelay, time.Millisecond)
	if start := q.DelayStart(); now < start && start <= now.Add(PropagationTime+queue.ClockSlack) { // a later start is from a wrong clock
		return 0, nil
	}
	last, err := delayed.LastVisible(ctx, q.Map, now.Add(wait), now.Add(MaxDelaySeconds*time.Second+PropagationTime))
	return min(max(wait, (last+1).Sub(now)), topic.Config.MaxDelay), err
}

// DelayStart returns when the first delay of a FIFO queue takes effect, or 0 if there is nothing to wait for. The delay
// must start in all processes at once, or the messages of those that have not seen it would overtake the others.
func (q Queue) DelayStart() queue.Millis {
	if t := q.Map.Topic; q.FIFO() && t.Config.DefaultDelay > 0 && t.DelayedUntil == 0 && t.TimesChanged != 0 {
		return t.TimesChanged.Add(PropagationTime)
	}
	return 0
}

// DelayedMark returns the value of sqsmsg.HeaderDelayed for a message. It is derived from the deduplication ID, if
// there is one, so that duplicates get the same MessageId.
func (q Queue) DelayedMark(position int, m *produce.Message, ids *queue.IDs) string {
	switch {
	case m.DedupID == "":
		return sqsmsg.DelayedMark(position, ids.ID())
	case m.DedupPerKey:
		return sqsmsg.DelayedMark(position, string(q.Map.ID())+m.DedupID+" "+string(m.Key))
	}
	return sqsmsg.DelayedMark(position, string(q.Map.ID())+m.DedupID)
}

// SetHeader sets a header of a message whose Headers may be nil.
func SetHeader(m *produce.Message, name, value string) {
	if m.Headers == nil {
		m.Headers = make(map[string]string)
	}
	m.Headers[name] = value
}
