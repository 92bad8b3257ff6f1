package topics

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// StartKind is the kind of a Start.
type StartKind uint8

// The kinds of starts.
const (
	// StartEarliest: the first message that can be read.
	StartEarliest StartKind = iota
	// StartLatest: after the last message at the time of the call.
	StartLatest
	// StartTime: the first message that became visible at Start.Time or later.
	StartTime
	// StartCut: the offsets of Start.Cut. Ancestors of its segments are skipped, unless they are in it themselves; all
	// other segments are read from their first message.
	StartCut
	// StartMessage: Start.Message, and in segments that are not its ancestors the time when it became visible.
	StartMessage
	// StartOffset: Start.Message.Offset, in a topic that has had one segment only.
	StartOffset
)

// Start is a position: where a subscription starts to read, a topic is truncated or a fork ends.
// Segments created later (by a split or merge) are
// always read from their first message.
type Start struct {
	Kind    StartKind
	Time    queue.Millis
	Message queue.MessageID
	Cut     map[queue.SegmentID]queue.Offset
}

// text is the stored form of a start: equal starts have equal texts.
func (s Start) text() string {
	switch s.Kind {
	case StartLatest:
		return "latest"
	case StartTime:
		return s.Time.String()
	case StartCut:
		h := sha256.New()
		for _, id := range slices.Sorted(maps.Keys(s.Cut)) {
			// A hash, because the whole cut could exceed the size of a record.
			_, _ = fmt.Fprintf(h, "%s-%d\n", id, s.Cut[id])
		}
		return "cut:" + hex.EncodeToString(h.Sum(nil)[:16])
	case StartMessage:
		return s.Message.String()
	case StartOffset:
		return fmt.Sprint("offset:", s.Message.Offset)
	case StartEarliest:
	}
	return "earliest"
}

// errTorn means that records were read during a change, such as a split or merge, and show only a part of it.
var errTorn = errors.New("the segment map lacks segments that the topic has")

// cut resolves a start to the Cut and Behind of a subscription's record. After errTorn it has to be called with a new map.
func (s *Service) cut(ctx context.Context, m *Map, start Start) (map[queue.SegmentID]queue.Offset, queue.Epoch, error) {
	if start.Kind == StartEarliest {
		return m.earliest(ctx)
	}
	p, err := s.locate(ctx, m, "start", start)
	if err != nil {
		return nil, 0, err
	}
	cut, err := p.cut()
	return cut.Offsets(), cut.Behind, err
}

// earliest is the start of a topic that was truncated, so that a subscription need not go through an archive of empty segments.
func (m *Map) earliest(ctx context.Context) (map[queue.SegmentID]queue.Offset, queue.Epoch, error) {
	start := m.Topic.Start
	if m.HasAllSegments() || start.Behind == 0 {
		return nil, 0, nil
	}
	cut := make(map[queue.SegmentID]queue.Offset)
	var others []queue.SegmentID // archived, or removed by now
	for _, id := range slices.Sorted(maps.Keys(start.Marks)) {
		if m.byID[id] != nil {
			cut[id] = 0
		} else {
			others = append(others, id)
		}
	}
	found, err := m.find(ctx, others)
	for _, seg := range found {
		cut[seg.ID] = 0
	}
	return cut, start.Behind, err
}

// checkWhole returns errTorn if the map lacks a predecessor or successor of its segments that the topic's partition has. One that
// is not there either is archived.
func (s *Service) checkWhole(ctx context.Context, m *Map) error {
	var absent []queue.SegmentID
	for _, seg := range m.Segments {
		for _, id := range slices.Concat(seg.Predecessors, seg.Successors) {
			if m.Segment(id) == nil {
				absent = append(absent, id)
			}
		}
	}
	slices.Sort(absent)
	for some := range slices.Chunk(slices.Compact(absent), meta.MaxGetKeys) {
		keys := make([]meta.Key, len(some))
		for i, id := range some {
			keys[i] = (&record.Segment{Topic: m.ID(), ID: id}).Key()
		}
		found, err := s.meta.GetAll(ctx, keys)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(found, func(item meta.Item) bool { return item.Record != nil }) {
			return errTorn
		}
	}
	return nil
}
