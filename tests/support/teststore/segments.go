package teststore

import (
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ReplaceSegments seals the parents and creates one child for each range in a single transaction, as a split or merge
// does. It returns the children.
func (s *Stores) ReplaceSegments(ranges []queue.SlotRange, parents ...*record.Segment) []*record.Segment {
	s.T.Helper()
	topic, _, err := meta.Fetch[*record.Topic](s.T.Context(), s.Records, record.TopicKey(parents[0].Topic))
	s.Must(err)
	next := *topic
	next.Epoch++
	now := s.Millis()
	var ops []meta.Op
	put := func(rec meta.Record) { ops = append(ops, meta.Put{Record: rec, Version: meta.NewVersion(s.IDs)}) }
	put(&next)
	var children []*record.Segment
	for _, slots := range ranges {
		child := &record.Segment{Topic: next.ID, ID: s.IDs.Segment(), Range: slots, Epoch: next.Epoch, Created: now}
		for _, p := range parents {
			child.Predecessors = append(child.Predecessors, p.ID)
		}
		children = append(children, child)
		put(child)
		put(&record.Head{Segment: child.ID, Epoch: child.Epoch, Range: slots})
	}
	for _, p := range parents {
		sealed := *p
		sealed.Sealed = now
		for _, c := range children {
			sealed.Successors = append(sealed.Successors, c.ID)
		}
		put(&sealed)
		ops = append(ops, record.Seal{Segment: p.ID, Epoch: p.Epoch})
	}
	s.Must(s.Records.Transact(s.T.Context(), ops))
	return children
}

// SplitSegment replaces a segment by its two halves.
func (s *Stores) SplitSegment(p *record.Segment) (low, high *record.Segment) {
	s.T.Helper()
	mid := (p.Range.Lo + p.Range.Hi) / 2
	out := s.ReplaceSegments([]queue.SlotRange{{Lo: p.Range.Lo, Hi: mid}, {Lo: mid, Hi: p.Range.Hi}}, p)
	return out[0], out[1]
}

// MergeSegments replaces two adjacent segments by one.
func (s *Stores) MergeSegments(a, b *record.Segment) *record.Segment {
	s.T.Helper()
	return s.ReplaceSegments([]queue.SlotRange{{Lo: a.Range.Lo, Hi: b.Range.Hi}}, a, b)[0]
}

// AppendRef appends a ref of n messages that become visible at the given time. Its object does not exist.
func (s *Stores) AppendRef(seg *record.Segment, at queue.Millis, n uint32) {
	s.T.Helper()
	s.Must(s.Records.Apply(s.T.Context(), record.Append{Segment: seg.ID, Epoch: seg.Epoch, At: at, Refs: []record.Ref{{
		Kind: record.RefBatch, ID: record.RefID(s.IDs.Nonce()), Object: "o", Count: n, Created: at,
	}}}))
}
