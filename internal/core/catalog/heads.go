package catalog

import (
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Heads returns the visible heads (see Map.VisibleHead) of segs, in the same order. It reads up to a hundred per store
// call.
//
// Errors: Corrupt if a head is missing; store errors.
func (s *Service) Heads(ctx context.Context, m *Map, segs []*record.Segment) ([]*record.Head, error) {
	out := make([]*record.Head, len(segs))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxConcurrency)
	for base := 0; base < len(segs); base += meta.MaxGetKeys {
		chunk := segs[base:min(len(segs), base+meta.MaxGetKeys)]
		g.Go(func() error {
			keys := make([]meta.Key, len(chunk))
			for i, seg := range chunk {
				keys[i] = record.HeadKey(seg.ID)
			}
			items, err := s.meta.GetAll(ctx, keys)
			if err != nil {
				return err
			}
			for i := range items {
				head, ok := items[i].Record.(*record.Head)
				if !ok {
					return &queue.Error{Op: "read heads", Subject: keys[i].String(), Kind: queue.KindCorrupt, Message: "a segment has no head"}
				}
				out[base+i] = m.VisibleHead(head)
			}
			return nil
		})
	}
	return out, g.Wait()
}

// CursorLimit returns the highest valid Next of a cursor that was read before the given head. That must be the stored
// head, because a fork's visible head can be shorter. A cursor may also follow a truncation, wherever that leads.
func (m *Map) CursorLimit(stored *record.Head) queue.Offset {
	return max(stored.Next, m.Topic.Start.At(stored.Segment, stored.Epoch).Offset)
}
