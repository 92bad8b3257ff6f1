package scale

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// trimEvery is the number of new events after which the leader deletes the oldest ones.
const trimEvery = 90

// Events returns up to limit (1 to record.EventsKept) events, newest first. If topic is not empty, it returns only that
// topic's events. It also returns the cursor of the next page, or "" after the last page.
//
// Errors: Invalid for limit and cursor; store errors.
func (s *Service) Events(ctx context.Context, topic, cursor string, limit int) ([]*record.Event, string, error) {
	if limit < 1 || limit > record.EventsKept {
		return nil, "", queue.Invalid("limit", record.EventsKept, "must be 1 to %d", record.EventsKept)
	}
	q := meta.Range{PK: record.EventPK, Reverse: true, IncludeDamaged: true}
	if cursor != "" {
		if err := queue.ValidateToken("cursor", cursor, meta.MaxSKBytes); err != nil {
			return nil, "", queue.Invalid("cursor", nil, "is not a cursor returned by a list request")
		}
		q.To = cursor
	}
	if topic == "" {
		q.Limit = min(limit+1, meta.MaxQueryLimit)
	}
	var out []*record.Event
	for item, err := range meta.Items(ctx, s.Meta, q) {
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

// recordHot writes the event that reports a hot slot.
func (l *leader) recordHot(ctx context.Context, m *catalog.Map, e *record.Event, segments []*record.Segment) error {
	e.At, e.ID, e.Topic, e.Name = l.Clock.Millis(), l.IDs.ID(), m.ID(), m.Name
	for _, seg := range segments {
		e.Segments, e.Ranges = append(e.Segments, seg.ID), append(e.Ranges, seg.Range)
	}
	l.Logger.LogAttrs(ctx, levelOf(e.Action), "segment is hot", attrsOf(e)...)
	return l.write(ctx, []meta.Op{meta.Put{Record: e, If: meta.Absent(), Version: meta.NewVersion(l.IDs)}})
}

// trim deletes the oldest events once the leader has written trimEvery new ones.
func (l *leader) trim(ctx context.Context) error {
	if l.events < trimEvery || !l.stillLeads(ctx) {
		return nil
	}
	ops, more, err := l.oldEventDeletes(ctx)
	if err != nil {
		return err
	}
	left := uint64(0)
	if more {
		left = l.events // keep the count, so that the next run continues
	}
	return l.held.Commit(ctx, left, ops...)
}

// trimAfterManual deletes the oldest events after a manual change, at every manualTrimEvery-th epoch of a topic. A
// failure is left to the next time.
func (s *Service) trimAfterManual(ctx context.Context, epoch queue.Epoch) {
	const manualTrimEvery = 32
	if epoch%manualTrimEvery != 0 {
		return
	}
	ops, _, err := s.oldEventDeletes(ctx)
	if err == nil && len(ops) > 0 {
		_, err = s.Meta.Transact(ctx, ops)
	}
	if err != nil {
		s.Logger.LogAttrs(ctx, slog.LevelInfo, "could not delete old events; a later change will retry", slog.String("error", err.Error()))
	}
}

// oldEventDeletes returns ops that delete the oldest events beyond record.EventsKept, as many as fit into one
// transaction with the lease. more is true if others remain.
func (s *Service) oldEventDeletes(ctx context.Context) (ops []meta.Op, more bool, err error) {
	kept := meta.Range{PK: record.EventPK, Limit: record.EventsKept, Reverse: true, IncludeDamaged: true}
	for kept.Limit > 0 { // a page may hold fewer than asked for
		page, err := s.Meta.Query(ctx, kept)
		if err != nil || !page.More {
			return nil, false, err
		}
		kept.Limit -= len(page.Items)
		kept.To = page.Items[len(page.Items)-1].Record.Key().SK
	}
	old, err := s.Meta.Query(ctx, meta.Range{PK: record.EventPK, To: kept.To, Limit: meta.MaxTransactOps - 1, IncludeDamaged: true})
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
