package consume

import (
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ClaimRequest asks for messages of a subscription.
type ClaimRequest struct {
	Topic, Subscription string
	// MaxMessages is 1 to queue.MaxClaimMessages; 0 takes queue.DefaultClaimMessages.
	MaxMessages int
	// MaxBytes bounds the bodies together, 1 to queue.MaxClaimBytes; 0 takes
	// queue.DefaultClaimBytes. The first message is delivered even if it is larger (by
	// reference if it is larger than Deps.MaxInlineBytes). Under ByReference 0 means no bound.
	MaxBytes int64
	// Wait is how long to wait for a first message, 0 to queue.MaxWait.
	Wait time.Duration
	// Visibility is the claim's visibility timeout; 0 takes the subscription's.
	Visibility time.Duration
	// StayVisible is a visibility timeout of 0: the delivery counts, and its receipt holds until the message is claimed again.
	StayVisible bool
	// FIFO selects messages as an SQS FIFO queue does, if the subscription keeps the order of keys: as many of one key as
	// possible, and a message waits only for earlier messages of its key. The deliveries of each key are adjacent.
	FIFO bool
	// EndIfReplaced ends the wait with an empty result when the names lead to a subscription that was created during the call.
	EndIfReplaced bool
	// ByReference asks for presigned references in place of bodies.
	ByReference bool
	// Selector, unless nil, restricts the claim to some messages.
	Selector *Selector
	// Ack are receipts to acknowledge first, at most queue.MaxClaimReceipts: where they are of the segment that the claim
	// is from, in the same update.
	Ack []queue.Receipt
}

// Claimed is the answer of a claim; empty if there was nothing. The deliveries are in no particular order,
// or, of a subscription that keeps each key's messages in order, in the order of each segment's offsets.
type Claimed struct {
	Deliveries []Delivery
	// Subscription is the ID of the subscription that the deliveries are from. A seek or a link may change it during the wait.
	Subscription queue.SubscriptionID
	// Acked has an error, or nil, for each receipt of the request's Ack, as Service.Ack returns them.
	Acked []error
	// End: the topic is sealed and the subscription has finished all of its messages. Only a seek changes that.
	End bool
	// Paused: the subscription or its topic is.
	Paused bool
	// More: the answer is empty because the call has skipped, or passed over for its Selector, as many messages as one may.
	// The next goes on from there.
	More bool
	// Next is when a delay, retry or claim ends, as far as the call has looked; 0 if none does.
	Next queue.Millis
}

// Delivery is a run of consecutive messages of one segment, under one claim, whose bytes lie in one
// batch or payload.
type Delivery struct {
	Segment queue.SegmentID
	// Offset is the first message's; Count the number of messages.
	Offset queue.Offset
	Count  int
	Claim  queue.ClaimID
	// Attempt is the delivery count of each message, from 1.
	Attempt uint32
	// ClaimExpires is when the claim ends unless extended; 0 for a peek.
	ClaimExpires queue.Millis
	// FirstDelivered is when the messages were first claimed, if the subscription keeps that.
	FirstDelivered queue.Millis
	// ClaimedFrom is the record of Segment; nil for a peek.
	ClaimedFrom *record.Segment
	// Ref says where the bytes are and carries times and headers that count for all messages.
	Ref *record.Ref
	// First is the batch record of the first message (Ref.First is the whole ref's).
	First uint32
	// Data is the whole encoded batch, or the body of a payload ref, for an inline delivery;
	// nil if Presigned is set. It must not be changed.
	Data []byte
	// Opened is the index of Data if that is a batch.
	Opened *batch.Index
	// Presigned, for a delivery by reference, lets the client fetch the object; Index is then
	// the batch's header and index (nil for a payload), which tells keys, headers and spans.
	Presigned        *blob.Request
	PresignedExpires queue.Millis
	Index            []byte
}

// ReleaseOptions says how messages are given back.
type ReleaseOptions struct {
	// Delay is how long they stay hidden; 0 to queue.MaxVisibilityTimeout. Without HasDelay the
	// subscription's backoff decides, and without that they are claimable at once.
	Delay    time.Duration
	HasDelay bool
	// Uncounted: this delivery does not count towards max_deliveries.
	Uncounted bool
	// Reason goes with the message, to the dead-letter topic if it ends there; at most 256
	// bytes of UTF-8.
	Reason string
	// DeadLetter sends the messages to the dead-letter topic now.
	DeadLetter bool
}

// PeekRequest asks to see messages without claiming them, segment after segment.
type PeekRequest struct {
	Topic string
	// Subscription, if set, shows only what its filter matches. A page may then be empty and not the last.
	Subscription string
	// Segment, if set, is the only one read.
	Segment queue.SegmentID
	// Offset is where reading starts in Segment.
	Offset queue.Offset
	// From, if not 0, skips messages that were visible before it. Where refs of one page are not in
	// order of their visible times it is exact to the ref, not to the message.
	From queue.Millis
	// Cursor is a Peeked.Next to go on from; the other fields must be as they were then.
	Cursor string
	// Limit is 1 to queue.MaxPageSize; 0 takes queue.DefaultPageSize.
	Limit int
}

// Peeked is a page of a peek. Next is where to go on; empty at the end.
type Peeked struct {
	Deliveries []Delivery
	Next       string
}

// RecordsRequest asks for a part of a segment, read as a log.
type RecordsRequest struct {
	Topic   string
	Segment queue.SegmentID
	// Offset is the first message wanted. One that was truncated stands for the first that was not.
	Offset queue.Offset
	// Limit is 1 to queue.MaxPageSize; 0 takes queue.DefaultPageSize.
	Limit int
	// Wait is how long to wait for a first message at the end of the log, 0 to queue.MaxWait.
	Wait time.Duration
	// IncludeRedriven also returns the messages that were redriven to a single subscription.
	IncludeRedriven bool
}

// Records is a part of a segment.
type Records struct {
	Deliveries []Delivery
	// Next is where to read on. It moves past messages that have expired or were truncated.
	Next queue.Offset
	// Dropped is how many messages from the request's Offset on were dropped by truncation, a purge or retention.
	Dropped uint64
	// End: the segment is sealed and Next is its end; what follows is in Successors.
	End        bool
	Successors []queue.SegmentID
}

// Status counts a subscription's messages. Those that have expired, were dropped or do not match its filter are neither Ready nor Delayed.
type Status struct {
	// Ready may be claimed now, or once earlier messages of the same key are done. InFlight are claimed. Delayed have
	// failed and are still hidden, or go to the dead-letter topic with the next claim.
	Ready, InFlight, Delayed uint64
	// UpperBound says that there were too many to look at all: a consumer gets at most Ready.
	UpperBound bool
	// Unreadable are those of them whose payload was gone or damaged when they were last claimed, and which will be tried again.
	Unreadable uint64
	// OldestAge is how long the oldest message that is not done has been visible, if HasOldest.
	OldestAge time.Duration
	HasOldest bool
	// Dropped is how many messages the topic's retention dropped before the subscription had finished them.
	Dropped  uint64
	Segments []SegmentStatus
	// End is as in Claimed.
	End bool
	// TopicPaused: claims get nothing, even if the subscription itself is not paused.
	TopicPaused bool
}

// SegmentStatus is a subscription's state in one segment.
type SegmentStatus struct {
	Segment queue.SegmentID
	// Committed: all messages below are done. Next is the first message that was never claimed, End the offset
	// after the last.
	Committed, Next, End     queue.Offset
	Ready, InFlight, Delayed uint64

	truncated  bool // retention has dropped messages
	closed     bool // the head is sealed
	unseen     bool // Ready is an upper bound
	unreadable uint64
}
