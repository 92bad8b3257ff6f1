package client

import (
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// RewoundError is passed to ReaderOptions.OnError when a restore from a backup, or a failover to an asynchronous
// PostgreSQL standby, has taken back a reader's position. Messages that the reader has handled may no longer exist, and other
// messages may get their IDs. The reader continues, and skips none of those.
type RewoundError struct {
	Segment queue.SegmentID
	// From is the offset that the reader had reached, and To the offset at which it continues.
	From, To queue.Offset
	// Revoked is set, and To is 0, if the reader does not continue in the segment: the split or merge that created it was
	// lost, or the member's lease on it.
	Revoked bool
}

// Error implements error.
func (e *RewoundError) Error() string {
	if e.Revoked {
		return fmt.Sprintf("a restore or a failover took segment %s from the reader at offset %d; messages read from it may be lost",
			e.Segment, e.From)
	}
	return fmt.Sprintf("a restore or a failover rewound the reader from offset %d to %d of segment %s; other messages may get those IDs",
		e.From, e.To, e.Segment)
}

// applyHistory takes over the history of a page that was read, and the position to which a new primary has translated the
// segment's own. It runs on the session's goroutine, so that no checkpoint combines the old offset with the new history.
func (s *readSession) applyHistory(seg *heldSegment, page *Records) {
	seg.history = page.History
	seg.stale = false
	if !page.PrimaryChanged {
		return
	}
	if page.NextOffset < seg.offset() {
		s.o.OnError(&RewoundError{Segment: seg.id, From: seg.offset(), To: page.NextOffset})
		seg.next.Store(uint64(page.NextOffset))
		seg.droppedBefore.Store(0)
	}
	s.resync = true
	if s.stopPoll != nil {
		s.stopPoll() // the running poll has the old position, or lacks a segment that was closed
	}
}

// revokeOthers stops reading the held segments that are not among the granted ones, and reports what a failover took back.
func (s *readSession) revokeOthers(granted map[queue.SegmentID]*heldSegment) {
	for id, seg := range s.segments {
		successor := granted[id]
		if successor == seg {
			continue
		}
		released := seg.ending.Swap(true)
		switch from := seg.offset(); {
		case successor != nil && successor.offset() < from:
			s.o.OnError(&RewoundError{Segment: id, From: from, To: successor.offset()})
		case successor == nil && !released && from > 0:
			s.o.OnError(&RewoundError{Segment: id, From: from, Revoked: true})
		}
	}
	s.ready = slices.DeleteFunc(s.ready, func(seg *heldSegment) bool { return granted[seg.id] != seg })
}

// reopenEnded reads on in the segments that a follow request has reported as finished, but that were granted again because
// their ends were read on another primary.
func (s *readSession) reopenEnded() {
	for _, seg := range s.ended {
		seg.ending.Store(false)
		seg.stale = true
		s.enqueue(seg)
	}
	s.ended = nil
}
