package client

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// DroppedError tells ReaderOptions.OnError that truncation, a purge or retention has dropped messages before the reader came to
// them. The reader goes on with the first message that is left.
type DroppedError struct {
	// Segment and Offset are where the reader was.
	Segment queue.SegmentID
	Offset  queue.Offset
	// Count is the number of messages. It is 0 if retention has removed the whole segment, so that the number is not known.
	Count uint64
}

// Error implements error.
func (e *DroppedError) Error() string {
	if e.Count == 0 {
		return fmt.Sprintf("retention removed segment %s; any messages from offset %d on were dropped before they were read", e.Segment, e.Offset)
	}
	return fmt.Sprintf("truncation, a purge or retention dropped %d of segment %s's messages from offset %d on before they were read",
		e.Count, e.Segment, e.Offset)
}

// logDropped is the OnError of a reader that was given none: the loss of messages must not go unnoticed.
func logDropped(logger *slog.Logger, topic string) func(error) {
	return func(err error) {
		if dropped, ok := errors.AsType[*DroppedError](err); ok {
			logger.Warn("spillway: a reader has missed messages", "topic", topic, "error", dropped)
		}
	}
}

// passDropped moves a turn's segment over the dropped messages before a page, so that they are reported once, whatever becomes of
// the turn. It returns the new position.
func (u *turn) passDropped(page *Records) queue.Offset {
	from := u.offset()
	if page.Dropped == 0 {
		return from
	}
	first := page.NextOffset
	if len(page.Messages) > 0 {
		first = page.Messages[0].ID.Offset
	}
	u.dropped = &DroppedError{Segment: u.id, Offset: from, Count: page.Dropped}
	u.droppedBefore.Store(uint64(from) + page.Dropped)
	u.next.Store(uint64(first))
	return first
}

// startGrace is how long after its start a reader without a group may first read a segment and not report what was dropped. Retention
// moves the oldest message all the time, so such a reader would otherwise report a loss at most starts.
const startGrace = 5 * time.Second

// graceEnds is the end of the startGrace for a segment that the reader has just been given; zero if it has none.
func (s *reading) graceEnds() time.Time {
	if s.member != nil || !s.synced.IsZero() || s.from.Cut != nil || s.from.Word == Latest {
		return time.Time{}
	}
	return time.Now().Add(startGrace)
}
