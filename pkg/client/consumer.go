package client

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	defaultParallelism  = 8
	maxParallelism      = 10_000
	defaultClaimSize    = 100
	defaultWait         = 10 * time.Second
	defaultFetchBelow   = 1 << 20
	defaultDrainTimeout = 30 * time.Second
	defaultAckLinger    = 5 * time.Millisecond
	// settleGrace is how long a drain waits for the last acks and releases.
	settleGrace = 10 * time.Second
	// claimGrace is how long a claim under way may go on after the run's context ended. Cut off at
	// once, it might have been granted already: its messages would be hidden until their claim ends.
	claimGrace = 200 * time.Millisecond
)

// Handler processes one message. If it returns nil the message is acknowledged, otherwise it is released (see
// RetryAfter and DeadLetter). ctx ends when the claim is lost (context.Cause is ErrClaimLost) and when the
// DrainTimeout is over. The message must not be used after the handler has returned.
type Handler func(ctx context.Context, m *Received) error

// ConsumerOptions are the optional arguments of NewConsumer. Zero fields take the defaults.
type ConsumerOptions struct {
	// Parallelism is the number of handlers that run at the same time, 1 to 10,000. Default: 8.
	Parallelism int
	// MaxMessages bounds one claim, 1 to queue.MaxClaimMessages; 100 unless set.
	MaxMessages int
	// MaxBytes bounds the bodies of one claim, 1 to queue.MaxClaimBytes; the server's default
	// unless set.
	MaxBytes int64
	// Prefetch is how many messages are claimed ahead of the handlers. Default: the larger of Parallelism and
	// MaxMessages; negative for none. At most Parallelism + Prefetch messages are claimed at a time.
	Prefetch int
	// Claims is the number of claim calls in parallel, 1 to 10,000. Default: 1. More of them increase
	// throughput if the server is far away.
	Claims int
	// Wait is how long a claim waits for a first message, up to queue.MaxWait; 10 s unless set,
	// negative for not at all: empty claims are then made with growing pauses.
	Wait time.Duration
	// VisibilityTimeout is how long a claim holds unless it is extended, queue.MinVisibilityTimeout
	// to queue.MaxVisibilityTimeout; the subscription's unless set.
	VisibilityTimeout time.Duration
	// NoAutoExtend turns off the extension of claims. By default, claims are extended when half of their
	// visibility timeout is over, until their messages are processed.
	NoAutoExtend bool
	// ByReference asks for presigned URLs in place of bodies, so that they do not pass through the
	// server. Bodies too large for an answer come so in any case.
	ByReference bool
	// FetchBelow is the size up to which a body that is delivered by reference is fetched before its handler
	// runs. Default: 1 MiB; negative for never. Larger ones have a nil Body: use Received.Open.
	FetchBelow int64
	// DrainTimeout is how long handlers may continue after Run's context has ended, before their own context
	// ends. Default: 30 s.
	DrainTimeout time.Duration
	// AckLinger is how long an ack waits for others to share its call. Default: 5 ms.
	AckLinger time.Duration
	// Limit ends Run after this many messages were passed to handlers, successfully or not. No more are
	// claimed. Default: no limit.
	Limit int64
	// StopWhenEmpty ends Run when a claim has found no messages within Wait and all messages claimed before are
	// settled.
	StopWhenEmpty bool
	// TryOnce passes no message to a handler again that has failed in the same Run. One that is delivered again is
	// kept, and released without counting that delivery when Run ends.
	TryOnce bool
	// OutageTimeout ends Run with an error when the server has been unavailable for this long. Default: wait
	// forever.
	OutageTimeout time.Duration
	// NoAck does not acknowledge messages: they are delivered again when their claims expire.
	NoAck bool
	// BeforeAck, if set, is called before messages are acknowledged, for example to flush what handlers have
	// written to a buffer. If it returns an error, the messages are released without counting the delivery, and
	// Run ends with that error. Calls do not overlap.
	BeforeAck func() error
	// OnResult, if set, is called with the outcome of each message that was passed to a handler or is damaged:
	// nil when it is acknowledged, otherwise the reason why not. Calls may overlap and must not block.
	OnResult func(m *Received, err error)
	// OnError, if set, is called with errors that Run does not return: failed claims that are retried, errors
	// and panics of handlers (as *MessageError), lost claims, failed acks and messages that have expired
	// (ErrExpired). Calls may overlap and must not block.
	OnError func(error)
	// OnPause, if set, is called when Run finds the subscription or its topic paused, and when it finds that this is over. A
	// paused subscription counts as empty for StopWhenEmpty. Calls must not block.
	OnPause func(paused bool)
}

func (o ConsumerOptions) withDefaults() (ConsumerOptions, error) {
	o.Parallelism = orDefault(o.Parallelism, defaultParallelism)
	o.Claims = orDefault(o.Claims, 1)
	o.MaxMessages = orDefault(o.MaxMessages, defaultClaimSize)
	o.Prefetch = max(orDefault(o.Prefetch, max(o.Parallelism, o.MaxMessages)), 0)
	o.Wait = max(orDefault(o.Wait, defaultWait), 0)
	o.FetchBelow = orDefault(o.FetchBelow, defaultFetchBelow)
	o.DrainTimeout = orDefault(o.DrainTimeout, defaultDrainTimeout)
	o.AckLinger = orDefault(o.AckLinger, defaultAckLinger)
	if o.OnError == nil {
		o.OnError = func(error) {}
	}
	if o.OnResult == nil {
		o.OnResult = func(*Received, error) {}
	}
	if o.BeforeAck == nil {
		o.BeforeAck = func() error { return nil }
	}
	visibility := orDefault(o.VisibilityTimeout, queue.DefaultVisibilityTimeout)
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
		queue.Whole("limit", o.Limit, 0, math.MaxInt64),
		queue.Whole("outage_timeout", int64(o.OutageTimeout), 0, math.MaxInt64),
	)
}

// Consumer passes the messages of one subscription to a handler. If the subscription has OrderingKey, messages
// with the same key are processed one at a time, in order; if one fails, those after it are released.
type Consumer struct {
	client              *Client
	topic, subscription string
	options             ConsumerOptions
}

// NewConsumer makes a consumer, without a call to the server. The error is of KindInvalid and names the topic,
// the subscription or the option.
func NewConsumer(c *Client, topic, subscription string, o ConsumerOptions) (*Consumer, error) {
	if err := queue.ValidateTopicName("topic", topic); err != nil {
		return nil, err
	}
	if err := queue.ValidateSubscriptionName("subscription", subscription); err != nil {
		return nil, err
	}
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	return &Consumer{client: c, topic: topic, subscription: subscription, options: o}, nil
}

// Run claims messages and passes them to handler until ctx ends. Then it shuts down gracefully: it stops
// claiming, releases messages whose handlers have not started without counting the delivery, waits for running
// handlers up to DrainTimeout, and acknowledges what they did. It waits for a server that is unavailable, also
// when it starts.
//
// The error is nil if ctx, Limit or StopWhenEmpty ended it. Without StopWhenEmpty it is ErrEndOfTopic once the
// subscription has finished a sealed topic. Otherwise claims cannot succeed
// (ErrSubscriptionNotFound, ErrUnauthorized and similar), or BeforeAck or OutageTimeout ended it. Run may be
// called again, also concurrently.
func (c *Consumer) Run(ctx context.Context, handler Handler) error {
	var away outage
	for {
		s, err := c.client.GetSubscription(ctx, c.topic, c.subscription)
		if err == nil {
			r, err := newRun(ctx, c, handler, s)
			if err != nil {
				return err
			}
			r.notePause(s.Paused || s.Status != nil && s.Status.TopicPaused)
			return r.run()
		}
		if ctx.Err() != nil {
			return nil //nolint:nilerr // the end of ctx is a plain end
		}
		if err := c.outlast(ctx, &away, err); err != nil {
			return err
		}
	}
}

// outage is failed calls in a row.
type outage struct {
	calls int
	since time.Time
}

// outlast reports a failed call and waits before the next, or gives the error back if there should be none.
func (c *Consumer) outlast(ctx context.Context, o *outage, err error) error {
	if o.calls++; o.calls == 1 {
		o.since = time.Now()
	}
	limit := c.options.OutageTimeout
	if hopeless(err) || limit > 0 && (!retryable(err, true) || time.Since(o.since) >= limit) {
		return err
	}
	c.options.OnError(err)
	sleepUntilDone(ctx, c.client.pause(o.calls, err))
	return nil
}

// hopeless reports whether a call again cannot help until somebody changes something.
func hopeless(err error) bool {
	switch queue.KindOf(err) {
	case queue.KindNotFound, queue.KindDenied, queue.KindInvalid:
		return true
	default:
		return false
	}
}
