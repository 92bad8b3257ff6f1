package sim

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// lineage is the part of the model that tracks splits and merges.
type lineage struct {
	// segments holds the last stored descriptor of each segment.
	segments map[queue.SegmentID]*record.Segment
}

func newLineage() lineage { return lineage{segments: make(map[queue.SegmentID]*record.Segment)} }

// segmentChange is what one request did to a topic's segments.
type segmentChange struct {
	created, sealed []*record.Segment
	topic, lease    *change
	event           *record.Event
}

// checkSegments checks invariant 4: the open segments tile the ring, and successors own exactly the slots of their
// predecessors. It also checks that a split or merge is atomic.
func (t *txn) checkSegments(all []change) {
	var r segmentChange
	for i := range all {
		c := &all[i]
		switch rec := latestRecord(c).(type) {
		case *record.Segment:
			t.checkDescriptor(&r, c)
		case *record.Topic:
			r.topic = c
		case *record.Event:
			if c.before == nil {
				r.event = rec
			}
		case *record.Lease:
			r.lease = c
		}
	}
	t.checkEpoch(&r)
	if len(r.created)+len(r.sealed) > 0 {
		t.checkSplitOrMerge(&r)
	}
	if r.event != nil && r.event.LeaderEpoch != 0 {
		t.checkLeaderLease(&r)
	}
}

// checkDescriptor checks that a segment descriptor is created, sealed once, and otherwise unchanged except for
// DelayShards.
func (t *txn) checkDescriptor(r *segmentChange, c *change) {
	before, _ := c.before.(*record.Segment)
	after, _ := c.after.(*record.Segment)
	switch {
	case after == nil && t.m.archived(before):
		t.m.w.count("archived segments")
		return
	case after == nil:
		delete(t.m.segments, before.ID)
		if topic := t.m.topics[before.Topic]; topic != nil && topic.State == record.TopicOpen {
			t.violation("segments", "the descriptor of %s is gone", before.ID)
		}
		return
	case before == nil:
		r.created = append(r.created, after)
	case before.Sealed == 0 && after.Sealed != 0:
		was := *after
		was.Sealed, was.Successors = 0, before.Successors
		if !reflect.DeepEqual(&was, before) {
			t.violation("segments", "%s is altered while being sealed", after.ID)
		}
		r.sealed = append(r.sealed, after)
	default:
		was := *before
		was.DelayShards = max(was.DelayShards, after.DelayShards)
		if !reflect.DeepEqual(&was, after) {
			t.violation("segments", "the descriptor of %s is altered", after.ID)
		}
	}
	t.m.segments[after.ID] = after
}

// checkEpoch checks that the topic's epoch counts splits and merges, and that these leave its config and state
// unchanged.
func (t *txn) checkEpoch(r *segmentChange) {
	if r.topic == nil {
		return
	}
	before, _ := r.topic.before.(*record.Topic)
	after, _ := r.topic.after.(*record.Topic)
	if before == nil || after == nil {
		return
	}
	want := before.Epoch
	if len(r.sealed) > 0 {
		want++
		if !reflect.DeepEqual(before.Config, after.Config) || before.State != after.State {
			t.violation("segments", "a change of %s alters its config or state", after.ID)
		}
	}
	if after.Epoch != want {
		t.violation("segments", "%s goes from epoch %d to %d", after.ID, before.Epoch, after.Epoch)
	}
}

// checkSplitOrMerge checks the segments that a request created and sealed.
func (t *txn) checkSplitOrMerge(r *segmentChange) {
	id := slices.Concat(r.created, r.sealed)[0].Topic
	topic, _, err := meta.Fetch[*record.Topic](t.m.w.background(), t.m.w.rawMeta, record.TopicKey(id))
	if err != nil || topic.State != record.TopicOpen {
		if len(r.sealed) > 0 {
			t.violation("segments", "%s is not open, but its segments are changed", id)
		}
		return
	}
	if len(r.sealed) > 0 {
		switch {
		case r.topic == nil:
			t.violation("segments", "segments of %s are changed, but its epoch is not", id)
			return
		case r.event == nil:
			t.violation("segments", "segments of %s are changed without an event", id)
		}
		t.checkCoverage(r, topic.Epoch)
		t.m.w.count("changes of segments")
	}
	for _, seg := range slices.Concat(r.created, r.sealed) {
		head, _, err := meta.Fetch[*record.Head](t.m.w.background(), t.m.w.rawMeta, record.HeadKey(seg.ID))
		if err != nil || head.Range != seg.Range || head.Epoch != seg.Epoch || head.Sealed != (seg.Sealed != 0) {
			t.violation("segments", "%s does not agree with its head %+v, %v", seg.ID, head, err)
		}
	}
	open := t.m.checkRing(id)
	minimum, maximum := bounds(topic)
	switch gain := len(r.created) - len(r.sealed); {
	case len(r.sealed) == 0:
	case gain < 0 && len(open) < minimum:
		t.violation("bounds", "%s is merged to %d segments, fewer than %d", id, len(open), minimum)
	case gain > 0 && len(open) > maximum:
		t.violation("bounds", "%s is split to %d segments, more than %d", id, len(open), maximum)
	}
}

// bounds returns a topic's minimum and maximum number of open segments.
func bounds(t *record.Topic) (minimum, maximum int) {
	const byDefault = 256
	maximum = t.Config.MaxSegments
	if maximum == 0 {
		maximum = byDefault
	}
	return t.Config.MinSegments, maximum
}

// checkCoverage checks that the created segments cover exactly the slots of the sealed ones, and that their lists of
// predecessors and successors agree.
func (t *txn) checkCoverage(r *segmentChange, epoch queue.Epoch) {
	if len(r.created) == 0 {
		t.violation("segments", "segments are sealed without successors")
		return
	}
	for _, pair := range []struct {
		these, those []*record.Segment
		names        func(*record.Segment) []queue.SegmentID
		what         string
	}{
		{r.created, r.sealed, func(s *record.Segment) []queue.SegmentID { return s.Predecessors }, "predecessors"},
		{r.sealed, r.created, func(s *record.Segment) []queue.SegmentID { return s.Successors }, "successors"},
	} {
		for _, one := range pair.these {
			var want []queue.SegmentID
			covered := uint32(0)
			for _, other := range pair.those {
				if lo, hi := max(one.Range.Lo, other.Range.Lo), min(one.Range.Hi, other.Range.Hi); lo < hi {
					want = append(want, other.ID)
					covered += hi - lo
				}
			}
			have := slices.Clone(pair.names(one))
			slices.Sort(want)
			slices.Sort(have)
			if !slices.Equal(want, have) || covered != one.Range.Len() {
				t.violation("tiles", "%s of %v has the %s %v, which cover %d slots", one.ID, one.Range, pair.what, have, covered)
			}
		}
	}
	for _, seg := range r.created {
		if seg.Epoch != epoch {
			t.violation("segments", "%s is created with epoch %d in epoch %d", seg.ID, seg.Epoch, epoch)
		}
	}
}

// checkLeaderLease checks that a leader made its change under its lease (invariant 9). The transaction must renew the
// lease at the epoch that its event names.
func (t *txn) checkLeaderLease(r *segmentChange) {
	var before, after *record.Lease
	if r.lease != nil {
		before, _ = r.lease.before.(*record.Lease)
		after, _ = r.lease.after.(*record.Lease)
	}
	if before == nil || after == nil || before.Free || before.Epoch != r.event.LeaderEpoch || after.Epoch != r.event.LeaderEpoch {
		t.violation("fencing", "the leader of epoch %d changes %s, but the lease goes from %+v to %+v",
			r.event.LeaderEpoch, r.event.Name, before, after)
	}
}

// openSegments returns the open segments of a topic, sorted by slot range.
func (m *model) openSegments(id queue.TopicID) []*record.Segment {
	q := meta.Range{PK: record.TopicPK(id), From: record.SegmentPrefix, To: record.SegmentPrefixEnd, Limit: meta.MaxQueryLimit}
	var out []*record.Segment
	for id != "" {
		page, err := m.w.rawMeta.Query(m.w.background(), q)
		if err != nil {
			break
		}
		for _, item := range page.Items {
			if seg, ok := item.Record.(*record.Segment); ok && seg.Sealed == 0 {
				out = append(out, seg)
			}
			q.From = meta.After(item.Record.Key().SK)
		}
		if !page.More {
			break
		}
	}
	slices.SortFunc(out, func(a, b *record.Segment) int { return cmp.Compare(a.Range.Lo, b.Range.Lo) })
	return out
}

// checkRing checks that a topic's open segments cover each slot exactly once, and returns them.
func (m *model) checkRing(id queue.TopicID) []*record.Segment {
	open := m.openSegments(id)
	edge := uint32(0)
	for _, seg := range open {
		if seg.Range.Lo != edge || !seg.Range.Valid() {
			m.w.violation("tiles", "the open segments of %s have a gap or overlap at slot %d: %v", id, edge, seg.Range)
			return open
		}
		edge = seg.Range.Hi
	}
	if edge != queue.Slots {
		m.w.violation("tiles", "the open segments of %s end at %d", id, edge)
	}
	return open
}

// keepSealed returns system.Deps.KeepSealed. In half of the runs it makes segments eligible for archiving as soon as
// two of a topic have been passed. Runs with a mutation that is unrelated to archiving keep the default.
func (w *world) keepSealed() int {
	if w.profile.retention || w.opts.Seed%2 == 0 && (w.opts.Mutation == nil || w.opts.Streams || w.opts.Mutation.Archives) {
		return 1
	}
	return 0
}

// archived reports whether a segment that left its topic's partition is in the archive, unchanged.
func (m *model) archived(seg *record.Segment) bool {
	key := (&record.ArchivedSegment{Segment: *seg}).Key()
	have, _, err := meta.Fetch[*record.ArchivedSegment](m.w.background(), m.w.rawMeta, key)
	return err == nil && reflect.DeepEqual(&have.Segment, seg) && int(have.Next) == len(m.log(seg.ID).msgs)
}

// checkPosition checks that an update of a subscription, other than a seek, passes only segments that it has drained.
func (t *txn) checkPosition(c *change) {
	before, _ := c.before.(*record.Subscription)
	after, _ := c.after.(*record.Subscription)
	if before == nil || before.ID != after.ID {
		return
	}
	if _, deleting := t.m.deleting[after.Topic]; deleting {
		return // the deletion has permanently sealed the heads of the open segments
	}
	for _, id := range t.m.order {
		seg, log := t.m.segments[id], t.m.log(id)
		if seg == nil || seg.Topic != after.Topic {
			continue
		}
		end := &record.Head{Next: queue.Offset(len(log.msgs))}
		if after.StartOffset(seg, end) <= before.StartOffset(seg, end) && (seg.Sealed != 0 || !after.StartsAfter(seg)) {
			continue
		}
		cur, ok := ordinary(t.m.stored, t.m.stored(record.CursorKey(after.ID, id))).(*record.Cursor)
		if seg.Sealed == 0 || log.firstReadable() < end.Next && (!ok || cur.Committed < end.Next) {
			t.violation("position", "%s passes %s, which it has not drained", after.Name, id)
		}
	}
}
