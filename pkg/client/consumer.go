package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	defaultParallelism = 8
	maxParallelism     = 10_000
	fixedClaimSize     = 100 // the default of MaxMessages if Prefetch is set
	defaultFetchBelow  = 1 << 20
	defaultAckLinger   = 5 * time.Millisecond
	// busyAckLinger is how long the acks of a busy consumer wait for its next claim by default. Claims are about half
	// of maxHorizon apart.
	busyAckLinger = 300 * time.Millisecond
)

// Handler processes one message. If it returns nil the message is acknowledged, otherwise it is released (see
// RetryAfter, Postpone, DeadLetter and Stop). ctx ends when the claim is lost, with ErrClaimLost as its context.Cause, or
// when HandlerTimeout or DrainTimeout has passed. In a job queue it also ends when the job is cancelled, with the cause
// ErrJobCancelled. The message must not be used after the handler has returned. To store a result with the ack, call
// Received.SetResult, or see Returning.
//
// If the claim has expired, nil still acknowledges the message, provided that the handler has neither called ctx.Done, directly or
// by passing ctx on, nor seen an error from ctx.Err. See ConsumerOptions.AckLate.
type Handler func(ctx context.Context, m *Received) error

// ConsumerOptions are the optional arguments of NewConsumer. Zero fields take the defaults. A panic in OnResult, OnError or
// OnPause is logged to Options.Logger, and a panic in BeforeAck also counts as its error.
type ConsumerOptions struct {
	// Parallelism is the number of handlers that run at the same time, 1 to 10,000. Default: 8.
	Parallelism int
	// MaxMessages is the upper limit for the messages of one claim, 1 to queue.MaxClaimMessages. Default: 1,000, or 100 if
	// Prefetch is set.
	MaxMessages int
	// MaxBytes limits the total size of the bodies of one claim, 1 to queue.MaxClaimBytes. Default: the server's.
	MaxBytes int64
	// Prefetch is how many messages are claimed ahead of the handlers; negative for none. If it is set, at most
	// Parallelism + Prefetch messages are claimed at a time.
	//
	// By default the Consumer measures its handlers, and claims ahead what they can start within half a second, or an eighth
	// of the visibility timeout if that is shorter. When handlers turn slow, it releases the messages that have waited twice
	// as long, without counting the delivery. A message's last attempt is never claimed ahead.
	Prefetch int
	// Claims is the number of parallel claim requests, 1 to 10,000. Default: 1. A higher value increases throughput
	// when the latency to the server is high. Unless Prefetch is set, requests overlap only while there is a backlog.
	Claims int
	// Wait is how long a claim waits for the first message, up to queue.MaxWait. Default: 10 s. A negative value
	// disables long polling, and empty claims are then repeated with exponential backoff.
	//
	// A deployment that pays for waiting can announce a poll pause. Unless Wait or StopWhenEmpty is set, the Consumer then
	// sends short polls while it is idle, with pauses that grow to the announced one. The deployment also says when a Consumer
	// counts as idle: on a new stack, after two seconds without messages.
	Wait time.Duration
	// VisibilityTimeout is how long a claim lasts unless it is extended, queue.MinVisibilityTimeout to
	// queue.MaxVisibilityTimeout. Default: the subscription's.
	VisibilityTimeout time.Duration
	// NoAutoExtend turns off the extension of claims. By default, claims are extended when half of their
	// visibility timeout is over, until their messages are processed. Either way, claims are renewed once on arrival if
	// their long poll waited for more than half of the timeout.
	NoAutoExtend bool
	// ByReference requests presigned URLs instead of bodies, so that bodies do not pass through the server. An uploaded
	// body above 4 MiB, or above a larger MaxBytes, is always delivered by reference.
	ByReference bool
	// FetchBelow is the size up to which a body that is delivered by reference is fetched before its handler
	// runs. Default: 32 MiB, or 1 MiB with ByReference; negative for never. Larger ones have a nil Body: use
	// Received.Open, File, Save or URL.
	FetchBelow int64
	// HandlerTimeout limits one call of the handler. When it passes, the handler's context ends and the attempt fails with
	// ErrHandlerTimeout, even if the handler returns nil later. RetryAfter, DeadLetter and Stop still apply, but Postpone does
	// not. A handler that ignores its context keeps its message, its key and its share of Parallelism until it returns, and
	// the messages that wait for it are released. After 5 s, the subscription's status reports it. Default: no limit.
	HandlerTimeout time.Duration
	// Middleware wraps the handler, outermost first. It sees a timeout or a panic of the handler as an error.
	Middleware []Middleware
	// NoDefaultBackoff redelivers a failed message at once if the subscription has no backoff. By default the message
	// then waits 1 s, doubled with each attempt up to 10 minutes. Run reads the subscription's config when it starts.
	NoDefaultBackoff bool
	// NoStackTraces keeps the stack of a panic, and the trace of a queue.StackTraceError, out of dead letters.
	NoStackTraces bool
	// DrainTimeout is how long handlers may continue after Run's context has ended, before their own context
	// ends. Run waits another 5 s for them to return; see ErrHandlerAbandoned. Neither costs a message an attempt.
	// Default: no limit.
	DrainTimeout time.Duration
	// AckLinger is how long an ack waits to share a request with the next claim or with other acks, up to 1 s. Default:
	// 5 ms, and up to 300 ms while the Consumer is so busy that another claim will follow. By default, the ack of a result or
	// of a job in a job queue does not wait if the Consumer holds no other message.
	AckLinger time.Duration
	// Limit ends Run after this many messages were passed to handlers, successfully or not. No more are
	// claimed. Default: no limit.
	Limit int64
	// StopWhenEmpty ends Run when a claim has found no messages within Wait and all messages claimed before are
	// settled. Run waits for messages in the default backoff, but not for those delayed by RetryAfter, Postpone, a rejected
	// DeadLetter or the subscription. Nor does it wait longer for a rate limit: it reports the messages that remain to
	// Options.OnWarning.
	StopWhenEmpty bool
	// TryOnce passes a message to a handler at most once per Run if the handler fails. When such a message is
	// redelivered, the Consumer holds it until Run ends and then releases it without counting that delivery.
	TryOnce bool
	// OutageTimeout ends Run with an error when the server has been unavailable for this long. Default: wait
	// forever.
	OutageTimeout time.Duration
	// NoAck turns off acknowledgements. Messages are redelivered when their claims expire.
	NoAck bool
	// AckLate acknowledges a message whose claim has expired even if its handler has read its context. Set it if the handler
	// returns nil only when its work is complete, and never because it was canceled.
	AckLate bool
	// BeforeAck, if set, is called before messages are acknowledged, for example to flush what handlers have
	// written to a buffer. If it returns an error, the messages are released without counting the delivery, and
	// Run ends with that error. Calls do not overlap.
	BeforeAck func() error
	// OnResult, if set, is called with the outcome of each message that was passed to a handler or is damaged. err is
	// nil if the message was acknowledged, and otherwise says why it was not (see IsPostponed and Received.DeadLetters).
	// For a cancelled job it is ErrJobCancelled, even if its handler has not started (see Received.Cancelled).
	// OnResult is not called for a message that is released because its handler returned Stop or because BeforeAck failed;
	// Run returns the first such error. Calls may overlap and must not block.
	OnResult func(m *Received, err error)
	// OnError, if set, is called with errors that Run does not return: failed claims that are retried, errors
	// and panics of handlers (as *MessageError), lost claims, failed acks and messages that have expired
	// (ErrExpired). Calls may overlap and must not block. By default, failed requests and last attempts are logged to Options.Logger.
	OnError func(error)
	// OnPause, if set, is called with true when Run finds the subscription or its topic paused, and with false when it
	// has been resumed. A paused subscription counts as empty for StopWhenEmpty. Calls must not block.
	OnPause func(paused bool)
}

func (o ConsumerOptions) withDefaults() (ConsumerOptions, error) {
	o.Parallelism = cmp.Or(o.Parallelism, defaultParallelism)
	o.Claims = cmp.Or(o.Claims, 1)
	if o.Prefetch != 0 {
		o.MaxMessages = cmp.Or(o.MaxMessages, fixedClaimSize)
	}
	o.MaxMessages = cmp.Or(o.MaxMessages, defaultMaxMessages)
	maxLookahead := min(max(o.Parallelism, o.Claims*o.MaxMessages), queue.MaxMaxInFlight)
	o.Prefetch = max(cmp.Or(o.Prefetch, maxLookahead), 0)
	o.Wait = max(cmp.Or(o.Wait, defaultWait), 0)
	if o.ByReference {
		o.FetchBelow = cmp.Or(o.FetchBelow, defaultFetchBelow)
	}
	o.FetchBelow = cmp.Or(o.FetchBelow, queue.MaxClaimBytes)
	o.AckLinger = cmp.Or(o.AckLinger, defaultAckLinger)
	if slices.ContainsFunc(o.Middleware, func(m Middleware) bool { return m == nil }) {
		return o, queue.Invalid("middleware", nil, "must not contain nil")
	}
	visibility := cmp.Or(o.VisibilityTimeout, queue.DefaultVisibilityTimeout)
	return o, cmp.Or(
		queue.Whole("parallelism", o.Parallelism, 1, maxParallelism),
		queue.Whole("claims", o.Claims, 1, maxParallelism),
		queue.Whole("max_messages", o.MaxMessages, 1, queue.MaxClaimMessages),
		queue.Whole("max_bytes", o.MaxBytes, 0, queue.MaxClaimBytes),
		queue.Whole("prefetch", o.Prefetch, 0, queue.MaxMaxInFlight),
		queue.Within("wait", o.Wait, 0, queue.MaxWait),
		queue.Within("visibility_timeout", visibility, queue.MinVisibilityTimeout, queue.MaxVisibilityTimeout),
		queue.Within("drain_timeout", o.DrainTimeout, 0, queue.MaxVisibilityTimeout),
		queue.Within("ack_linger", o.AckLinger, 0, time.Second),
		queue.Whole("handler_timeout", int64(o.HandlerTimeout), 0, math.MaxInt64),
		queue.Whole("limit", o.Limit, 0, math.MaxInt64),
		queue.Whole("outage_timeout", int64(o.OutageTimeout), 0, math.MaxInt64),
	)
}

// Consumer passes the messages of one subscription to a handler. If the subscription has OrderingKey, messages
// with the same key are processed one at a time, in order; if one fails, those after it are released.
// NewPriorityConsumer returns a Consumer of several subscriptions.
type Consumer struct {
	client              *Client
	topic, subscription string
	options             ConsumerOptions
	// adaptiveAcks is set if the acks of a busy consumer may wait longer than AckLinger. See consumerRun.lingerAcks.
	adaptiveAcks bool
	// adaptivePrefetch is set if options.Prefetch is only the upper limit of the lookahead.
	adaptivePrefetch bool
	// adaptiveWait is set if an announced poll pause overrides options.Wait.
	adaptiveWait bool
	runs         *runRegistry
	// A priority consumer has only runs and sources. weight and maxParallelism are from the Source of one of those sources.
	sources                []*Consumer
	weight, maxParallelism int
}

// NewConsumer returns a consumer of a subscription. It does not contact the server. The error is of KindInvalid and
// names the topic, the subscription or the option.
func NewConsumer(c *Client, topic, subscription string, o ConsumerOptions) (*Consumer, error) {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return nil, err
	}
	if err := queue.ValidateSubscriptionName("subscription", subscription); err != nil {
		return nil, err
	}
	options, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	consumer := &Consumer{
		client: c, topic: topic, subscription: subscription, options: options,
		adaptiveAcks:     o.AckLinger == 0 && !o.NoAutoExtend, // a claim that is not extended could expire while its ack waits
		adaptivePrefetch: o.Prefetch == 0,
		adaptiveWait:     o.Wait == 0 && !o.StopWhenEmpty,
		runs:             newRunRegistry(),
	}
	consumer.installHooks(o)
	return consumer, nil
}

// installHooks sets the hooks of c.options to those of o, with defaults and with recovery from panics.
func (c *Consumer) installHooks(o ConsumerOptions) {
	if o.OnError == nil {
		o.OnError = c.logRequestError
	}
	c.options.OnError = guardHook(c.client, "OnError", o.OnError)
	c.options.OnPause = guardHook(c.client, "OnPause", o.OnPause)
	c.options.OnResult = func(m *Received, err error) {
		if o.OnResult != nil {
			defer c.client.recoverHook("OnResult", nil)
			o.OnResult(m, err)
		}
	}
	c.options.BeforeAck = func() (err error) {
		if o.BeforeAck == nil {
			return nil
		}
		defer c.client.recoverHook("BeforeAck", &err)
		return o.BeforeAck()
	}
}

// logRequestError is the default of OnError. It omits the errors of handlers, which may quote a message.
func (c *Consumer) logRequestError(err error) {
	if !hasType[*MessageError](err) || errors.Is(err, ErrHandlerAbandoned) || errors.Is(err, errDeadLetterRejected) ||
		isUnstoredResult(err) {
		c.client.logger.Warn("spillway: consumer error", "topic", c.topic, "subscription", c.subscription, "error", maskSecrets(err.Error()))
	}
	if folder, ok := errors.AsType[*TempFolderError](err); ok && !isUnstoredResult(err) {
		c.client.logger.Warn("spillway: consumer error", "topic", c.topic, "subscription", c.subscription, "error", folder)
	}
	// A handler that returns DeadLetter knows the outcome already.
	if failure, ok := errors.AsType[*MessageError](err); ok && failure.DeadLettered && !hasType[*DeadLetterError](err) {
		noun, id := failure.logName()
		c.client.logger.Warn("spillway: a message failed its last attempt and is dead-lettered; set OnError for details",
			"topic", c.topic, "subscription", c.subscription, noun, id, "type", failureKind(failure.Err))
	}
}

// isUnstoredResult reports whether err is a *MessageError with a *ResultError that no handler has added text to.
func isUnstoredResult(err error) bool {
	_, ok := errors.Unwrap(err).(*ResultError) //nolint:errorlint // a wrapper may quote a message
	return ok
}

// Run claims messages and passes them to handler until ctx ends. Then it shuts down gracefully: it stops claiming,
// releases messages whose handlers have not started without counting the delivery, waits for running handlers, and settles
// their messages. If one fails or times out meanwhile, or the process is killed, its delivery does not count either; see Received.Stopping.
// A long poll is ended with Client.EndPoll, or awaited if the server cannot end it.
//
// While the server is unavailable Run keeps retrying, even at startup. Once it has read the subscription, it also retries
// after any response that is not from Spillway, such as a proxy's error page, and after errors of the Signer. See Health.
//
// Run returns nil if ctx, Limit or StopWhenEmpty ended it. Without StopWhenEmpty it returns ErrEndOfTopic once the
// subscription has finished a sealed topic. Any other error means that claims cannot succeed (ErrSubscriptionNotFound,
// ErrUnauthorized and similar), is a *TempFolderError, or comes from Stop, BeforeAck or OutageTimeout. Run may be called
// repeatedly and concurrently.
func (c *Consumer) Run(ctx context.Context, handler Handler) error {
	if c.sources != nil {
		return c.runSources(ctx, handler)
	}
	health := c.runs.add()
	err := c.connectAndRun(ctx, handler, health, nil)
	c.runs.remove(health, err)
	return err
}

// connectAndRun consumes one subscription. member is nil unless c is a source of a priority consumer.
func (c *Consumer) connectAndRun(ctx context.Context, handler Handler, health *runHealth, member *poolMember) error {
	var failures outage
	for {
		s, paused, err := c.client.readSettings(ctx, c.topic, c.subscription)
		if err == nil {
			r, err := newConsumerRun(ctx, c, handler, s, health)
			if err != nil {
				return err
			}
			if member != nil {
				member.attach(r)
			}
			health.recordStart(r)
			r.notePause(paused)
			err = r.run()
			if err == nil && r.foundEmpty && (s.Config.RateLimit != nil || s.Config.RateLimitPerKey != nil) {
				c.warnOfRateLimit(ctx)
			}
			return err
		}
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end of ctx is a normal shutdown
		}
		failures.record()
		wrongAddress := isExternal(err) && queue.Is(err, queue.KindCorrupt)
		if isPermanent(err) || wrongAddress || c.outageEndsRun(failures, err) {
			return err
		}
		if member != nil {
			member.markUnavailable()
		}
		health.recordRequest(err)
		c.options.OnError(err)
		sleepUntilDone(ctx, c.client.retryDelay(failures.failures, err))
	}
}

// warnOfRateLimit warns if messages remain after StopWhenEmpty, because a claim at a rate limit is empty too.
func (c *Consumer) warnOfRateLimit(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), settleGrace) // a priority consumer cancels ctx to stop
	defer cancel()
	remaining := "unknown"
	if s, err := c.client.GetSubscription(ctx, c.topic, c.subscription); err == nil && s.Status != nil {
		if s.Status.Ready == 0 {
			return
		}
		remaining = strconv.FormatUint(s.Status.Ready, 10)
		if s.Status.ReadyIsUpperBound {
			remaining = "at most " + remaining
		}
	}
	c.client.onWarning("the rate limit of " + c.topic + "/" + c.subscription + " may have held messages back (still ready: " + remaining +
		"); to receive them, wait longer or keep the consumer running (in the command line: --wait or --follow)")
}

// outage tracks consecutive failed requests.
type outage struct {
	failures int
	since    time.Time
}

func (o *outage) record() {
	if o.failures == 0 {
		o.since = time.Now()
	}
	o.failures++
}

// outageEndsRun reports whether OutageTimeout forbids another attempt after err.
func (c *Consumer) outageEndsRun(o outage, err error) bool {
	limit := c.options.OutageTimeout
	return limit > 0 && (!isTransient(err) || time.Since(o.since) >= limit)
}

// isPermanent reports whether retrying cannot succeed until someone changes the configuration or the credentials.
func isPermanent(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindNotFound, queue.KindDenied, queue.KindInvalid:
		return true
	default:
		return false
	}
}

// RetryError is a handler error that sets the delay before redelivery. See RetryAfter.
type RetryError struct {
	// After is how long the message stays hidden, 0 to queue.MaxReleaseDelay.
	After time.Duration
	Err   error
}

// RetryAfter wraps a handler's error: the message is delivered again after d, instead of after the
// subscription's backoff or the default one. d may be 0. The server refuses a delay above queue.MaxReleaseDelay (366 days):
// OnError receives that error, and the message's claim expires.
func RetryAfter(d time.Duration, err error) error { return &RetryError{After: d, Err: err} }

// Error implements error.
func (e *RetryError) Error() string { return fmt.Sprintf("retry after %v: %v", e.After, e.Err) }

// Unwrap returns the cause.
func (e *RetryError) Unwrap() error { return e.Err }

// StopError is a handler error that ends Consumer.Run. See Stop.
type StopError struct{ Err error }

// Stop wraps a handler's error that would affect every message, such as a closed output. The message is released
// without counting the delivery, and Run returns err.
func Stop(err error) error { return &StopError{Err: err} }

// Error implements error.
func (e *StopError) Error() string { return fmt.Sprintf("stop: %v", e.Err) }

// Unwrap returns the cause.
func (e *StopError) Unwrap() error { return e.Err }

// DeadLetterError is a handler error for a message that can never be processed. See DeadLetter.
type DeadLetterError struct{ Err error }

// DeadLetter wraps a handler's error: the message is moved to the dead-letter topic now. If the subscription has none, or
// that topic is missing or sealed, the Consumer reports that to OnError, and the message is retried after the backoff.
func DeadLetter(err error) error { return &DeadLetterError{Err: err} }

// Error implements error.
func (e *DeadLetterError) Error() string { return fmt.Sprintf("dead letter: %v", e.Err) }

// Unwrap returns the cause.
func (e *DeadLetterError) Unwrap() error { return e.Err }

// PanicError reports that a handler panicked. It holds the recovered value and the stack trace.
type PanicError struct {
	Value any
	Stack []byte
}

// Error implements error.
func (e *PanicError) Error() string { return fmt.Sprintf("handler panicked: %v", e.Value) }

// MessageError is an error about one message of a Consumer.
type MessageError struct {
	ID MessageID
	// JobID is the Received.JobID of a job in a job queue, and otherwise empty.
	JobID string
	Err   error
	// DeadLettered reports that the failure moves the message to the dead-letter topic, as Received.DeadLetters does.
	DeadLettered bool
}

// Error implements error.
func (e *MessageError) Error() string {
	noun, id := e.logName()
	if e.DeadLettered && !hasType[*DeadLetterError](e.Err) { // the text of that error already says so
		return fmt.Sprintf("%s %s is dead-lettered after its last attempt: %v", noun, id, e.Err)
	}
	return fmt.Sprintf("%s %s: %v", noun, id, e.Err)
}

func (e *MessageError) logName() (noun, id string) {
	if e.JobID != "" {
		return "job", e.JobID
	}
	return "message", e.ID.String()
}

// Unwrap returns the cause.
func (e *MessageError) Unwrap() error { return e.Err }
