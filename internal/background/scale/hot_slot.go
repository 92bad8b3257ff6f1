package scale

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// sampledRefs is how many of a segment's latest refs are searched for a hot slot.
	sampledRefs = 16
	// hotSlotShare is the fraction of the sample above which a slot is hot.
	hotSlotShare = 0.5
	// sampleTimeout bounds the search, because a split waits for it.
	sampleTimeout = time.Second
)

// findHotSlots sets HotSlot in the segments that are due for a split, and whose load may come from a single key. One
// split then isolates that key. By the histogram it would take four, and by throttling alone twice as many.
func (s *Service) findHotSlots(ctx context.Context, st State) {
	if len(st.Open) >= st.Policy.Max {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, sampleTimeout)
	defer cancel()
	d := decider{State: st}
	parallel.For(len(st.Open), func(i int) {
		m := &st.Open[i]
		_, reason := d.splitReason(m)
		_, skewed := m.hotBucket()
		if reason != "" && (m.Throttled || skewed) && m.Segment.Range.Len() > 1 {
			m.HotSlot = s.hotSlot(ctx, s.latestRefs(ctx, m.head))
		}
	})
}

// latestRefs returns up to sampledRefs refs from the end of a segment. It returns fewer if a page cannot be read.
func (s *Service) latestRefs(ctx context.Context, head *record.Head) (refs []*record.Ref) {
	if len(head.Tail) < sampledRefs && head.Start < head.TailFirst {
		const pages = 2 // a page has fewer than sampledRefs refs after an early roll
		rolled, _ := s.Log.RefsBefore(ctx, head.Segment, head.Start, head.TailFirst, pages)
		for _, loc := range rolled {
			refs = append(refs, loc.Ref)
		}
	}
	for i := range head.Tail {
		refs = append(refs, &head.Tail[i])
	}
	return refs[max(0, len(refs)-sampledRefs):]
}

// hotSlot returns the slot that has most of the refs' messages, or nil. Each ref has the same weight, because all messages
// without a key in one batch share a random slot. Refs that are missing or unreadable count for no slot.
func (s *Service) hotSlot(ctx context.Context, refs []*record.Ref) *queue.Slot {
	slots := make([][]queue.Slot, len(refs))
	parallel.For(len(refs), func(i int) { slots[i] = s.slotsOf(ctx, refs[i]) })
	weights := make(map[queue.Slot]float64)
	for _, ofRef := range slots {
		for _, slot := range ofRef {
			weights[slot] += 1 / float64(len(ofRef))
			if weights[slot] > hotSlotShare*sampledRefs {
				return &slot
			}
		}
	}
	return nil
}

// slotsOf returns the slot of each of a ref's messages, or nil if its index cannot be read.
func (s *Service) slotsOf(ctx context.Context, ref *record.Ref) (slots []queue.Slot) {
	if ref.Kind != record.RefBatch {
		return []queue.Slot{ref.Slot}
	}
	index, _, err := s.Log.Index(ctx, ref)
	if err != nil {
		return nil
	}
	for _, entry := range index.EntriesOf(int(ref.First), int(ref.Count)) {
		slots = append(slots, entry.Slot)
	}
	return slots
}
