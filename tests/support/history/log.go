package history

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The log model checks one segment. An append atomically adds its messages at the end of the log, which must be the
// offset that it returned. A read returns every message in its range, except those that may have expired. A sealed log
// accepts no appends.

const logModel = "log"

// record is a message in a log.
type record struct {
	body string
	// mayExpire means that a read may skip the record. unknown means that its body was never observed.
	mayExpire, unknown bool
	// keptUntil, if not 0, is the time from which retention may drop the record.
	keptUntil time.Duration
}

// maySkip reports whether a read may skip a record.
func (r *Read) maySkip(rec *record) bool {
	return rec.mayExpire || rec.keptUntil != 0 && r.Return >= rec.keptUntil
}

// logState is a log, stored as a linked list of appends so that states can share a common prefix.
type logState struct {
	prev    *logState
	records []record
	// next is the offset after the last record, and sum is a hash of all records.
	next   queue.Offset
	sum    uint64
	sealed bool
}

func (s *logState) String() string {
	if s.sealed {
		return fmt.Sprintf("%d messages, sealed", s.next)
	}
	return fmt.Sprintf("%d messages", s.next)
}

func equalLogs(a, b *logState) bool {
	return a == b || a.next == b.next && a.sum == b.sum && a.sealed == b.sealed
}

func (s *logState) with(records []record) *logState {
	h := fnv.New64a()
	_, _ = fmt.Fprintf(h, "%d %v", s.sum, records) // a hash never fails
	return &logState{prev: s, records: records, next: s.next + queue.Offset(len(records)), sum: h.Sum64()}
}

// logStep is an append, a seal or a read of one segment.
type logStep struct {
	Span
	kind logKind
	// at is the first offset of an append, or the end offset of a seal.
	at      queue.Offset
	records []record
	read    *Read
}

type logKind uint8

const (
	logAppend logKind = iota
	logSeal
	logRead
)

func (t *logStep) readOnly() bool { return t.kind == logRead }

// String implements step.
func (t *logStep) String() string {
	switch t.kind {
	case logSeal:
		return fmt.Sprintf("seal at %d", t.at)
	case logRead:
		text := fmt.Sprintf("read [%d,%d)", t.read.From, t.read.Next)
		if t.read.Sealed {
			text += ", the sealed end"
		} else if t.read.AtEnd {
			text += ", the end"
		}
		for _, s := range t.read.Seen[:min(len(t.read.Seen), 6)] {
			text += fmt.Sprintf(" %d:%s", s.Offset, s.Body)
		}
		return text
	}
	text := fmt.Sprintf("append at %d:", t.at)
	for _, r := range t.records[:min(len(t.records), 6)] {
		if r.unknown {
			text += " (never seen)"
		} else {
			text += " " + r.body
		}
	}
	return text
}

func nextLog(s *logState, t *logStep) (*logState, bool) {
	switch t.kind {
	case logAppend:
		if s.sealed || s.next != t.at {
			return s, false
		}
		return s.with(t.records), true
	case logSeal:
		if s.sealed || s.next != t.at {
			return s, false
		}
		n := *s
		n.sealed = true
		return &n, true
	}
	r := t.read
	if r.Next > s.next || r.AtEnd && r.Next != s.next || r.Sealed && !s.sealed {
		return s, false
	}
	ok := s.matches(r)
	return s, ok
}

// matches reports whether a read of [From, Next) returned what the log holds.
func (s *logState) matches(r *Read) bool {
	i := len(r.Seen) - 1
	for ; s != nil && s.next > r.From; s = s.prev {
		for j := len(s.records) - 1; j >= 0; j-- {
			off := s.next - queue.Offset(len(s.records)-j)
			if off >= r.Next || off < r.From {
				continue
			}
			rec := &s.records[j]
			switch {
			case i >= 0 && r.Seen[i].Offset == off && !rec.unknown && r.Seen[i].Body == rec.body:
				i--
			case i >= 0 && r.Seen[i].Offset == off, !r.maySkip(rec):
				return false
			}
		}
	}
	return i < 0
}

// sentMessage is a message with the call that sent it.
type sentMessage struct {
	by  *Produce
	msg *Sent
	// placed means that at is known, either from the response or from the first read that returned the message.
	placed bool
	at     queue.MessageID
}

// observations collects what is known about the contents of segments.
type observations struct {
	o    *Options
	sent map[string]*sentMessage // by topic and body
	segs map[queue.SegmentID]*segmentView
	// unplaced counts, by topic, the messages with an unknown outcome that were never read. since is when the first of
	// them was sent.
	unplaced map[string]int
	since    map[string]time.Duration
}

// segmentView is what is known about one segment.
type segmentView struct {
	topic string
	// end is the highest end offset that any operation reported.
	end   queue.Offset
	steps []step
	// filled holds the offsets that have a known append.
	filled map[queue.Offset]bool
	seals  map[queue.Offset]bool
	hints  []string
}

func sentKey(topic, body string) string { return topic + "\x00" + body }

func logParts(h *History, o *Options) []part {
	s := &observations{
		o: o, sent: make(map[string]*sentMessage), segs: make(map[queue.SegmentID]*segmentView),
		unplaced: make(map[string]int), since: make(map[string]time.Duration),
	}
	for _, p := range h.Produces {
		s.addSent(p)
	}
	reads := slices.Clone(h.Reads)
	for _, c := range h.Claims {
		reads = append(reads, readsOf(c)...)
	}
	slices.SortStableFunc(reads, func(a, b *Read) int { return cmp.Compare(a.Return, b.Return) })
	for _, r := range reads {
		s.addRead(r)
	}
	for _, p := range h.Produces {
		s.addAppends(p)
	}
	var out []part
	for _, id := range slices.Sorted(maps.Keys(s.segs)) {
		seg := s.segs[id]
		s.fillUnseen(seg)
		steps := reduceLog(seg.steps)
		out = append(out, part{
			model: logModel, key: fmt.Sprintf("segment %s of %s", id, seg.topic), steps: steps, implied: len(seg.steps) - len(steps), hints: seg.hints,
			states: deterministic(&logState{}, nextLog, equalLogs),
		})
	}
	return out
}

func (s *observations) segment(id queue.SegmentID, topic string) *segmentView {
	seg := s.segs[id]
	if seg == nil {
		seg = &segmentView{topic: topic, filled: make(map[queue.Offset]bool), seals: make(map[queue.Offset]bool)}
		s.segs[id] = seg
	}
	return seg
}

func (s *observations) addSent(p *Produce) {
	for i := range p.Messages {
		m := &p.Messages[i]
		s.sent[sentKey(p.Topic, m.Body)] = &sentMessage{by: p, msg: m, placed: m.Outcome == OK, at: m.At}
	}
}

// readsOf converts a claim's deliveries into reads, one for each range of consecutive offsets.
func readsOf(c *Claim) []*Read {
	got := slices.SortedFunc(slices.Values(c.Got), func(a, b Delivery) int {
		return cmp.Or(cmp.Compare(a.ID.Segment, b.ID.Segment), cmp.Compare(a.ID.Offset, b.ID.Offset))
	})
	var out []*Read
	for i := range got {
		d := &got[i]
		if n := len(out); n == 0 || out[n-1].Segment != d.ID.Segment || out[n-1].Next != d.ID.Offset {
			out = append(out, &Read{Span: c.Span, Topic: c.Topic, Segment: d.ID.Segment, From: d.ID.Offset})
		}
		r := out[len(out)-1]
		r.Seen, r.Next = append(r.Seen, Seen{d.ID.Offset, d.Body}), d.ID.Offset+1
	}
	return out
}

// addRead adds a read. The first read of a message with an unknown outcome determines its position.
func (s *observations) addRead(r *Read) {
	seg := s.segment(r.Segment, r.Topic)
	seg.end = max(seg.end, r.Next)
	seg.steps = append(seg.steps, &logStep{Span: r.Span, kind: logRead, read: r})
	if r.Sealed && !seg.seals[r.Next] {
		if len(seg.seals) == 0 {
			seg.steps = append(seg.steps, &logStep{Span: Span{Return: Open}, kind: logSeal, at: r.Next})
		}
		seg.seals[r.Next] = true
	}
	copies := slices.Contains(s.o.DeadLetterTopics, r.Topic)
	for _, seen := range r.Seen {
		at := queue.MessageID{Segment: r.Segment, Offset: seen.Offset}
		key := sentKey(r.Topic, seen.Body)
		found := s.sent[key]
		switch {
		case copies && (found == nil || found.by == nil):
			if seg.filled[seen.Offset] {
				break
			}
			s.sent[key] = &sentMessage{placed: true, at: at}
			seg.append(Span{Return: Open}, seen.Offset, []record{{body: seen.Body, mayExpire: true}})
		case found == nil:
			seg.hint("%s at %d was never produced", seen.Body, seen.Offset)
		case found.placed && found.at != at:
			seg.hint("%s is at %d, and at %s", seen.Body, seen.Offset, found.at)
		case found.msg.Outcome == NoEffect:
			seg.hint("%s at %d was rejected", seen.Body, seen.Offset)
		case !found.placed:
			found.placed, found.at = true, at
		}
	}
}

func (g *segmentView) hint(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(g.hints, text) {
		g.hints = append(g.hints, text)
	}
}

func (g *segmentView) append(span Span, at queue.Offset, records []record) {
	g.steps = append(g.steps, &logStep{Span: span, kind: logAppend, at: at, records: records})
	for i := range records {
		g.filled[at+queue.Offset(i)] = true
	}
	g.end = max(g.end, at+queue.Offset(len(records)))
}

// addAppends adds one append for each range of consecutive acknowledged messages of a call, and one for each
// unacknowledged message that was read.
func (s *observations) addAppends(p *Produce) {
	var placed []*sentMessage
	for i := range p.Messages {
		for _, at := range p.Messages[i].AlsoAt {
			s.segment(at.Segment, p.Topic).append(p.Span, at.Offset, []record{s.recordOf(p, &p.Messages[i])})
		}
		switch f := s.sent[sentKey(p.Topic, p.Messages[i].Body)]; {
		case f.placed && f.msg.Outcome != NoEffect:
			placed = append(placed, f)
		case f.msg.Outcome == Unknown:
			s.unplaced[p.Topic]++
			if since, ok := s.since[p.Topic]; !ok || p.Call < since {
				s.since[p.Topic] = p.Call
			}
		}
	}
	slices.SortFunc(placed, func(a, b *sentMessage) int {
		return cmp.Or(cmp.Compare(a.at.Segment, b.at.Segment), cmp.Compare(a.at.Offset, b.at.Offset))
	})
	for len(placed) > 0 {
		first, n := placed[0], 1
		for known := first.msg.Outcome == OK; n < len(placed) && known; n++ {
			next := placed[n]
			if next.msg.Outcome != OK || next.at.Segment != first.at.Segment || next.at.Offset != first.at.Offset+queue.Offset(n) {
				break
			}
		}
		records := make([]record, n)
		for i, f := range placed[:n] {
			records[i] = s.recordOf(p, f.msg)
		}
		s.segment(first.at.Segment, p.Topic).append(p.Span.forOutcome(first.msg.Outcome), first.at.Offset, records)
		placed = placed[n:]
	}
}

func (s *observations) recordOf(p *Produce, m *Sent) record {
	r := record{body: m.Body, mayExpire: m.MayExpire}
	if m.Retention > 0 {
		r.keptUntil = p.Call + m.Retention - s.o.Tolerance
	}
	return r
}

// fillUnseen adds appends for the offsets that no read or response covers. They must hold messages with an unknown
// outcome, so there cannot be more of them than such messages.
func (s *observations) fillUnseen(seg *segmentView) {
	copies := slices.Contains(s.o.DeadLetterTopics, seg.topic)
	for off := range seg.end {
		if seg.filled[off] {
			continue
		}
		if !copies {
			if s.unplaced[seg.topic] == 0 {
				seg.hint("no produced message can be at %d", off)
				continue
			}
			s.unplaced[seg.topic]--
		}
		span := Span{Call: s.since[seg.topic], Return: Open}
		if copies {
			span.Call = 0
		}
		seg.append(span, off, []record{{mayExpire: true, unknown: true}})
	}
}
