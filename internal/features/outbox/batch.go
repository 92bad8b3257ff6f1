package outbox

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/quota"
	"github.com/spillway-mq/spillway/internal/features/named"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxStepOps leaves room in a transaction for the appends, since each dedup ID, each delivery time and each removal
// takes an op.
const maxStepOps = meta.MaxTransactOps - 20

// sender sends one batch.
type sender struct {
	*Drain
	*position
	// unsent counts the rows that the checkpoint does not mark.
	unsent   int
	rejected []outboxdb.Rejection
	byTopic  []*topicRows
	// afterCancel has, by ID, the rejections of replace rows. Each applies only once the waiting message of its name is cancelled.
	afterCancel map[int64]outboxdb.Rejection
	// cancelled has the IDs of the rejected replace rows for which that has happened.
	cancelled map[int64]bool
	// cancelsOnly means that the batch appends nothing, so that it need not wait for a postponed topic.
	cancelsOnly bool
	// deadline ends the appends of each topic, except for its first.
	deadline time.Time
}

// sendBatch appends the rows that can be appended, closes the checkpoint, and finishes the batch.
func (d *Drain) sendBatch(ctx context.Context, p *position, batch *outboxdb.Batch) (outcome, error) {
	if p.checkpoint.Token != batch.Token {
		p.checkpoint = record.OutboxCheckpoint{Outbox: p.state.ID, Database: p.state.Database, Batch: batch.Number, Token: batch.Token}
	}
	s := &sender{
		Drain: d, position: p, deadline: d.deps.Clock().Add(batchTime),
		afterCancel: make(map[int64]outboxdb.Rejection), cancelled: make(map[int64]bool),
	}
	if !p.checkpoint.Closed {
		if err := s.sendRows(ctx, batch.Rows); err != nil {
			return outcome{}, err
		}
	}
	scopes := restoreScopes(batch.Rows, &p.checkpoint)
	sent, _ := splitDone(batch.Rows, &p.checkpoint, s.cancelled)
	slices.SortFunc(s.rejected, func(a, b outboxdb.Rejection) int { return cmp.Compare(a.ID, b.ID) })
	s.rejected = slices.DeleteFunc(s.rejected, func(r outboxdb.Rejection) bool {
		_, superseded := slices.BinarySearch(sent, r.ID)
		return superseded
	})
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := d.source.Finish(ctx, batch.Token, sent, s.rejected, scopes); err != nil {
		return outcome{}, err
	}
	if len(s.rejected) > 0 {
		d.warn("rows of the outbox were rejected; list them with spillway outbox rejected", "rows", len(s.rejected), "first_code", s.rejected[0].Code)
	}
	o := outcome{full: batch.Full, sent: len(sent), outOfTime: slices.ContainsFunc(s.byTopic, func(tr *topicRows) bool { return tr.outOfTime })}
	if o.full || o.outOfTime {
		o.bulk = bulkNames(batch.Rows, s.byTopic)
	}
	return o, nil
}

func (s *sender) sendRows(ctx context.Context, rows []outboxdb.Row) error {
	restoreScopes(rows, &s.checkpoint)
	_, rows = splitDone(rows, &s.checkpoint, nil)
	s.unsent = len(rows)
	unsent := make([]*outboxdb.Row, len(rows))
	for i := range rows {
		unsent[i] = &rows[i]
	}
	s.cancelsOnly = onlyCancels(unsent)
	// The checkpoint shares its bitmaps with the stored one.
	s.checkpoint.ByKey, s.checkpoint.Alone = slices.Clone(s.checkpoint.ByKey), slices.Clone(s.checkpoint.Alone)
	byTopic, err := s.groupByTopic(ctx, rows)
	if err != nil {
		return err
	}
	// A few urgent rows should not wait for the appends of a bulk send.
	slices.SortStableFunc(byTopic, func(a, b *topicRows) int { return len(a.rows) - len(b.rows) })
	s.byTopic = byTopic
	for _, tr := range byTopic {
		tr.rows = coalesce(tr.rows)
		if err := s.sendTopicRows(ctx, tr); err != nil {
			return err
		}
	}
	if s.checkpoint.Closed {
		return nil
	}
	s.checkpoint.Closed = true
	return s.writeCheckpoint(ctx)
}

// sendTopicRows appends the rows of one topic, in as few transactions as possible. If the topic fails or the batch's time is up,
// the remaining rows are left for a later batch. An error means that the whole batch cannot continue.
func (s *sender) sendTopicRows(ctx context.Context, tr *topicRows) error {
	for rows, limit := tr.rows, len(tr.rows); len(rows) > 0; {
		if len(rows) < len(tr.rows) && s.deps.Clock().After(s.deadline) {
			tr.outOfTime = true
			break
		}
		if err := s.keepLease(ctx); err != nil {
			return err
		}
		began, step := s.deps.Clock(), s.nextStep(rows[:min(limit, len(rows))])
		first := step[0]
		_, cancelOnly := s.afterCancel[first.ID]
		var err error
		if cancelOnly {
			err = s.cancelAndReject(ctx, tr, first)
		} else {
			err = s.appendStep(ctx, tr, step)
		}
		invalid := queue.Is(err, queue.KindTooLarge) || queue.Is(err, queue.KindInvalid)
		switch {
		case err == nil:
			rows, limit = rows[len(step):], min(2*limit, len(rows))
		case errors.Is(err, outboxdb.ErrStale):
			return err
		case invalid && len(step) > 1:
			limit = len(step) / 2
		case first.Action != outboxdb.Enqueue && len(step) > 1 && (quota.IsFull(err) || queue.Is(err, queue.KindConflict)):
			limit = 1 // the cause may be a later row
		case first.Action != outboxdb.Enqueue && named.IsKeyError(err):
			s.rejected = append(s.rejected, outboxdb.Rejection{ID: first.ID, Code: outboxdb.CodeKeyRequired, Reason: err.Error()})
			delete(s.postponed, first.Topic)
			return nil
		case invalid && first.Action == outboxdb.Replace && !cancelOnly:
			s.afterCancel[first.ID] = s.rejection(tr.topic, first, err)
			// Only its cancel remains, whatever the deadline. The next batch decides which of the later rows are held.
			tr.rows, rows = step, step
		case invalid:
			s.reject(tr.topic, first, err)
			return nil
		default:
			// This write shows that only the topic has failed, and that the failed transaction will never take effect.
			if err := s.writeCheckpoint(ctx); err != nil {
				return err
			}
			s.postponed.add(tr.topic, tr.names, began, s.deps.Clock(), err)
			return nil
		}
	}
	for _, name := range tr.names {
		delete(s.postponed, name)
	}
	return nil
}

// nextStep returns as many of the first rows as usually fit into one transaction. They are either enqueued rows, or replaces
// and cancels with distinct names, or one rejected replace.
func (s *sender) nextStep(rows []*outboxdb.Row) []*outboxdb.Row {
	ops, changesNames, names := 0, rows[0].Action != outboxdb.Enqueue, make(map[string]bool)
	for i, row := range rows {
		if _, rejected := s.afterCancel[row.ID]; rejected || names[row.DedupID] || changesNames != (row.Action != outboxdb.Enqueue) {
			return rows[:max(i, 1)]
		}
		if changesNames {
			names[row.DedupID] = true
			ops++
		}
		if row.DedupID != "" {
			ops++
		}
		if row.DeliverAt != nil {
			ops++
		}
		if ops > maxStepOps {
			return rows[:i]
		}
	}
	return rows
}

// appendStep appends rows and marks them in the checkpoint, in one transaction.
func (s *sender) appendStep(ctx context.Context, tr *topicRows, rows []*outboxdb.Row) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	next := s.checkpoint
	next.Sent, next.Closed = slices.Clone(next.Sent), len(rows) == s.unsent
	for _, row := range rows {
		next.MarkSent(row.Position)
	}
	put := meta.Put{Record: &next, If: s.unchanged, Version: meta.NewVersion(s.deps.IDs)}
	var duplicates int
	err := meta.Retry(ctx, s.deps.IDs, tr.names[0], maxAttempts, func() error { // another writer may take a dedup ID first
		prepared, n, err := s.prepare(ctx, tr.topic, rows)
		if err != nil {
			return err
		}
		duplicates = n
		return s.commit(ctx, tr, prepared, put)
	})
	if err != nil {
		return err
	}
	s.checkpoint, s.unchanged = next, meta.At(put.Version)
	s.unsent -= len(rows)
	s.sent.Add(int64(len(rows)))
	s.duplicates.Add(int64(duplicates))
	return nil
}

// commit applies a change and writes the checkpoint, in one transaction.
func (s *sender) commit(ctx context.Context, tr *topicRows, prepared change, checkpoint meta.Put) error {
	_, err := prepared.Commit(ctx, checkpoint)
	tr.topic = prepared.Topic()
	if failed, ok := meta.AsConditionFailed(err); ok && failed.Key == s.checkpoint.Key() {
		return outboxdb.ErrStale
	}
	return meta.Resolve(ctx, s.deps.Meta, checkpoint, err)
}

// writeCheckpoint stores the checkpoint under a new version, which makes all transactions that are still under way fail.
func (s *sender) writeCheckpoint(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	put := meta.Put{Record: new(s.checkpoint), If: s.unchanged, Version: meta.NewVersion(s.deps.IDs)}
	if err := meta.Commit(ctx, s.deps.Meta, put); err != nil {
		return err
	}
	s.unchanged = meta.At(put.Version)
	return nil
}
