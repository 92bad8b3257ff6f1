package backlog

import (
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Status counts a subscription's messages. Messages that have expired, were dropped or cancelled, or do not match the filter are
// neither Ready nor Delayed.
type Status struct {
	// Ready messages can be claimed now, or once earlier messages of their key are done. InFlight messages are claimed.
	// Delayed messages have failed, and are either still hidden or go to the dead-letter topic with the next claim.
	Ready, InFlight, Delayed uint64
	// Stopping counts those of the InFlight messages that are cancelled jobs.
	Stopping uint64
	// DueDeadLetters counts those of the Delayed messages that the next claim moves to the dead-letter topic.
	DueDeadLetters uint64
	// UpperBound is true if there were too many messages to examine. A consumer then gets at most Ready.
	UpperBound bool
	// Unfiltered is set if an SNS filter policy has yet to be applied to the ready messages.
	Unfiltered bool
	// Unreadable counts the messages, among those above, whose payload was missing or damaged when they were last
	// claimed. They will be retried.
	Unreadable uint64
	// OldestAge is how long the oldest unfinished message has been visible. It is valid if HasOldest is true.
	OldestAge time.Duration
	HasOldest bool
	// Dropped counts the messages that the topic's retention dropped before the subscription had finished them.
	Dropped  uint64
	Segments []SegmentStatus
	// End has the same meaning as in Claimed.
	End bool
	// TopicPaused is true if the topic is paused. Claims then return nothing, even if the subscription is not paused.
	TopicPaused bool
	// JobCounts is nil until ReadJobCounts has read them.
	JobCounts *record.JobCounts
}

// SegmentStatus is a subscription's state in one segment.
type SegmentStatus struct {
	Segment queue.SegmentID
	// All messages below Committed are done. Next is the first message that was never claimed, and End is the offset
	// after the last message.
	Committed, Next, End     queue.Offset
	Ready, InFlight, Delayed uint64
	// OvertakenTo is the first offset that retention keeps, if no claim has reached it, and otherwise 0.
	OvertakenTo queue.Offset

	truncated  bool // retention has dropped messages
	sealed     bool // the head is sealed
	upperBound bool // Ready is an upper bound
	unreadable uint64
}
