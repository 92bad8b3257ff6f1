package record

import (
	"cmp"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// A job that has left its subscription without a record in the job index was either removed, or has ended so long ago that its record has
// expired. This file has the advisory data that tells the two apart, and that dates a removal (see removed.go in package lookup).

// OutcomesSince returns a time from which on the outcome of each job that is appended is kept for the whole ResultLookup.
func (s *Subscription) OutcomesSince() queue.Millis {
	return millisOf(s.Advisory.Get(outcomesSinceTag))
}

// SetOutcomesSince sets the result of OutcomesSince.
func (s *Subscription) SetOutcomesSince(at queue.Millis) {
	s.note(outcomesSinceTag, strconv.FormatInt(int64(at), 10))
}

func (s *Subscription) note(tag AdvisoryTag, value string) {
	if stored, err := storedAdvisory(s); err == nil { // new settings take precedence in a full section
		s.Advisory, _ = stored.With(tag, value)
	}
}

// millisOf returns 0 unless text is a time.
func millisOf(text string) queue.Millis {
	at, _ := strconv.ParseInt(text, 10, 64)
	return queue.Millis(at)
}

// LastSeek returns a time after which no seek has moved a job queue, or 0 if none ever has.
func (s *Subscription) LastSeek() queue.Millis {
	if s.Round.Number <= 1 {
		return 0
	}
	return cmp.Or(millisOf(s.Advisory.Get(lastSeekTag)), s.Started())
}

// NoteMove stores the time of the change from old, if that is a seek, or a purge that has passed further jobs.
func (s *Subscription) NoteMove(old *Subscription) {
	if s.Round.ID != old.Round.ID {
		s.note(lastSeekTag, strconv.FormatInt(int64(s.Modified), 10))
	} else if s.Behind == old.Behind && maps.Equal(s.Cut, old.Cut) {
		return
	}
	hasMoved := old.Behind != 0 || len(old.Cut) > 0
	s.note(movesTag, withRemoval(old.Advisory.Get(movesTag), hasMoved, old.Modified, s.Modified))
}

// NoteTruncation stores the time of the change from old, which is a purge or a truncation.
func (t *Topic) NoteTruncation(old *Topic) {
	hasDropped := old.Purges > 0 || !old.Start.IsZero()
	t.Advisory, _ = t.Advisory.With(truncationsTag, withRemoval(old.Advisory.Get(truncationsTag), hasDropped, old.Modified, t.Modified))
}

// withRemoval adds the time now to an entry like movesTag. Earlier versions stored no times, so the record's last change stands in for theirs.
func withRemoval(entry string, hadRemovals bool, modified, now queue.Millis) string {
	_, text, _ := strings.Cut(entry, " ")
	last := millisOf(text)
	if last == 0 && hadRemovals {
		last = modified
	}
	return fmt.Sprintf("%d %d", last, now)
}

// OnlyRemovalSince returns the time of the only seek, purge or truncation that a job queue has had since a time. It returns 0 if there
// were several, because any of them may have removed a given job.
func (s *Subscription) OnlyRemovalSince(topic *Topic, since queue.Millis) queue.Millis {
	return onlySince(s.Advisory.Get(movesTag)+" "+topic.Advisory.Get(truncationsTag), since)
}

// OnlyTruncationSince is OnlyRemovalSince for delayed jobs, which a subscription cannot pass.
func (t *Topic) OnlyTruncationSince(since queue.Millis) queue.Millis {
	return onlySince(t.Advisory.Get(truncationsTag), since)
}

func onlySince(times string, since queue.Millis) (only queue.Millis) {
	for text := range strings.FieldsSeq(times) {
		switch at := millisOf(text); {
		case at == 0 || at < since:
		case only != 0:
			return 0
		default:
			only = at
		}
	}
	return only
}

// timeMarksPerLookup is the number of a segment's time marks that span a lookup time.
const timeMarksPerLookup = 16

// timeMark says that no message from offset on was appended before a time.
type timeMark struct {
	offset queue.Offset
	at     queue.Millis
}

func codeTimeMarks(c *coder, marks *[]timeMark) {
	list(c, marks, 2, func(m *timeMark) {
		number(c, &m.offset)
		number(c, &m.at)
	})
}

func (s *Segment) timeMarks() (marks []timeMark) {
	c := &coder{b: []byte(s.Advisory.Get(timeMarksTag)), reading: true}
	codeTimeMarks(c, &marks)
	if c.end() != nil {
		return nil
	}
	return marks
}

// AppendedSince returns a time before which the message at an offset was not appended, even if it is no longer stored.
func (s *Segment) AppendedSince(offset queue.Offset) queue.Millis {
	since := s.Created
	for _, m := range s.timeMarks() {
		if m.offset <= offset {
			since = max(since, m.at)
		}
	}
	return since
}

// WithTimeMark returns a copy of the segment which knows that the message at offset became visible at a time. It returns nil if
// AppendedSince is already close enough to that for the given lookup time.
func (s *Segment) WithTimeMark(offset queue.Offset, at queue.Millis, lookup time.Duration) *Segment {
	if at.Sub(s.AppendedSince(offset)) < lookup/timeMarksPerLookup {
		return nil
	}
	marks := s.timeMarks()
	marks = append(marks[max(0, len(marks)-timeMarksPerLookup):], timeMark{offset, at})
	var c coder
	codeTimeMarks(&c, &marks)
	next := *s
	next.Advisory, _ = s.Advisory.With(timeMarksTag, string(c.b)) // without the mark, a removed job is only unknown sooner
	return &next
}
