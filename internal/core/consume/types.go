package consume

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/claimplan"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ClaimRequest asks for messages of a subscription.
type ClaimRequest struct {
	Topic, Subscription string
	// Consumer is the caller's name in the subscription's status. It may be empty.
	Consumer string
	// MaxMessages is 1 to queue.MaxClaimMessages; 0 means queue.DefaultClaimMessages.
	MaxMessages int
	// FreeSlots, unless nil, is how many messages the consumer can start at once. Further messages are its lookahead, which
	// ratelimit.LookaheadPerKey limits. A response with a last attempt has no lookahead.
	FreeSlots *int `json:",omitempty"`
	// MaxBytes limits the total size of the bodies, 1 to queue.MaxClaimBytes. 0 means queue.DefaultClaimBytes, or no
	// limit with ByReference. The first message is delivered even if it is larger, by reference if it exceeds
	// Deps.MaxInlineBytes.
	MaxBytes int64
	// Wait is how long to wait for the first message, 0 to queue.MaxWait.
	Wait time.Duration
	// EndWait, when it is closed, ends the wait early. Unlike a canceled claim, the claim returns its result.
	EndWait <-chan struct{} `json:"-"`
	// Visibility is the claim's visibility timeout; 0 means the subscription's.
	Visibility time.Duration
	// StayVisible sets a visibility timeout of 0. The delivery counts, and its receipt is valid until the message is
	// claimed again.
	StayVisible bool
	// FIFO selects messages as an SQS FIFO queue does, if the subscription is ordered by key: the claim takes as many
	// messages of one key as it can, and a message waits only for earlier messages of its key. The deliveries of each
	// key are adjacent.
	FIFO bool
	// EndIfReplaced ends the wait with an empty result if the names come to refer to a subscription that was created
	// during the request.
	EndIfReplaced bool
	// WaitAtEnd makes the request wait even at the end of a sealed topic. It is for protocols that cannot report the end,
	// whose clients would otherwise repeat the request without a pause.
	WaitAtEnd bool
	// ByReference asks for presigned references instead of bodies.
	ByReference bool
	// LargeByReference asks for a reference to an uploaded body that exceeds both MaxBytes and its default. Nobody can extend a claim
	// while its response is under way.
	LargeByReference bool `json:",omitempty"`
	// Selector, unless nil, restricts the claim to some messages.
	Selector *Selector `json:"-"`
	// HandOver is set by the dispatcher of an asynchronous trigger, which claims one job at a time.
	HandOver *HandOver `json:"-"`
	// Ack lists receipts to acknowledge first, at most queue.MaxClaimReceipts. Receipts of a segment that the request
	// claims from are acknowledged in the same update.
	Ack []queue.Receipt
}

// Claimed is the result of a claim.
type Claimed struct {
	// Deliveries is empty if nothing was available. If the subscription is ordered by key, the deliveries of each
	// segment are in offset order; otherwise they are in no particular order.
	Deliveries []logview.Delivery `json:"-"`
	// Subscription is the ID of the subscription that the deliveries are from. A seek or a link switch may change it
	// during the wait.
	Subscription queue.SubscriptionID
	// Settings is that subscription as the request has last seen it. Only Claim sets it.
	Settings *record.Subscription `json:"-"`
	// Acked has an error, or nil, for each receipt in the request's Ack, as Service.Ack returns them.
	Acked []error `json:"-"`
	// End is true if the topic is sealed and the subscription has finished all of its messages. Only a seek changes
	// that.
	End bool
	// Paused is true if the subscription or its topic is paused.
	Paused bool
	// More is true if the result is empty only because the request reached a limit on its work: on its time, or on the
	// messages that it skips because of the filter, the Selector or their keys. The next claim continues from there.
	// It is also true if delayed messages are due, and are still being promoted, or if the request's acks were throttled.
	More bool
	// NeedsSlots is true if the result has ended at the request's FreeSlots because of a last attempt. Such a request does not wait.
	NeedsSlots bool `json:",omitempty"`
	// Next is the earliest end of a delay, retry delay, claim or wait for a rate limit that the request saw; 0 if it saw
	// none.
	Next queue.Millis
	// DeliveryInterval is the longest ratelimit.Interval of the limits that the consumer has to protect from its lookahead. If the
	// request has FreeSlots, the claim protects the limit per key, whose interval is then in KeyInterval instead.
	DeliveryInterval time.Duration
	KeyInterval      time.Duration `json:",omitempty"`
}

// ReleaseOptions control how messages are released.
type ReleaseOptions struct {
	// Delay is how long the messages stay hidden, 0 to queue.MaxReleaseDelay. Without HasDelay the subscription's
	// backoff applies, and without a backoff the messages are claimable at once.
	Delay    time.Duration
	HasDelay bool
	// Jitter applies the subscription's backoff_jitter to Delay. It always applies to the subscription's own backoff.
	Jitter bool
	// Uncounted keeps this delivery from counting towards max_deliveries.
	Uncounted bool
	// Reason stays with the messages, and follows them to the dead-letter topic. It is at most 256 bytes of UTF-8. If
	// it is empty, the messages keep the reason of their previous failure. With Uncounted, queue.ReasonInterrupted adds to that reason.
	Reason string
	// StackTrace is at most queue.MaxStackTraceBytes of UTF-8. It is stored only with the messages that this release moves
	// to the dead-letter topic, so a cursor never holds one.
	StackTrace string
	// DeadLetter moves the messages to the dead-letter topic now.
	DeadLetter bool
}

type (
	// Selector restricts the messages of a trigger's claim.
	Selector = claimplan.Selector
	// Span is a range of messages for a Selector.
	Span = claimplan.Span
	// HandOver is an option of a ClaimRequest that its plans apply.
	HandOver = claimplan.HandOver
)

// KeyHash identifies a key in a Selector. It is 0 for a message without a key, and stable enough to be stored.
func KeyHash(key []byte) uint64 { return uint64(logview.HashKey(key)) }
