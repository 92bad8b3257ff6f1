package topics

import (
	"maps"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Map is an immutable snapshot of a topic with its segments and subscriptions, for routing messages. It may be a few seconds
// old; commits to a sealed or missing segment reload it.
type Map struct {
	// Name is the topic's own; Via is the link that it was opened by, if any.
	Name, Via string
	Topic     *record.Topic
	// Version is the topic record's.
	Version meta.Version
	// Segments are all segments, open and sealed, by creation and id, without those that are archived (archive.go).
	Segments []*record.Segment
	// Open are the open segments by slot range; they tile the ring.
	Open []*record.Segment
	// Subscriptions by name.
	Subscriptions map[string]*record.Subscription
	// Rule is the topic's partition_key rule, parsed; the zero Rule if it has none.
	Rule Rule
	// Lineage says what a fork inherits. Those segments are found like archived ones.
	record.Lineage

	// read is a time before Topic was read; zero in a map that was made of another.
	read     time.Time
	byID     map[queue.SegmentID]*record.Segment
	versions map[queue.SegmentID]meta.Version
	archive
}

// ID is the topic's id.
func (m *Map) ID() queue.TopicID { return m.Topic.ID }

// VisibleHead is a head as the topic sees it: from the topic's start on, and in a fork up to its cut. Every reader goes by that.
func (m *Map) VisibleHead(h *record.Head) *record.Head { return m.Bounded(h, m.Topic.Start) }

// Route finds the open segment that owns a slot.
func (m *Map) Route(slot queue.Slot) *record.Segment {
	i := sort.Search(len(m.Open), func(i int) bool { return m.Open[i].Range.Hi > uint32(slot) })
	return m.Open[i]
}

// Segment finds a segment by id; nil if the map has none of that id. Find looks among the archived ones, too.
func (m *Map) Segment(id queue.SegmentID) *record.Segment {
	if m.byID != nil {
		return m.byID[id]
	}
	i := slices.IndexFunc(m.Segments, func(s *record.Segment) bool { return s.ID == id })
	if i < 0 {
		return nil
	}
	return m.Segments[i]
}

// SegmentVersion is the version of a segment's descriptor.
func (m *Map) SegmentVersion(id queue.SegmentID) meta.Version { return m.versions[id] }

// With applies puts of the topic and of segments, in any order.
func (m *Map) With(puts []meta.Put) (*Map, error) {
	n := &Map{
		Name: m.Name, Via: m.Via, Lineage: m.Lineage, Topic: m.Topic, Version: m.Version, Subscriptions: m.Subscriptions,
		versions: maps.Clone(m.versions), archive: archive{store: m.store, keep: m.keep, views: new(sync.Map)},
	}
	changed := make(map[queue.SegmentID]*record.Segment)
	for _, put := range puts {
		switch r := put.Record.(type) {
		case *record.Topic:
			n.Topic, n.Version = r, put.Version
		case *record.Segment:
			changed[r.ID] = r
			n.versions[r.ID] = put.Version
		}
	}
	for _, seg := range m.Segments {
		if to := changed[seg.ID]; to != nil {
			seg = to
			delete(changed, seg.ID)
		}
		n.Segments = append(n.Segments, seg)
	}
	for _, seg := range changed {
		n.Segments = append(n.Segments, seg)
	}
	return n.index()
}

// current reports whether segments and topic record belong together: each split or merge creates segments of the
// topic's next epoch, and the records are not read in one snapshot.
func (m *Map) current() bool {
	newest := queue.Epoch(0)
	for _, s := range m.Segments {
		newest = max(newest, s.Epoch)
	}
	return newest == m.Topic.Epoch && len(m.Lineage) == m.Topic.Depth && m.tiles()
}

// tiles reports whether the open segments cover the ring exactly (invariant 4).
func (m *Map) tiles() bool {
	edge := uint32(0)
	for _, s := range m.Open {
		if s.Range.Lo != edge || !s.Range.Valid() {
			return false
		}
		edge = s.Range.Hi
	}
	return edge == queue.Slots
}
