package trigger

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Config is the configuration of a trigger. Zero fields take their defaults.
type Config = record.TriggerConfig

// Trigger is a trigger as the API shows it. Secret is always empty, and Concurrency and Timeout are the limits in effect.
type Trigger struct {
	Topic, Subscription string
	Config
	HasSecret bool
	// Paused is set if the subscription or its topic is paused, or the trigger has a Suspension.
	Paused            bool
	Suspension        Suspension
	Created, Modified queue.Millis
	Health            Health
	// PendingConfirmation is as in record.Trigger.
	PendingConfirmation bool
	// ThrottleRate is the maxReceivesPerSecond of an HTTP subscriber of an SNS topic, or 0.
	ThrottleRate int
	// Warning is set only by Put, if the trigger may give up before its function does.
	Warning string
}

// Suspended reports whether the trigger has a Suspension.
func (t *Trigger) Suspended() bool { return t.Suspension != NotSuspended }

// Health describes a trigger's recent calls. LastSuccess may be a minute out of date, and the other fields a few
// seconds. Failures includes rejections, and RetryAt includes a Retry-After.
type Health struct {
	record.TriggerHealth
	// Lag is how long the oldest deliverable message has waited.
	Lag                time.Duration
	Drops, DeadLetters record.TriggerDrops
	// ReplayFrom is the time to seek to in order to recover the recent drops. It is 0 if there are none, or after a seek.
	ReplayFrom queue.Millis
	// MaybeReplayed is set if the subscription has changed since the last drop, and it is unknown whether by a seek. Older
	// data does not record that.
	MaybeReplayed bool
	// DestinationError and DeadLetterQueueError say why those accept no messages now. CheckDestinations sets them.
	DestinationError, DeadLetterQueueError string
	// Duplicates counts the forwarded messages that their destination has suppressed.
	Duplicates uint64
	// RunningJobs is nil unless the trigger is asynchronous, and its jobs were counted.
	RunningJobs *uint64
	Starts      StartHealth
}

// Event requests a dispatcher for a trigger. It may be lost or duplicated.
type Event struct {
	TopicID queue.TopicID `json:"topic_id"`
	// Topic is a current or former name of the topic.
	Topic string `json:"topic"`
	// Subscription is empty for the topic's fan-out dispatcher.
	Subscription string `json:"subscription"`
}

// Target handles batches. Safe for concurrent use.
type Target interface {
	// Deliver must return when ctx ends. The deadline of ctx is the trigger's Timeout.
	Deliver(ctx context.Context, b Batch) Result
}

// Batch holds the messages of one call to a target.
type Batch struct {
	Topic, Subscription string
	// TopicID stays the same when the topic is renamed or restored.
	TopicID queue.TopicID
	// SubscriptionID changes with each seek, and may with a purge.
	SubscriptionID queue.SubscriptionID
	// Started is when the call began.
	Started queue.Millis
	// JobTimeout is 0 unless the trigger is asynchronous. The batch then has one message, which the target hands over instead of
	// handling it.
	JobTimeout time.Duration
	// OutputIsResult is set for a command whose output is the result of the batch's only message.
	OutputIsResult bool
	// Ordered is set if the subscription keeps the messages of each key in order.
	Ordered bool
	// Features are the subscription's, as in the response to a claim.
	Features []string
	// Hops is the highest Hops of the Messages.
	Hops     int
	Messages []Message
	// Stale, unless nil, reports whether messages may have been purged, paused or expired since Deliver began. A target
	// that needs several requests for the batch checks it between them.
	Stale func() bool

	forwarder *Forwarder
}

// Message is a message of a batch.
type Message struct {
	wire.Delivered
	// Reference replaces a body that is too large. On embedded storage its URL is only a path.
	Reference *wire.Reference
	// Hops is the queue.HeaderHops value for messages that the handler derives from this one: one more than this
	// message's own.
	Hops int
	// FirstDelivered and ClaimedFrom are as in a logview.Delivery.
	FirstDelivered queue.Millis
	ClaimedFrom    *record.Segment

	// retainedFrom is the time from which the topic's retention counts. rank orders the messages of a job, and is 0
	// unless the message is suspect.
	retainedFrom queue.Millis
	rank         uint64
	// partSize limits the message's batch after a larger one has failed. It is 0 until then.
	partSize int
	// loc is the stored ref that has the message, as it was when the message was read.
	loc segment.Located
	// memo has the results of Memoize. It is nil unless several subscribers share the message.
	memo *sync.Map
}

// Result is the outcome of delivering a batch. The zero value acknowledges all messages, or says that a job was accepted.
type Result struct {
	// Err fails all messages. Its text appears in the health and in dead letters, so it must contain no secret or
	// payload. The trace of a queue.StackTraceError may quote a payload, and appears only in dead letters.
	Err error
	// Response, with Err, is the start of the target's response. It may quote a payload, so it appears only in the health,
	// and never in a log or a dead letter.
	Response string
	// Failed are the indexes of the messages that failed, if Err is nil.
	Failed []int
	// Results are stored with the acks of their messages, and are in the order of those. The results of failed messages are discarded.
	Results []MessageResult
	// Releases say how some of the Failed messages are released. The others are ordinary failures.
	Releases []MessageRelease
	// Progress is stored before the messages are settled, whatever their outcome.
	Progress []MessageProgress
	// Reason says why messages have failed, or why the target has dead-lettered them. It must contain no secret or payload.
	Reason string
	// Acked says that a Forwarder has already acknowledged the messages that did not fail.
	Acked bool
	// NoneDelivered says that the messages that did not fail were filtered out, dropped or dead-lettered, so the call does
	// not show that the target works.
	NoneDelivered bool
	// Throttled, with Err, says that no handler ran: the delivery does not count towards max_deliveries.
	Throttled bool
	// Rejected, with Err, says that the target works and blames the messages, as a webhook does with status 400.
	Rejected bool
	// Unsent is the number of messages at the end of the batch that no handler has seen. They are also in Failed,
	// unless Err is set, and their delivery does not count towards max_deliveries.
	Unsent int
	// RetryAfter is the minimum delay before the failed messages are redelivered.
	RetryAfter time.Duration
	// OwnBackoff says that RetryAfter replaces the subscription's backoff.
	OwnBackoff bool
	// Overloaded says that RetryAfter applies to all calls of the trigger.
	Overloaded bool
	// MayHaveCrashed, with Err, says that the call failed as it would if the target's process had died.
	MayHaveCrashed bool
}

// Call describes a finished call to a target, for metrics.
type Call struct {
	Topic, Subscription string
	Messages, Failed    int
	Duration            time.Duration
}

// Hooks connect triggers to the process that they run in. All are optional.
type Hooks struct {
	// Target creates the target for a config. It is called for each dispatcher and after each change of the config. An
	// error counts as a throttled call. Neither Target nor Check is called for a config with a Topic.
	Target func(Config) (Target, error)
	// Check lets Put reject a config. The config already has its defaults and its secret.
	Check func(context.Context, Config) error
	// ReadTimeout returns a function's timeout for Put. needed is false if the result can only cause a warning.
	ReadTimeout func(ctx context.Context, function string, needed bool) FunctionTimeout
	// Wake arranges for some process to call Dispatch. It is called during commits, so it should defer the work until
	// the response has been sent. If Wake is nil, events go to Run.
	Wake func(Event)
	// ManagedScope returns the topics that tokens with a scope can currently manage. The triggers that such tokens have set on other
	// topics are suspended.
	ManagedScope func() record.Scope
	// KeyScope is ManagedScope for a process that has no tokens, and reads its keys from elsewhere. It applies only to SNS
	// subscriptions, and is called only for those with a scope. Its result must include the keys that existed at since.
	KeyScope func(ctx context.Context, since queue.Millis) (record.Scope, error)
	// OnCall is called after each call to a target.
	OnCall func(Call)
	// StopGrace is how long calls may continue after Run's context ends. The default is 3 s. Run then allows the same
	// time again for settling them, up to 5 s.
	StopGrace time.Duration
	// MaxHeldBytes bounds the bodies that a dispatcher holds or is claiming. Targets copy them, so the dispatcher needs
	// several times as much memory. 0 means DefaultMaxHeldBytes.
	MaxHeldBytes int64
	// NoJobPace lets asynchronous jobs be claimed at any rate. It is for a cost estimate, whose clock stands still during a dispatch.
	NoJobPace bool
}

// Limits of a Config.
const (
	// MaxTimeout leaves a dispatcher on Lambda one minute in which to start calls.
	MaxTimeout     = 14 * time.Minute
	MaxBatchWindow = 5 * time.Minute
	MaxConcurrency = 1000
	MaxMaxHops     = 1000
	defaultTimeout = 30 * time.Second
	// maxTargetBytes bounds target and secret together. It is small because every process that uses the topic reads
	// them.
	maxTargetBytes = 4096
)

// DefaultConcurrency is that of a function, webhook or command.
const DefaultConcurrency = 10

// MaxRetryAfter bounds Result.RetryAfter.
const MaxRetryAfter = time.Hour

func appendsToTopic(c *Config) bool { return c.Topic != "" || c.SNS.Protocol == "sqs" }

func needsOneTarget() error {
	return queue.Invalid("target", nil, "must be exactly one of lambda, webhook, command and forward")
}

// Normalize fills in a config's defaults and validates it. Errors are of KindInvalid.
func Normalize(c Config) (Config, error) {
	targets, size := 0, len(c.Secret)
	for _, target := range []string{c.Function, c.URL, c.Command, c.Topic, c.SNS.Endpoint} {
		size += len(target)
		if target != "" {
			targets++
		}
	}
	switch {
	case targets != 1:
		return c, needsOneTarget()
	case size > maxTargetBytes:
		return c, queue.Invalid("target", maxTargetBytes, "is longer than %d bytes", maxTargetBytes)
	case c.Secret != "" && c.URL == "":
		return c, queue.Invalid("secret", nil, "is only for webhooks")
	case c.Result && c.Command == "":
		return c, queue.Invalid("result", nil, "is only for commands; a function or a webhook returns spillwayResults")
	case c.Result && c.BatchSize > 1:
		return c, queue.Invalid("result", nil, "needs a batch size of 1; a command for batches prints spillwayResults")
	case c.Mode == queue.TriggerAsync:
		return normalizeAsync(c)
	case c.Mode != "" && c.Mode != queue.TriggerSync:
		return c, queue.Invalid("mode", nil, "must be sync or async")
	case c.JobTimeout != 0:
		return c, queue.Invalid("job_timeout", nil, "is only for the mode async")
	case c.Function != "":
		c.BatchSize = cmp.Or(c.BatchSize, 10)
	case c.Command != "": // as with consume --exec, a command is expected to take as long as its job
		c.Timeout = cmp.Or(c.Timeout, MaxTimeout)
	case appendsToTopic(&c):
		c.BatchSize, c.Concurrency = cmp.Or(c.BatchSize, forwardBatchSize), cmp.Or(c.Concurrency, forwardConcurrency)
	case c.SNS.Endpoint != "" && c.BatchSize > 1:
		return c, queue.Invalid("batch_size", 1, "must be 1 for the URL or function of an SNS subscription")
	}
	c.Mode, c.SNS.Lambda = "", c.SNS.Protocol == "lambda"
	c, err := normalizeLimits(c, MaxConcurrency)
	tooHigh := c.Timeout > MaxTimeout || c.Concurrency > MaxConcurrency
	if e, ok := errors.AsType[*queue.Error](err); ok && tooHigh && c.Function+c.URL != "" {
		e.Message += "; the mode async allows longer jobs, and more of them"
	}
	return c, err
}

func normalizeAsync(c Config) (Config, error) {
	c.JobTimeout = c.JobTimeout.Round(time.Millisecond)
	switch {
	case c.Function == "" && c.URL == "":
		return c, queue.Invalid("mode", nil, "async needs a function or a webhook as the target")
	case c.JobTimeout == 0:
		return c, queue.Invalid("job_timeout", nil, "is required in the mode async: it is the time after which an unsettled job is retried")
	case c.BatchSize > 1:
		return c, queue.Invalid("batch_size", 1, "must be 1 in the mode async, because each message is a job of its own")
	case c.BatchWindow != 0:
		return c, queue.Invalid("batch_window", 0, "must be 0 in the mode async, because each message is a job of its own")
	}
	c, err := normalizeLimits(c, queue.MaxRunningJobs)
	return c, cmp.Or(queue.Within("job_timeout", c.JobTimeout, queue.MinJobTimeout, queue.MaxJobTimeout), err)
}

func normalizeLimits(c Config, maxConcurrency int) (Config, error) {
	c.BatchSize, c.Concurrency, c.MaxHops = cmp.Or(c.BatchSize, 1), cmp.Or(c.Concurrency, DefaultConcurrency), cmp.Or(c.MaxHops, 16)
	c.BatchWindow, c.Timeout = c.BatchWindow.Round(time.Millisecond), cmp.Or(c.Timeout, defaultTimeout).Round(time.Millisecond)
	return c, cmp.Or(
		queue.Whole("batch_size", c.BatchSize, 1, queue.MaxClaimMessages),
		queue.Within("batch_window", c.BatchWindow, 0, MaxBatchWindow),
		queue.Whole("concurrency", c.Concurrency, 1, maxConcurrency),
		queue.Within("timeout", c.Timeout, time.Second, MaxTimeout),
		queue.Whole("max_hops", c.MaxHops, 1, MaxMaxHops),
	)
}
