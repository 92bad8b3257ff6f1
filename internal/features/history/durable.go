package history

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const awaitOp = "await replication"

// Barrier returns the store's barrier for a request that only reads. Such a request has no outcome that could be unknown,
// so the barrier fails with Unavailable or Canceled.
func (s *Service) Barrier() meta.Barrier {
	barrier := s.meta.Barrier()
	if barrier == nil {
		return nil
	}
	return func(ctx context.Context) error {
		err := barrier.Wait(ctx)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return meta.Canceled(ctx, awaitOp)
		}
		return &queue.Error{
			Op: awaitOp, Kind: queue.KindUnavailable, Code: queue.CodeUnavailable, Err: err,
			Message: "the database did not confirm that what was read would survive a failover",
		}
	}
}

// AwaitDurable returns nil once the messages of a segment below end are durable. It waits for the barrier, which must have
// been taken before h was read, unless the process already knows that they are.
func (s *Service) AwaitDurable(ctx context.Context, barrier meta.Barrier, h *record.Head, end queue.Offset) error {
	if barrier == nil || s.isDurable(h.Segment, end) {
		return nil
	}
	unlock, err := s.waits.Lock(ctx, h.Segment)
	if err != nil {
		return meta.Canceled(ctx, awaitOp)
	}
	defer unlock()
	if s.isDurable(h.Segment, end) {
		return nil
	}
	if err := barrier.Wait(ctx); err != nil {
		return err
	}
	s.noteDurable(h)
	return nil
}

func (s *Service) isDurable(id queue.SegmentID, end queue.Offset) bool {
	known, _ := s.durable.Get(id)
	return end <= known
}

// noteWrite learns from the heads that a successful write returns, because the result of a write is always durable.
func (s *Service) noteWrite(_ context.Context, w meta.Write) {
	for _, result := range w.Ops() {
		if h, ok := result.Item.Record.(*record.Head); ok && w.Err == nil {
			s.noteDurable(h)
		}
	}
}

// noteDurable needs no lock. If a race leaves the lower of two offsets, a reader waits for one more barrier.
func (s *Service) noteDurable(h *record.Head) {
	if !s.isDurable(h.Segment, h.Next) {
		s.durable.Add(h.Segment, h.Next)
	}
}
