package topics

import (
	"context"
	"errors"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// NoteMonitored records that a topic has reader groups or failing schedules. It writes the topic's record even if that says so
// already, because the write makes the monitor check a quiet topic again.
func (s *Service) NoteMonitored(ctx context.Context, m *catalog.Map, kind record.Monitored) error {
	return s.commit(ctx, m.Name, func() ([]meta.Op, error) {
		stored, version, err := meta.Fetch[*record.Topic](ctx, s.meta, record.TopicKey(m.ID()))
		if err != nil || stored.State == record.TopicDeleting {
			return nil, err
		}
		topic := *stored // Modified stays, because no setting changes
		err = topic.NoteMonitored(kind)
		return []meta.Op{s.putAt(&topic, version)}, err
	})
}

// VisibleAt returns when a message became visible. off must be at least h.Start, and below h.Next. It reads a page if off is
// below h.TailFirst, and returns 0 if the message has just been dropped.
func (s *Service) VisibleAt(ctx context.Context, h *record.Head, off queue.Offset) (queue.Millis, error) {
	t, err := s.readVisibleAt(ctx, h, off)
	if errors.Is(err, errTornRead) {
		return 0, nil
	}
	return t, err
}

// maxExpiredRefs bounds the paged refs that ScanUnread examines.
const maxExpiredRefs = 20_000

// ScanUnread calls visit with refs from offset from on, and with the number of their messages from there on. It visits the paged refs
// up to the first that has not expired, which costs one read unless a whole page has expired, and then all refs of the tail.
func (s *Service) ScanUnread(ctx context.Context, h *record.Head, from queue.Offset, now queue.Millis, visit func(*record.Ref, uint64)) error {
	refs := 0
	err := s.walkRefs(ctx, h, record.OffsetRange{Lo: from, Hi: min(h.TailFirst, h.Next)}, func(first queue.Offset, ref *record.Ref) bool {
		visit(ref, uint64(min(first+queue.Offset(ref.Count), h.Next)-max(first, from)))
		refs++
		return ref.Expired(now) && refs < maxExpiredRefs
	})
	if err != nil && !errors.Is(err, errTornRead) {
		return err
	}
	VisitTail(h, record.OffsetRange{Lo: from, Hi: h.Next}, visit)
	return nil
}

// VisitTail calls visit with each ref of a head's tail that has messages in r, and with their number.
func VisitTail(h *record.Head, r record.OffsetRange, visit func(*record.Ref, uint64)) {
	first := h.TailFirst
	for i := range h.Tail {
		end := first + queue.Offset(h.Tail[i].Count)
		if lo, hi := max(first, r.Lo), min(end, r.Hi); lo < hi {
			visit(&h.Tail[i], uint64(hi-lo))
		}
		first = end
	}
}
