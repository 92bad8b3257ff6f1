package logread

import (
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// PeekRequest asks for messages without claiming them, segment by segment.
type PeekRequest struct {
	Topic string
	// Subscription, if set, restricts the peek to messages that match its filter. A page may then be empty without
	// being the last.
	Subscription string
	// Segment, if set, is the only segment to read.
	Segment queue.SegmentID
	// Offset is where to start in Segment.
	Offset queue.Offset
	// From, unless 0, skips messages that became visible before it. If the refs of a page are not in the order of their
	// visible times, it is accurate to the ref, not to the message.
	From queue.Millis
	// Cursor is the Peeked.Next of the previous page. The other fields must be unchanged.
	Cursor string
	// Limit is 1 to queue.MaxPageSize; 0 means queue.DefaultPageSize.
	Limit int
	// Search, unless nil, restricts the peek to the messages that it selects. A page may then be empty without being
	// the last.
	Search *Search
	// BodyBytes, unless nil, asks for only that many bytes of each body, in Delivery.Prefixes.
	BodyBytes *int
}

// Peeked is one page of a peek. Next is the cursor of the following page, or empty on the last page.
type Peeked struct {
	Deliveries []logview.Delivery
	Next       string
	// Examined counts the messages that a search has compared.
	Examined uint64

	// backward has the messages of a page that is ordered newest first.
	backward []candidate
}

// CursorAt returns the cursor that continues with one of the page's messages, for a response that cannot hold them all.
func (p *Peeked) CursorAt(id queue.MessageID) string {
	for _, c := range p.backward {
		if c.id() == id {
			return c.cursor()
		}
	}
	return id.String()
}

// RecordsRequest asks for part of a segment, read as a log.
type RecordsRequest struct {
	Topic   string
	Segment queue.SegmentID
	// Offset is the first message to read. If it was truncated, the read starts at the first message that was not.
	Offset queue.Offset
	// History is the token that came with Offset, if any.
	History history.Token
	// Limit is 1 to queue.MaxPageSize; 0 means queue.DefaultPageSize.
	Limit int
	// Wait is how long to wait for a message at the end of the log, 0 to queue.MaxWait.
	Wait time.Duration
	// IncludeRedriven also returns the messages that were redriven to a single subscription.
	IncludeRedriven bool
	// BodyBytes has the same meaning as in PeekRequest.
	BodyBytes *int
}

// Records is part of a segment, read as a log.
type Records struct {
	Deliveries []logview.Delivery
	// Next is the offset to continue from. It moves past messages that have expired or were truncated.
	Next queue.Offset
	// History is the token of Next and of the offsets of the page. It is empty unless history is enabled.
	History history.Token
	// PrimaryChanged is true if the request's token is from another primary. The page is then empty. If Next is below the
	// request's Offset, a failover has lost the messages in between. Next is 0 if the segment no longer exists.
	PrimaryChanged bool
	// Dropped counts the messages from the request's Offset on that truncation, a purge or retention has dropped.
	Dropped uint64
	// End is true if the segment is sealed and Next is its end. The log then continues in Successors.
	End        bool
	Successors []queue.SegmentID
}
