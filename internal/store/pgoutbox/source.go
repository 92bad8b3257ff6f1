package pgoutbox

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

const (
	// maxBatchRows keeps the checkpoint's bitmap within one write unit of DynamoDB.
	maxBatchRows = 4000
	// maxBatchBytes ends a batch with the row that reaches it.
	maxBatchBytes = 4 << 20
)

// State implements outboxdb.Source.
func (db *DB) State(ctx context.Context) (s outboxdb.State, err error) {
	var version int
	read := func(from string) error {
		return db.transact(ctx, callTimeout, func(b *pgx.Batch) {
			b.Queue(versionSQL).QueryRow(into(&version))
			b.Queue(`SELECT id, current_database(), batch, token, previous_token, pending IS NOT NULL, stopped, active_until > now() FROM ` + from).
				QueryRow(into(&s.ID, &s.Database, &s.Batch, &s.Token, &s.PreviousToken, &s.Pending, &s.Stopped, &s.Active))
		})
	}
	err = read(`spillway.outbox_state ORDER BY revision DESC LIMIT 1`)
	if version > Version {
		return s, db.versionError(version)
	}
	if err == nil && s.ID == "" {
		err = read(`spillway.outbox_lock()`)
	}
	return s, err
}

// Take implements outboxdb.Source.
func (db *DB) Take(ctx context.Context, token string, skip []string) (*outboxdb.Batch, error) {
	db.mu.Lock()
	defer db.mu.Unlock()
	skip = append([]string{}, skip...) // nil would be NULL
	start := db.start
	db.start = scanStart{} // an error may mean that the database has restarted
	minID, err := start.find(ctx, db, token, skip)
	if err != nil {
		return nil, err
	}
	var batch outboxdb.Batch
	var ids []int64
	var retried bool
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT batch_number, coalesce(batch_token, ''), ids, retried FROM spillway.outbox_take($1, $2, $3, $4, $5)`,
			token, skip, minID, maxBatchRows, maxBatchBytes).QueryRow(into(&batch.Number, &batch.Token, &ids, &retried))
	})
	switch {
	case err != nil:
		return nil, err
	case batch.Token == "":
		return nil, outboxdb.ErrStale
	case retried:
		start.minID = 0
	}
	start.token = batch.Token
	db.start = start
	if len(ids) == 0 {
		return nil, nil
	}
	batch.Rows, err = db.readRows(ctx, ids)
	return &batch, err
}

// rowsSQL uses LIMIT to force one index lookup for each row. A join that was planned for an empty table takes quadratic time.
// enqueue.sql explains the array in headers. Version 1 has no index of names.
const rowsSQL = `SELECT o.id, n - 1, topic, coalesce(key, ''), body,
		CASE jsonb_typeof(headers) WHEN 'array' THEN nullif(headers -> 1, 'null') ELSE headers END,
		make_interval(secs => extract(epoch FROM delay)), deliver_at, coalesce(dedup_id, ''), enqueued_at,
		(SELECT r.id < o.id FROM spillway.outbox_rejected r WHERE r.topic = o.topic AND r.key = o.key ORDER BY r.id + 0 LIMIT 1) IS TRUE,
		coalesce(headers ->> 0, ''),
		CASE WHEN dedup_id IS NOT NULL AND spillway.outbox_version() > 1 THEN (
			SELECT r.id < o.id FROM spillway.outbox_rejected r WHERE r.topic = o.topic AND r.dedup_id = o.dedup_id
			AND (jsonb_typeof(r.headers) = 'array' OR r.code = 'held_name') ORDER BY r.id + 0 LIMIT 1) END IS TRUE
	FROM unnest($1::bigint[]) WITH ORDINALITY batch (id, n), LATERAL (SELECT * FROM spillway.outbox WHERE id = batch.id LIMIT 1) o ORDER BY n`

// readRows has a transaction of its own, so that no lock is held while the bodies are transferred.
func (db *DB) readRows(ctx context.Context, ids []int64) (found []outboxdb.Row, err error) {
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(rowsSQL, ids).Query(func(rows pgx.Rows) (err error) {
			found, err = pgx.CollectRows(rows, pgx.RowToStructByPos[outboxdb.Row])
			return err
		})
	})
	return found, err
}

// Finish implements outboxdb.Source.
func (db *DB) Finish(ctx context.Context, token string, sent []int64, rejected []outboxdb.Rejection) error {
	ids, codes, reasons := make([]int64, len(rejected)), make([]string, len(rejected)), make([]string, len(rejected))
	for i, r := range rejected {
		ids[i], codes[i], reasons[i] = r.ID, r.Code, r.Reason
	}
	return db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT spillway.outbox_finish($1, $2, $3, $4, $5)`, token, sent, ids, codes, reasons)
	})
}

// Heartbeat implements outboxdb.Source.
func (db *DB) Heartbeat(ctx context.Context, token string) error {
	return db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT spillway.outbox_heartbeat($1, $2)`, token, outboxdb.HeartbeatTTL)
	})
}

// SetStopped implements outboxdb.Source.
func (db *DB) SetStopped(ctx context.Context, token, reason string) error {
	return db.transact(ctx, callTimeout, func(b *pgx.Batch) { b.Queue(`SELECT spillway.outbox_set_stopped($1, $2)`, token, reason) })
}
