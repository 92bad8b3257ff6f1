package trigger

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Config is the configuration of a trigger. Zero fields take their defaults.
type Config = record.TriggerConfig

// Trigger is a trigger as its owner sees it: Secret is empty.
type Trigger struct {
	Topic, Subscription string
	Config
	HasSecret bool
	// Paused: the subscription or its topic is, or the trigger is Suspended (meta.Scope).
	Paused, Suspended bool
	Created, Modified queue.Millis
	Health            Health
}

// Health is how a trigger does. LastSuccess may be a minute behind, the rest a few seconds. Failures includes the
// rejections, and RetryAt a Retry-After.
type Health struct {
	record.TriggerHealth
	// Lag is how long the oldest message that could be delivered has waited.
	Lag time.Duration
}

// Event asks for a dispatcher. It may be lost or doubled.
type Event struct {
	TopicID queue.TopicID `json:"topic_id"`
	// Topic is a name that the topic has or had.
	Topic        string `json:"topic"`
	Subscription string `json:"subscription"`
}

// Target handles batches. Safe for concurrent use.
type Target interface {
	// Deliver returns by the end of ctx, which has the trigger's Timeout.
	Deliver(ctx context.Context, b Batch) Result
}

// Batch is the messages of one call of a target.
type Batch struct {
	Topic, Subscription string
	// TopicID stays the same when the topic is renamed or restored.
	TopicID queue.TopicID
	// Ordered: the subscription keeps the messages of each key in order.
	Ordered bool
	// Hops is the highest of Messages.
	Hops     int
	Messages []Message
	// Stale, unless nil, reports whether messages may have been purged, paused or expired since Deliver began. A target that needs
	// several requests for the batch checks it between them.
	Stale func() bool
}

// Message is a message of a batch.
type Message struct {
	wire.Delivered
	// Reference takes the place of a body that is too large. On embedded storage its URL is only a path.
	Reference *wire.Reference
	// Hops is the queue.HeaderHops for what the handler makes of this message: one more than its own.
	Hops int
	// FirstDelivered and ClaimedFrom are as in a consume.Delivery.
	FirstDelivered queue.Millis
	ClaimedFrom    *record.Segment

	// retainedFrom is the time from which the topic's retention counts. rank orders the messages of a job, and is 0 unless suspect.
	retainedFrom queue.Millis
	rank         uint64
}

// Result is what became of a batch. The zero value acknowledges all of it.
type Result struct {
	// Err fails all messages. Its text is shown in the health and in dead letters, so it has no secret and no payload.
	Err error
	// Failed are the indexes of the messages that failed, if Err is nil.
	Failed []int
	// Throttled, with Err, says that no handler ran: the delivery does not count towards max_deliveries.
	Throttled bool
	// Rejected, with Err, says that the target works and blames the messages, as a webhook does with status 400.
	Rejected bool
	// Unsent is how many messages at the end of the batch no handler has seen. They are also in Failed, unless Err is set, and
	// their delivery does not count towards max_deliveries.
	Unsent int
	// RetryAfter is the least time that the failed messages wait.
	RetryAfter time.Duration
	// Overloaded says that RetryAfter applies to all calls of the trigger.
	Overloaded bool
}

// Call is a finished call of a target, for metrics.
type Call struct {
	Topic, Subscription string
	Messages, Failed    int
	Duration            time.Duration
}

// Hooks connect triggers to the process that they run in. Each may be left out.
type Hooks struct {
	// Target makes the target of a config, each time a dispatcher starts or the config changes. Its error counts as a
	// throttled call.
	Target func(Config) (Target, error)
	// Check lets Put refuse a config, which has its defaults and secret by then.
	Check func(context.Context, Config) error
	// Wake has some process call Dispatch. Commits call it, so it should leave the work until they have answered. Without it
	// events go to Run.
	Wake func(Event)
	// OnCall hears of each call of a target.
	OnCall func(Call)
	// StopGrace is how long calls may go on when Run is to end; 3 s by default. There is as long again to settle them.
	StopGrace time.Duration
}
