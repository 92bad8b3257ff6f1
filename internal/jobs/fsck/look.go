package fsck

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// look is one walk over all records and objects, and what it learns on the way.
type look struct {
	*checker
	ctx   context.Context
	began queue.Millis
	// again: it is the second, and reports what the first has found, too.
	again bool

	topics   map[queue.TopicID]*topic
	segments map[queue.SegmentID]*segmentFacts
	subs     map[queue.SubscriptionID]*record.Subscription
	cursors  []cursor
	// removals are the ids of topics and subscriptions that are being removed, or made.
	removals map[string]bool
	// work are the segments that the compactor will look at.
	work map[queue.SegmentID]bool
	// schedules are the occurrences that schedules name, occurrences those that are there.
	schedules   []record.Occurrence
	occurrences map[record.Occurrence]bool
	// parts are the partitions that belong to something.
	parts    []part
	partedPK string
	accounts map[uint64]*account
	// names are the keys of bad bytes, by hash, and told those of which messages were reported: only in the second look.
	names map[uint64]object
	told  map[string]bool
	// lost are the last messages that cannot be read.
	lost *Finding
	// lostEnd is the offset after them.
	lostEnd queue.Offset
	message batch.Record
	// read is how many bytes of records were read.
	read int
}

type topic struct {
	record.Topic
	name    string
	there   bool
	open    []*record.Segment
	lineage record.Lineage
	// archive is what the topic says of its archived segments, archived what there are.
	archive  int
	archived int
}

// segmentFacts are what is known of a segment. Its pages are read in order.
type segmentFacts struct {
	topic    queue.TopicID
	desc     *record.Segment
	archived bool

	head                   bool
	sealed                 bool
	slots                  queue.SlotRange
	start, tailFirst, next queue.Offset
	paged                  queue.Offset
	pages                  int
	holes                  []record.OffsetRange
	// damaged: a record of it cannot be decoded.
	damaged bool
	// small are the bytes of old batches that the compactor should have merged.
	small int64
}

type cursor struct {
	sub  queue.SubscriptionID
	seg  queue.SegmentID
	next queue.Offset
}

// part is a partition that is of no use without its owner.
type part struct {
	pk    string
	topic queue.TopicID
	seg   queue.SegmentID
	sub   queue.SubscriptionID
}

func newLook(c *checker) *look {
	return &look{
		checker: c, began: c.Clock.Millis(), topics: make(map[queue.TopicID]*topic), segments: make(map[queue.SegmentID]*segmentFacts),
		subs: make(map[queue.SubscriptionID]*record.Subscription), removals: make(map[string]bool), work: make(map[queue.SegmentID]bool),
		occurrences: make(map[record.Occurrence]bool),
		accounts:    make(map[uint64]*account), names: make(map[uint64]object), told: make(map[string]bool),
	}
}

// run reads the records first: what they refer to must then be listed.
func (l *look) run(ctx context.Context) error {
	l.ctx = ctx
	began := time.Now()
	for r, err := range meta.ScanAll(ctx, l.Scanner) {
		if err == nil {
			err = l.record(r)
		}
		if err == nil {
			err = l.slow(began, r.Size)
		}
		if err == nil {
			err = l.progress()
		}
		if err != nil {
			return err
		}
	}
	if err := l.objects(); err != nil {
		return err
	}
	l.judge()
	l.judgeBytes()
	for _, f := range l.found {
		l.name(f)
	}
	return ctx.Err()
}

// name gives a finding the name of its topic, which may not have been known yet.
func (l *look) name(f *Finding) {
	if s := l.segments[f.Segment]; f.Topic == "" && s != nil {
		f.Topic = string(s.topic)
	}
	if t := l.topics[queue.TopicID(f.Topic)]; t != nil && t.name != "" {
		f.Topic = t.name
	}
}

// slow keeps to Options.ReadUnits.
func (l *look) slow(began time.Time, size int) error {
	const unit = 4 << 10
	if l.read += size; l.ReadUnits == 0 {
		return nil
	}
	ahead := time.Duration(float64(l.read)/unit/float64(l.ReadUnits)*float64(time.Second)) - time.Since(began)
	if ahead < time.Second {
		return nil
	}
	return queue.Backoff{First: ahead, Last: ahead}.Wait(l.ctx, 0, nil)
}

// report notes what is wrong in the first look, and in the second gives out what was noted.
func (l *look) report(f *Finding) {
	id := f.id()
	if !l.again {
		if len(l.suspects) < maxSuspects {
			l.suspects[id] = true
		}
		return
	}
	if l.suspects[id] {
		delete(l.suspects, id) // once
		l.found = append(l.found, f)
		l.unsure = l.unsure || !f.Harmless
	}
}

func (l *look) topic(id queue.TopicID) *topic {
	t := l.topics[id]
	if t == nil {
		t = &topic{}
		l.topics[id] = t
	}
	return t
}

func (l *look) segment(id queue.SegmentID) *segmentFacts {
	s := l.segments[id]
	if s == nil {
		s = &segmentFacts{}
		l.segments[id] = s
	}
	return s
}

// record takes in one record.
func (l *look) record(r *meta.Scanned) error {
	l.sum.Records++
	l.sum.Bytes += uint64(max(r.Size, 0))
	l.part(r.Key)
	if r.Err != nil {
		if !queue.Is(r.Err, queue.KindCorrupt) {
			return r.Err
		}
		l.undecodable(r)
		return nil
	}
	switch rec := r.Record.(type) {
	case *record.Name:
		if rec.Topic != "" {
			l.topic(rec.Topic).name = rec.Name
		}
	case *record.Topic:
		t := l.topic(rec.ID)
		t.Topic, t.there = *rec, true
		l.sum.Topics++
	case *record.Segment:
		l.descriptor(rec, false)
	case *record.ArchivedSegment:
		l.descriptor(&rec.Segment, true)
	case *record.Fork:
		t := l.topic(rec.Topic)
		t.lineage = t.lineage.With(rec)
	case *record.Archive:
		l.topic(rec.Topic).archive = rec.Segments
	case *record.Subscription:
		l.subs[rec.ID] = rec
	case *record.Head:
		return l.head(rec)
	case *record.RefPage:
		return l.page(rec)
	case *record.Cursor:
		l.cursor(rec)
	case *record.Schedule:
		l.schedules = append(l.schedules, *rec.Due())
	case *record.Occurrence:
		l.occurrences[*rec] = true
	case *record.Removal:
		l.removals[cmp.Or(string(rec.Subscription), string(rec.Topic))] = true
	case *record.Work:
		l.work[rec.Segment] = true
	default:
		return l.owner(r.Record)
	}
	return nil
}

func (l *look) descriptor(d *record.Segment, archived bool) {
	s := l.segment(d.ID)
	if s.desc != nil && archived {
		return // it is about to leave the topic's partition
	}
	s.topic, s.desc, s.archived = d.Topic, d, archived
}

func (l *look) head(h *record.Head) error {
	if err := h.Check(); err != nil {
		l.broken(h, err, "messages of the segment may be lost or come twice")
	}
	s := l.segment(h.Segment)
	s.head, s.sealed, s.slots, s.start, s.tailFirst, s.next = true, h.Sealed, h.Range, h.Start, h.TailFirst, h.Next
	l.sum.Segments++
	l.sum.Messages += uint64(h.Next - h.Start)
	return l.refs(h.Segment, h.TailFirst, h.Tail)
}

func (l *look) page(p *record.RefPage) error {
	s := l.segment(p.Segment)
	if p.First > s.paged {
		s.holes = append(s.holes, record.OffsetRange{Lo: s.paged, Hi: p.First})
	}
	if p.First < s.paged {
		l.broken(p, nil, "messages may come twice")
	}
	s.paged = max(s.paged, p.Next())
	s.pages++
	if l.began.Sub(p.Rolled) > old {
		for i := range p.Refs {
			r := &p.Refs[i]
			merges := r.Kind == record.RefBatch && r.Total > 0 && r.Bytes < smallBatch && r.GoneAt() == 0 // what expires may stay
			if merges && !strings.HasPrefix(r.Object, blob.PrefixSegments) {
				s.small += r.Bytes
			}
		}
	}
	return l.refs(p.Segment, p.First, p.Refs)
}

func (l *look) cursor(c *record.Cursor) {
	if err := c.Check(); err != nil {
		l.broken(c, err, "the subscription may skip or repeat messages of the segment")
	}
	l.cursors = append(l.cursors, cursor{c.Subscription, c.Segment, c.Next}) // leaves end within the segment, too
}

// broken reports a record that breaks a rule of its own.
func (l *look) broken(r meta.Record, err error, effect string) {
	text := "a " + r.Kind().String() + " overlaps the one before"
	if err != nil {
		text = err.Error()
	}
	l.report(&Finding{Kind: Inconsistent, Key: r.Key().String(), Text: text, Effect: effect, Remedy: fault})
}

// undecodable reports a record that cannot be read.
func (l *look) undecodable(r *meta.Scanned) {
	f := &Finding{Kind: Corrupt, Key: r.Key.String(), Text: r.Err.Error(), Effect: "what it describes cannot be used", Remedy: restore}
	switch prefix, id, _ := strings.Cut(r.Key.PK, "/"); {
	case prefix == "p":
		return // its messages are reported
	case prefix == "s" && r.Key.SK != "head":
		l.segment(queue.SegmentID(id)).damaged = true
		return
	case prefix == "s":
		f.Segment, f.Effect = queue.SegmentID(id), "nothing can be written to the segment, and its newest messages cannot be read"
		l.segment(f.Segment).damaged = true
	case prefix == "c":
		f.Effect = "the subscription gets no messages of the segment"
	case prefix == "t", prefix == "n":
		f.Effect = "the topic cannot be used"
	}
	l.report(f)
}

// part notes what a partition belongs to.
func (l *look) part(key meta.Key) {
	if key.PK == l.partedPK {
		return
	}
	l.partedPK = key.PK
	p := part{pk: key.PK}
	prefix, id, _ := strings.Cut(key.PK, "/")
	switch prefix {
	case "s":
		p.seg = queue.SegmentID(id)
	case "l":
		name, seg, _ := strings.Cut(id, "/")
		if name != "compact" {
			return
		}
		p.seg = queue.SegmentID(seg)
	case "c":
		sub, seg, _ := strings.Cut(id, "/")
		p.sub, p.seg = queue.SubscriptionID(sub), queue.SegmentID(seg)
	case "t", "a", "f", "g", "r", "rg":
		p.topic = queue.TopicID(id)
	case "d":
		name, _, _ := strings.Cut(id, "/")
		p.topic = queue.TopicID(name)
	default:
		return
	}
	l.parts = append(l.parts, p)
}
