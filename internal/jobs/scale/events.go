package scale

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// trimEvery is after how many new events the oldest are removed.
const trimEvery = 90

// Events gives the newest events first, limit (1 to meta.EventsKept) at most, of one topic if topic is not
// empty. A further page starts with the cursor that it answers; "" means that there is none.
//
// Errors: Invalid for limit and cursor; the store's.
func (s *Service) Events(ctx context.Context, topic, cursor string, limit int) ([]*record.Event, string, error) {
	if limit < 1 || limit > record.EventsKept {
		return nil, "", queue.Invalid("limit", record.EventsKept, "must be 1 to %d", record.EventsKept)
	}
	q := meta.Range{PK: record.EventPK, Reverse: true}
	if cursor != "" {
		if err := queue.ValidateToken("cursor", cursor, meta.MaxSKBytes); err != nil {
			return nil, "", queue.Invalid("cursor", nil, "is not one that a listing gave")
		}
		q.To = cursor
	}
	if topic == "" {
		q.Limit = min(limit+1, meta.MaxQueryLimit)
	}
	var out []*record.Event
	for item, err := range meta.All(ctx, s.Meta, q) {
		if err != nil {
			return nil, "", err
		}
		e, ok := item.Record.(*record.Event)
		if !ok || topic != "" && e.Name != topic {
			continue
		}
		if len(out) == limit {
			return out, out[limit-1].Key().SK, nil
		}
		out = append(out, e)
	}
	return out, "", nil
}

// note puts an event that comes with no change.
func (l *leader) note(ctx context.Context, m *topics.Map, e *record.Event, about []*record.Segment) error {
	e.At, e.ID, e.Topic, e.Name = l.Clock.Millis(), l.IDs.ID(), m.ID(), m.Name
	for _, seg := range about {
		e.Segments, e.Ranges = append(e.Segments, seg.ID), append(e.Ranges, seg.Range)
	}
	l.Logger.LogAttrs(ctx, levelOf(e.Action), "segment is hot", attrsOf(e)...)
	return l.write(ctx, []meta.Op{meta.Put{Record: e, If: meta.Absent(), Version: meta.NewVersion(l.IDs)}})
}

// trim removes the oldest events once the leader has put many new ones.
func (l *leader) trim(ctx context.Context) error {
	if l.events < trimEvery || !l.stillLeads(ctx) {
		return nil
	}
	ops, more, err := l.dropOld(ctx)
	if err != nil {
		return err
	}
	left := uint64(0)
	if more {
		left = l.events // the next run goes on
	}
	return l.held.Commit(ctx, left, ops...)
}

// trimByHand does the same after changes by hand: after every handEvery-th change of a topic. If it fails the next one
// does it.
func (s *Service) trimByHand(ctx context.Context, epoch queue.Epoch) {
	const handEvery = 32
	if epoch%handEvery != 0 {
		return
	}
	ops, _, err := s.dropOld(ctx)
	if err == nil && len(ops) > 0 {
		_, err = s.Meta.Transact(ctx, ops)
	}
	if err != nil {
		s.Logger.LogAttrs(ctx, slog.LevelInfo, "old events are left to the next change", slog.String("error", err.Error()))
	}
}

// dropOld gives ops that delete the oldest of the events that need not be kept, as many as one transaction
// takes beside a lease; more says that there are others.
func (s *Service) dropOld(ctx context.Context) (ops []meta.Op, more bool, err error) {
	kept := meta.Range{PK: record.EventPK, Limit: record.EventsKept, Reverse: true}
	for kept.Limit > 0 { // a page may hold fewer than asked for
		page, err := s.Meta.Query(ctx, kept)
		if err != nil || !page.More {
			return nil, false, err
		}
		kept.Limit -= len(page.Items)
		kept.To = page.Items[len(page.Items)-1].Record.Key().SK
	}
	old, err := s.Meta.Query(ctx, meta.Range{PK: record.EventPK, To: kept.To, Limit: meta.MaxTransactOps - 1})
	if err != nil {
		return nil, false, err
	}
	for _, item := range old.Items {
		ops = append(ops, meta.Delete{Key: item.Record.Key(), If: meta.Any(), Kind: meta.KindEvent})
	}
	return ops, old.More, nil
}

func levelOf(a record.Action) slog.Level {
	if a == record.ActionHot {
		return slog.LevelWarn
	}
	return slog.LevelInfo
}

func attrsOf(e *record.Event) []slog.Attr {
	return []slog.Attr{
		slog.String("action", string(e.Action)), slog.String("topic", e.Name),
		slog.Any("segments", e.Segments), slog.Any("made", e.Successors),
		slog.String("ranges", fmt.Sprint(e.Ranges)), slog.String("reason", e.Reason), slog.Uint64("epoch", uint64(e.LeaderEpoch)),
	}
}
