package record

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Fork says what a topic inherits: the segments that Parent had at Epoch, up to End. A fork of a fork has copies of its parent's
// records, too. Immutable (docs/internals/decisions/0037).
type Fork struct {
	Topic  queue.TopicID `json:"topic"`
	Parent queue.TopicID `json:"parent"`
	// Depth is 1 where Parent is no fork itself.
	Depth int         `json:"depth"`
	Epoch queue.Epoch `json:"epoch"`
	End   Cut         `json:"end,omitzero"`
	// At is the position that was asked for, as in Subscription.Start.
	At string `json:"at"`
	// Last are the segments that were open in the parent, by id. First are those that succeed them in the fork; they have
	// the ranges of queue.Tile.
	Last  []queue.SegmentID `json:"last"`
	First []queue.SegmentID `json:"first"`
	// Segments is how many are inherited.
	Segments int          `json:"segments"`
	Created  queue.Millis `json:"created"`
}

// ForkPrefix begins the sort keys of Fork records, which come right before the segments in a topic's partition.
const ForkPrefix = "fork/"

// ForkKey is the key of one of a topic's Fork records.
func ForkKey(topic queue.TopicID, depth int) meta.Key {
	return meta.Key{TopicPK(topic), fmt.Sprintf("%s%02d", ForkPrefix, depth)}
}

// Key implements Record.
func (f *Fork) Key() meta.Key { return ForkKey(f.Topic, f.Depth) }

// Kind implements Record.
func (f *Fork) Kind() meta.Kind { return meta.KindFork }

// Lineage is all Fork records of a topic, by depth; empty unless it is a fork.
type Lineage []*Fork

// With adds a record.
func (l Lineage) With(f *Fork) Lineage {
	out := append(slices.Clone(l), f)
	slices.SortFunc(out, func(a, b *Fork) int { return cmp.Compare(a.Depth, b.Depth) })
	return out
}

// Origin is the record of the topic's own forking; nil if it is no fork.
func (l Lineage) Origin() *Fork {
	if len(l) == 0 {
		return nil
	}
	return l[len(l)-1]
}

// Inherits reports whether the segments of an epoch belong to an ancestor.
func (l Lineage) Inherits(epoch queue.Epoch) bool { return l.owner(epoch) != nil }

// owner is the record whose Parent made the segments of an epoch; nil for the topic's own.
func (l Lineage) owner(epoch queue.Epoch) *Fork {
	for _, f := range l {
		if epoch <= f.Epoch {
			return f
		}
	}
	return nil
}

// end is where a segment ends for the topic at the latest.
func (l Lineage) end(id queue.SegmentID, epoch queue.Epoch) Mark {
	end := EndMark(queue.MaxOffset)
	for _, f := range l {
		if at := f.End.At(id, epoch); epoch <= f.Epoch && at.Offset < end.Offset {
			end = at
		}
	}
	return end
}

// Bounded is a head as a topic with that start sees it; h itself if that makes no difference. An inherited segment is sealed, and its
// last ref may reach past Next. The result is for reading only: other topics may need what lies below its Start.
func (l Lineage) Bounded(h *Head, start Cut) *Head {
	from, inherited := start.At(h.Segment, h.Epoch), l.Inherits(h.Epoch)
	if from.Offset <= h.Start && !inherited {
		return h
	}
	n := *h
	n.Sealed = h.Sealed || inherited
	if end := l.end(h.Segment, h.Epoch); end.Offset < h.Next {
		n.Next, n.Bytes, n.TailFirst = end.Offset, min(h.Bytes, end.Bytes), min(h.TailFirst, end.Offset)
		refs := 0
		for off := h.TailFirst; off < n.Next; refs++ {
			off += queue.Offset(h.Tail[refs].Count)
		}
		n.Tail = h.Tail[:refs]
	}
	n.Start, n.Dropped = min(max(h.Start, from.Offset), n.Next), min(max(h.Dropped, from.Bytes), n.Bytes)
	if n.Start == n.Next {
		n.Dropped = n.Bytes
	}
	return &n
}

// WakeAncestors has the compactor look at the ancestors: they may keep what the topic no longer needs.
func (l Lineage) WakeAncestors(now queue.Millis, ids *queue.IDs) (ops []meta.Op) {
	for _, f := range l {
		ops = append(ops, meta.Put{Record: &RetentionWork{Due: now, Topic: f.Parent}, Version: meta.NewVersion(ids)})
	}
	return ops
}

// inherit describes an ancestor's segment, which ends at next, as the topic sees it.
func (l Lineage) inherit(seg *Segment, next queue.Offset) *ArchivedSegment {
	f := l.owner(seg.Epoch)
	out := &ArchivedSegment{Segment: *seg, Next: min(next, l.end(seg.ID, seg.Epoch).Offset)}
	out.Topic = f.Topic
	if _, last := slices.BinarySearch(f.Last, seg.ID); last {
		out.Sealed, out.Successors = f.Created, nil
		for i, r := range queue.Tile(len(f.First)) {
			if r.Overlaps(seg.Range) {
				out.Successors = append(out.Successors, f.First[i])
			}
		}
	}
	return out
}

// Find describes the inherited segments of heads, and leaves out those that the topic does not have: one or two reads for each hundred.
func (l Lineage) Find(ctx context.Context, s meta.Store, heads []*Head) (out []*ArchivedSegment, _ error) {
	// The archive comes second: a segment is put there before it leaves its topic's partition.
	for _, key := range []func(*Head) meta.Key{
		func(h *Head) meta.Key { return (&Segment{Topic: l.owner(h.Epoch).Parent, ID: h.Segment}).Key() },
		func(h *Head) meta.Key {
			return meta.Key{ArchivePK(l.owner(h.Epoch).Parent), ArchiveSK(h.Epoch, h.Segment)}
		},
	} {
		items, err := meta.GetEach(ctx, s, heads, key)
		if err != nil {
			return nil, err
		}
		var rest []*Head
		for i, h := range heads {
			switch seg := items[i].Record.(type) {
			case *Segment:
				out = append(out, l.inherit(seg, h.Next))
			case *ArchivedSegment:
				out = append(out, l.inherit(&seg.Segment, h.Next))
			default:
				rest = append(rest, h)
			}
		}
		heads = rest
	}
	return out, nil
}

// Archived gives the topic's archive from q.From on, with the inherited segments before its own.
func (l Lineage) Archived(ctx context.Context, s meta.Store, q meta.Range) iter.Seq2[*ArchivedSegment, error] {
	return func(yield func(*ArchivedSegment, error) bool) {
		for seg, err := range l.Inherited(ctx, s, q.From, q.Limit) {
			if !yield(seg, err) || err != nil {
				return
			}
		}
		meta.Records[*ArchivedSegment](ctx, s, q)(yield)
	}
}

// Inherited gives the inherited segments as if they were in the topic's archive: in its order, from a sort key on, limit to a query.
// After an error the iteration ends.
func (l Lineage) Inherited(ctx context.Context, s meta.Store, from string, limit int) iter.Seq2[*ArchivedSegment, error] {
	return func(yield func(*ArchivedSegment, error) bool) {
		for _, f := range l {
			q := meta.Range{PK: ArchivePK(f.Parent), From: from, To: ArchiveSK(f.Epoch+1, ""), Limit: limit}
			if q.From < q.To && !l.inheritedOf(ctx, s, f, q, yield) {
				return
			}
		}
	}
}

// inheritedOf merges the segments in one ancestor's partition with a range of its archive. It reports whether to go on.
func (l Lineage) inheritedOf(ctx context.Context, s meta.Store, f *Fork, q meta.Range, yield func(*ArchivedSegment, error) bool) bool {
	recent, err := l.recent(ctx, s, f, q)
	if err != nil {
		yield(nil, err)
		return false
	}
	upTo := func(sk string) bool {
		for ; len(recent) > 0 && recent[0].Key().SK <= sk; recent = recent[1:] {
			if recent[0].Key().SK < sk && !yield(recent[0], nil) {
				return false
			}
		}
		return true
	}
	for seg, err := range meta.Records[*ArchivedSegment](ctx, s, q) {
		if err != nil {
			yield(nil, err)
			return false
		}
		if !upTo(seg.Key().SK) || !yield(l.inherit(&seg.Segment, seg.Next), nil) {
			return false
		}
	}
	return upTo(q.To)
}

// recent gives the segments of an ancestor that would be in a range of its archive, and are not archived yet.
func (l Lineage) recent(ctx context.Context, s meta.Store, f *Fork, q meta.Range) (out []*ArchivedSegment, _ error) {
	var whole []*ArchivedSegment // only their heads know where they end
	for seg, err := range meta.Records[*Segment](ctx, s, SegmentsOf(f.Parent)) {
		if err != nil {
			return nil, err
		}
		if sk := ArchiveSK(seg.Epoch, seg.ID); sk >= q.From && sk < q.To {
			one := l.inherit(seg, queue.MaxOffset)
			if out = append(out, one); one.Next == queue.MaxOffset {
				whole = append(whole, one)
			}
		}
	}
	heads, err := meta.GetEach(ctx, s, whole, func(seg *ArchivedSegment) meta.Key { return HeadKey(seg.ID) })
	for i := range heads {
		whole[i].Next = 0
		if h, ok := heads[i].Record.(*Head); ok {
			whole[i].Next = h.Next
		}
	}
	slices.SortFunc(out, func(a, b *ArchivedSegment) int { return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.ID, b.ID)) })
	return out, err
}
