package fsck

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// scan is one scan over all records and objects, with everything that it has learned.
type scan struct {
	*checker
	ctx   context.Context
	start queue.Millis
	// second is set in the second scan, which reports what the first scan also found.
	second bool

	topics   map[queue.TopicID]*topic
	segments map[queue.SegmentID]*segmentInfo
	subs     map[queue.SubscriptionID]*record.Subscription
	// rounds are those of the subscriptions and of their removals.
	rounds  map[queue.SubscriptionID]bool
	cursors []cursor
	groups  map[queue.SegmentID]*cursorGroup
	// removals are the IDs of the topics and subscriptions that are being removed or created.
	removals map[string]bool
	// work are the segments that have a work record for the compactor.
	work map[queue.SegmentID]bool
	// schedules are the occurrences that schedules expect, and occurrences those that exist.
	schedules   []record.Occurrence
	occurrences map[record.Occurrence]bool
	// redrives has the key of the request of each running redrive, by ID.
	redrives map[string]meta.Key
	// redirects are those that lead to a delayed entry.
	redirects []*record.Redirect
	// damaged are the records other than pages that cannot be decoded. damagedKeys also has the pages.
	damaged     []*meta.Damaged
	damagedKeys map[meta.Key]bool
	// partitions are the partitions that belong to a topic, segment or subscription.
	partitions []partition
	lastPK     string
	accounts   map[uint64]*account
	// names maps the hashes of bad objects back to their keys. reported has the keys of the objects whose lost messages
	// were reported. Only the second scan fills them.
	names    map[uint64]object
	reported map[string]bool
	// lost is the latest finding of unreadable messages, which adjacent losses are added to.
	lost *Finding
	// lostEnd is the offset after the messages of lost.
	lostEnd queue.Offset
	message batch.Record
	// bytesRead is the number of record bytes read so far.
	bytesRead int
}

type topic struct {
	record.Topic
	name    string
	exists  bool
	open    []*record.Segment
	lineage record.Lineage
	// archiveCount is the number of archived segments that the topic states, and archived the number found.
	archiveCount int
	archived     int
}

// segmentInfo collects the state of a segment during a scan. The scan reads the segment's pages in order.
type segmentInfo struct {
	topic    queue.TopicID
	desc     *record.Segment
	archived bool

	hasHead                bool
	sealed                 bool
	slots                  queue.SlotRange
	start, tailFirst, next queue.Offset
	pagedEnd               queue.Offset
	pages                  int
	holes                  []record.OffsetRange
	lastRolled             queue.Millis
	damagedPages           []damagedPage
	// unmergedBytes is the size of the old batches that the compactor should have merged.
	unmergedBytes int64
}

type cursor struct {
	sub  queue.SubscriptionID
	seg  queue.SegmentID
	next queue.Offset
}

// partition is a partition and its owner, without which it is garbage.
type partition struct {
	pk    string
	topic queue.TopicID
	seg   queue.SegmentID
	sub   queue.SubscriptionID
	round queue.SubscriptionID
}

func newScan(c *checker) *scan {
	return &scan{
		rounds:  make(map[queue.SubscriptionID]bool),
		checker: c, start: c.Clock.Millis(), topics: make(map[queue.TopicID]*topic), segments: make(map[queue.SegmentID]*segmentInfo),
		subs: make(map[queue.SubscriptionID]*record.Subscription), removals: make(map[string]bool), work: make(map[queue.SegmentID]bool),
		occurrences: make(map[record.Occurrence]bool), damagedKeys: make(map[meta.Key]bool), redrives: make(map[string]meta.Key),
		accounts: make(map[uint64]*account), names: make(map[uint64]object), reported: make(map[string]bool),
		groups: make(map[queue.SegmentID]*cursorGroup),
	}
}

// run scans the records before the objects, so that every object that a record refers to appears in the listing.
func (sc *scan) run(ctx context.Context) error {
	sc.ctx = ctx
	began := time.Now()
	for r, err := range meta.ScanAll(ctx, sc.Scanner) {
		if err == nil {
			err = sc.addRecord(r)
		}
		if err == nil {
			err = sc.throttle(began, r.Size)
		}
		if err == nil {
			err = sc.progress()
		}
		if err != nil {
			return err
		}
	}
	if err := sc.scanObjects(); err != nil {
		return err
	}
	sc.checkRecords()
	sc.checkObjects()
	for _, f := range sc.found {
		sc.setTopicName(f)
	}
	return ctx.Err()
}

// setTopicName sets the topic name in a finding. The name may have been unknown when the finding was created.
func (sc *scan) setTopicName(f *Finding) {
	if s := sc.segments[f.Segment]; f.Topic == "" && s != nil {
		f.Topic = string(s.topic)
	}
	if t := sc.topics[queue.TopicID(f.Topic)]; t != nil && t.name != "" {
		f.Topic = t.name
	}
}

// throttle waits as long as Options.ReadUnits requires after a record of the given size.
func (sc *scan) throttle(began time.Time, size int) error {
	const unit = 4 << 10
	sc.bytesRead += size
	if sc.ReadUnits == 0 {
		return nil
	}
	ahead := time.Duration(float64(sc.bytesRead)/unit/float64(sc.ReadUnits)*float64(time.Second)) - time.Since(began)
	if ahead < time.Second {
		return nil
	}
	return backoff.Sleep(sc.ctx, ahead)
}

// report remembers a finding in the first scan. In the second scan it confirms a finding that was remembered.
func (sc *scan) report(f *Finding) {
	id := f.id()
	if !sc.second {
		if len(sc.suspects) < maxSuspects {
			sc.suspects[id] = true
		}
		return
	}
	if sc.suspects[id] {
		delete(sc.suspects, id) // report it only once
		sc.found = append(sc.found, f)
		sc.recordsDamaged = sc.recordsDamaged || !f.Harmless
	}
}

func (sc *scan) topic(id queue.TopicID) *topic {
	t := sc.topics[id]
	if t == nil {
		t = &topic{}
		sc.topics[id] = t
	}
	return t
}

func (sc *scan) segment(id queue.SegmentID) *segmentInfo {
	s := sc.segments[id]
	if s == nil {
		s = &segmentInfo{}
		sc.segments[id] = s
	}
	return s
}

// addRecord processes one scanned record.
func (sc *scan) addRecord(r *meta.Scanned) error {
	sc.sum.Records++
	sc.sum.Bytes += uint64(max(r.Size, 0))
	sc.addPartition(r.Key)
	if r.Err != nil {
		d, damaged := meta.AsDamaged(r.Err)
		if !damaged {
			return r.Err
		}
		sc.addDamaged(d)
		return nil
	}
	switch rec := r.Record.(type) {
	case *record.Name:
		if rec.Topic != "" {
			sc.topic(rec.Topic).name = rec.Name
		}
	case *record.Topic:
		t := sc.topic(rec.ID)
		t.Topic, t.exists = *rec, true
		sc.sum.Topics++
	case *record.Segment:
		sc.addDescriptor(rec, false)
	case *record.ArchivedSegment:
		sc.addDescriptor(&rec.Segment, true)
	case *record.Fork:
		t := sc.topic(rec.Topic)
		t.lineage = t.lineage.With(rec)
	case *record.Archive:
		sc.topic(rec.Topic).archiveCount = rec.Segments
	case *record.Subscription:
		sc.subs[rec.ID], sc.rounds[rec.Round.ID] = rec, true
	case *record.Head:
		sc.addHead(rec)
	case *record.RefPage:
		sc.addPage(rec)
	case *record.Cursor:
		sc.addCursor(rec)
	case *record.GroupPosition:
		sc.group(rec.Segment).position = rec
	case *record.GroupMembers:
		g := sc.group(rec.Segment)
		g.members, g.membersVersion = rec, r.Version
	case *record.Schedule:
		sc.schedules = append(sc.schedules, *rec.Due())
	case *record.Occurrence:
		sc.occurrences[*rec] = true
	case *record.Redirect:
		if rec.Entry != "" {
			sc.redirects = append(sc.redirects, rec)
		}
	case *record.RedriveRequest:
		sc.redrives[rec.ID] = rec.Key()
	case *record.Removal:
		sc.removals[cmp.Or(string(rec.Subscription), string(rec.Topic))] = true
		sc.rounds[rec.Round] = true
	case *record.Work:
		sc.work[rec.Segment] = true
	default:
		if err := sc.addOwnership(r.Record); err != nil {
			return err
		}
	}
	return sc.addRefs(r.Record) // after addHead, which sets the segment's start
}

func (sc *scan) addDescriptor(d *record.Segment, archived bool) {
	s := sc.segment(d.ID)
	if s.desc != nil && archived {
		return // it is about to leave the topic's partition
	}
	s.topic, s.desc, s.archived = d.Topic, d, archived
}

func (sc *scan) addHead(h *record.Head) {
	if err := h.Check(); err != nil {
		sc.reportInvalid(h, err, "messages of the segment may be lost or delivered twice")
	}
	s := sc.segment(h.Segment)
	s.hasHead, s.sealed, s.slots, s.start, s.tailFirst, s.next = true, h.Sealed, h.Range, h.Start, h.TailFirst, h.Next
	sc.sum.Segments++
	sc.sum.Messages += uint64(h.Next - h.Start)
}

func (sc *scan) addPage(p *record.RefPage) {
	s := sc.segment(p.Segment)
	if p.First > s.pagedEnd {
		s.holes = append(s.holes, record.OffsetRange{Lo: s.pagedEnd, Hi: p.First})
	}
	if p.First < s.pagedEnd {
		sc.reportInvalid(p, nil, "messages may be delivered twice")
	}
	s.pagedEnd = max(s.pagedEnd, p.Next())
	s.pages, s.lastRolled = s.pages+1, p.Rolled
	if sc.start.Sub(p.Rolled) > orphanAge {
		for i := range p.Refs {
			r := &p.Refs[i]
			merges := r.Kind == record.RefBatch && r.Total > 0 && r.Bytes < smallBatch && r.GoneAt() == 0 // expiring payloads may stay unmerged
			if merges && !strings.HasPrefix(r.Object, blob.PrefixSegments) {
				s.unmergedBytes += r.Bytes
			}
		}
	}
}

func (sc *scan) addCursor(c *record.Cursor) {
	if err := c.Check(); err != nil {
		sc.reportInvalid(c, err, "the subscription may skip or repeat messages of the segment")
	}
	if c.InGroup() {
		sc.group(c.Segment).joined[c.Subscription] = true
		return
	}
	sc.cursors = append(sc.cursors, cursor{c.Subscription, c.Segment, c.Next}) // leaves end within the segment, too
}

// reportInvalid reports a record that violates one of its own invariants. A nil err means that it overlaps the previous
// record.
func (sc *scan) reportInvalid(r meta.Record, err error, effect string) {
	text := "a " + r.Kind().String() + " overlaps the previous one"
	if err != nil {
		text = err.Error()
	}
	sc.report(&Finding{Kind: Inconsistent, Key: r.Key().String(), Text: text, Effect: effect, Remedy: remedyReportBug})
}

// addDamaged remembers a record that cannot be decoded. Its repair depends on records that may come later in the scan.
func (sc *scan) addDamaged(d *meta.Damaged) {
	sc.damagedKeys[d.At] = true
	if first, isPage := record.PageStart(d.At); isPage {
		s := sc.segment(ownerOf(d.At).seg)
		s.damagedPages = append(s.damagedPages, damagedPage{d, first, s.lastRolled})
		return
	}
	sc.damaged = append(sc.damaged, d)
}

// addPartition records the owner of a key's partition.
func (sc *scan) addPartition(key meta.Key) {
	if key.PK == sc.lastPK {
		return
	}
	sc.lastPK = key.PK
	if p := ownerOf(key); p != (partition{pk: key.PK}) {
		sc.partitions = append(sc.partitions, p)
	}
}

// ownerOf returns the partition of a key. It has no owner if the partition is shared, or expires by itself.
func ownerOf(key meta.Key) partition {
	p := partition{pk: key.PK}
	prefix, id, _ := strings.Cut(key.PK, "/")
	switch prefix {
	case "s":
		p.seg = queue.SegmentID(id)
	case "l":
		if name, seg, _ := strings.Cut(id, "/"); name == "compact" {
			p.seg = queue.SegmentID(seg)
		}
	case "c":
		p.sub, p.seg = record.ParseCursorPK(key.PK)
		if p.sub == record.CursorGroupID {
			p.sub = ""
		}
	case "t", "a", "f", "g", "r", "rg":
		p.topic = queue.TopicID(id)
	case "round":
		round, _, _ := strings.Cut(id, "/")
		p.round = queue.SubscriptionID(round)
	case "d":
		name, _, _ := strings.Cut(id, "/")
		p.topic = queue.TopicID(name)
	}
	return p
}
