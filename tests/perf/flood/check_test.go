package flood_test

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// checkLog reads all segments, each after its predecessors, and checks that every acknowledged message is there exactly
// once and in the order of its key. It returns the number of messages.
func (r *run) checkLog() (total int) {
	t, ctx := r.t, context.Background()
	m, err := topics.New(topics.Deps{Meta: r.store.Store, IDs: queue.NewIDs(nil), Clock: time.Now}).Reload(ctx, topic)
	if err != nil {
		t.Fatal(err)
	}
	// Of two segments that own the same slot, the later one has the greater epoch.
	segs := slices.Clone(m.Segments)
	slices.SortStableFunc(segs, func(a, b *record.Segment) int { return cmp.Compare(a.Epoch, b.Epoch) })
	last := make(map[uint32]uint32)
	for _, seg := range segs {
		for _, ref := range r.refs(ctx, seg.ID) {
			for _, body := range r.messages(&ref) {
				key, n := uint32(body>>40), uint32(body>>8)
				if n != last[key]+1 {
					t.Fatalf("%s has message %d of key %d after message %d", seg.ID, n, key, last[key])
				}
				last[key] = n
				total++
			}
		}
	}
	for key, n := range r.acked {
		if last[key] < n {
			t.Errorf("key %d: message %d was acknowledged, and the log ends at %d", key, n, last[key])
		}
	}
	return total
}

// refs returns all refs of a segment, in order.
func (r *run) refs(ctx context.Context, id queue.SegmentID) (out []record.Ref) {
	head, _, err := meta.Fetch[*record.Head](ctx, r.store.Store, record.HeadKey(id))
	if err != nil {
		r.t.Fatal(err)
	}
	for off := queue.Offset(0); off < head.TailFirst; {
		found, err := r.store.Store.Query(ctx, record.PageAt(id, off))
		if err != nil || len(found.Items) != 1 {
			r.t.Fatalf("%s has no page at %d: %v", id, off, err)
		}
		page, ok := found.Items[0].Record.(*record.RefPage)
		if !ok || page.First != off {
			r.t.Fatalf("segment %s: got page %+v, want one that starts at %d", id, page, off)
		}
		out, off = append(out, page.Refs...), page.Next()
	}
	return append(out, head.Tail...)
}

// messages returns the bodies of a ref's messages.
func (r *run) messages(ref *record.Ref) []uint64 {
	bodies := r.store.payloads.bodies[ref.Object]
	if len(bodies) == 1 && bodies[0]&sequential == sequential {
		first := bodies[0]
		bodies = nil
		for i := range uint64(ref.First + ref.Count) {
			bodies = append(bodies, first+i<<8)
		}
	}
	return bodies[ref.First : ref.First+ref.Count]
}
