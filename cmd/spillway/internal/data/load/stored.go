package load

import (
	"maps"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Stored records where the messages of an import are, so that a resumed run can verify that the topic still has them.
// It is empty in state files written by earlier versions.
type Stored struct {
	// Since is the server timestamp of the first message.
	Since    queue.Millis                    `json:"since,omitempty"`
	Segments map[queue.SegmentID]StoredRange `json:"segments,omitempty"`
	// Delayed is the ID of the delayed message that becomes visible last, at DelayedUntil.
	Delayed      string       `json:"delayed,omitempty"`
	DelayedUntil queue.Millis `json:"delayed_until,omitempty"`
}

// StoredRange holds the offsets of the first and last imported message in one segment.
type StoredRange struct {
	First queue.Offset `json:"first"`
	Last  queue.Offset `json:"last"`
	// LastCreated distinguishes the last message from one that reused its offset after a restore.
	LastCreated queue.Millis `json:"last_created"`
}

func (s Stored) clone() Stored {
	segments := make(map[queue.SegmentID]StoredRange, len(s.Segments))
	maps.Copy(segments, s.Segments)
	s.Segments = segments
	return s
}

// add records the result of a message. It ignores duplicates, whose ID may be that of another producer's message.
func (s *Stored) add(r *client.Result) {
	if r.Err != nil || r.Duplicate {
		return
	}
	created := queue.MillisOf(r.Created)
	if s.Since == 0 || created < s.Since {
		s.Since = created
	}
	if r.ID.Segment == "" {
		if visible := queue.MillisOf(r.Visible); visible >= s.DelayedUntil {
			s.Delayed, s.DelayedUntil = r.Delayed.String(), visible
		}
		return
	}
	at, known := s.Segments[r.ID.Segment]
	if !known || r.ID.Offset < at.First {
		at.First = r.ID.Offset
	}
	if r.ID.Offset >= at.Last {
		at.Last, at.LastCreated = r.ID.Offset, created
	}
	s.Segments[r.ID.Segment] = at
}
