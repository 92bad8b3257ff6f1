package lossreport

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// journalSize bounds both the segments and the delayed entries of a Journal, which keeps the most recent ones.
	journalSize = 16384
	// maxMarks bounds segmentSends.marks.
	maxMarks = 16
)

// Journal remembers, in memory, what a server has acknowledged to producers on one primary. It is safe for concurrent use.
//
// It leaves out what Spillway appends by itself, such as dead letters, forwards and promotions. A failover takes those
// back together with the progress at their source, so they are appended again.
type Journal struct {
	primary primary.ID

	mu       sync.Mutex
	segments lru.Unsynchronized[queue.SegmentID, *segmentSends]
	delayed  lru.Unsynchronized[queue.EntryID, *delayedSend]
	// unchecked is set if something was acknowledged since the last snapshot.
	unchecked bool
}

// segmentSends spans all acknowledged messages of a segment. A failover takes back only the end of a segment, so other
// servers' messages within the span share the fate of those before them.
type segmentSends struct {
	record.LostRange
	// marks say when some of the offsets were sent, in ascending order.
	marks []mark
}

type mark struct {
	offset queue.Offset
	at     queue.Millis
}

// delayedSend is an entry of the delayed index. Its Topic is empty until it is acknowledged.
type delayedSend struct {
	record.LostRange
	key meta.Key
	// object and inline locate the bodies, as in record.Ref.
	object string
	inline bool
}

func newJournal(id primary.ID) *Journal {
	j := &Journal{primary: id}
	j.segments = lru.NewUnsynchronized[queue.SegmentID, *segmentSends](journalSize, nil)
	j.delayed = lru.NewUnsynchronized[queue.EntryID, *delayedSend](journalSize, nil)
	return j
}

// Acknowledged implements produce.Deps.Acknowledged.
func (j *Journal) Acknowledged(topic string, runs []produce.Run) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.unchecked = true
	for i := range runs {
		switch run := &runs[i]; {
		case run.Err != nil:
		case run.Delayed == nil:
			j.addAppended(topic, run)
		default:
			if send, ok := j.delayed.Peek(run.Delayed.Entry); ok {
				send.Topic = topic
			}
		}
	}
}

func (j *Journal) addAppended(topic string, run *produce.Run) {
	first := run.ID.Offset
	s, ok := j.segments.Get(run.ID.Segment)
	if !ok {
		s = &segmentSends{LostRange: record.LostRange{Segment: run.ID.Segment, First: first, Since: run.Created}}
		j.segments.Add(run.ID.Segment, s)
	}
	if first >= s.End && (len(s.marks) == 0 || run.Created.Sub(s.marks[len(s.marks)-1].at) >= time.Second) {
		s.addMark(mark{first, run.Created})
	}
	// Requests do not commit in the order in which they began. No mark may be later than a message that follows it.
	for i := len(s.marks) - 1; i >= 0 && s.marks[i].at > run.Created; i-- {
		if s.marks[i].offset <= first {
			s.marks[i].at = run.Created
		}
	}
	s.Topic = topic
	s.First, s.End = min(s.First, first), max(s.End, first+queue.Offset(run.Count))
	s.Since, s.Until = min(s.Since, run.Created), max(s.Until, run.Created)
}

// addMark makes room by removing the mark that leaves the smallest gap relative to its age, so recent times stay precise.
func (s *segmentSends) addMark(m mark) {
	s.marks = append(s.marks, m)
	if len(s.marks) < maxMarks {
		return
	}
	remove, smallest := 1, math.Inf(1)
	for i := 1; i < len(s.marks)-1; i++ {
		gap := float64(s.marks[i+1].at-s.marks[i-1].at) / float64(m.at-s.marks[i].at)
		if gap < smallest {
			remove, smallest = i, gap
		}
	}
	s.marks = slices.Delete(s.marks, remove, remove+1)
}

// from returns the part of the span that begins at the given offset.
func (s *segmentSends) from(offset queue.Offset) record.LostRange {
	r := s.LostRange
	r.First = max(r.First, offset)
	for _, m := range s.marks {
		if m.offset <= r.First {
			r.Since = m.at
		}
	}
	return r
}

// Listener notes where delayed entries are stored, which their IDs do not say.
func (j *Journal) Listener() meta.Listener {
	return meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
		for op := range w.Ops() {
			put, _ := op.(meta.Put)
			if entry, ok := put.Record.(*record.Delayed); ok && put.If == meta.Absent() && w.MayHaveCommitted() {
				j.addDelayed(entry)
			}
		}
	}}
}

func (j *Journal) addDelayed(e *record.Delayed) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.delayed.Add(e.ID, &delayedSend{
		LostRange: record.LostRange{Entry: e.ID, Visible: e.Visible, End: queue.Offset(len(e.Slots)), Since: e.Ref.Created, Until: e.Ref.Created},
		key:       e.Key(), object: e.Ref.Object, inline: e.Ref.Inline,
	})
}

// snapshot copies what was acknowledged. It returns nothing if there is nothing new since the last snapshot.
func (j *Journal) snapshot() (segments []segmentSends, delayed []delayedSend) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.unchecked {
		return nil, nil
	}
	j.unchecked = false
	for _, s := range j.segments.Values() {
		segments = append(segments, segmentSends{s.LostRange, slices.Clone(s.marks)})
	}
	for _, send := range j.delayed.Values() {
		if send.Topic != "" {
			delayed = append(delayed, *send)
		}
	}
	return segments, delayed
}

// checkAgain makes the next snapshot return everything.
func (j *Journal) checkAgain() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.unchecked = true
}
