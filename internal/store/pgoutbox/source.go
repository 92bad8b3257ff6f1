package pgoutbox

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

// maxBatchBytes ends a batch with the row that reaches it.
const maxBatchBytes = 4 << 20

// Take implements outboxdb.Source.
func (db *DB) Take(ctx context.Context, token string, skip []string, maxRows int) (*outboxdb.Batch, error) {
	db.mu.Lock()
	defer db.mu.Unlock()
	skip = append([]string{}, skip...) // nil would be NULL
	batch, ids, err := db.numberBatch(ctx, token, skip, maxRows)
	if isIDCollision(err) { // a retried row has the ID of a waiting one
		if err := db.renumberRejected(ctx); err != nil {
			return nil, err
		}
		batch, ids, err = db.numberBatch(ctx, token, skip, maxRows)
	}
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	var collision bool
	batch.Rows, collision, err = db.readRows(ctx, ids)
	if err == nil && collision {
		if err := db.renumberRejected(ctx); err != nil {
			return nil, err
		}
		batch.Rows, _, err = db.readRows(ctx, ids) // the new IDs decide which rows are held
	}
	size := 0
	for i := range batch.Rows {
		size += batch.Rows[i].Size()
	}
	batch.Full = len(ids) >= maxRows || size >= maxBatchBytes/2 // the database counts headers as JSON, which is longer
	return &batch, err
}

// numberBatch returns a batch without its rows, and their IDs. The caller holds db.mu.
func (db *DB) numberBatch(ctx context.Context, token string, skip []string, maxRows int) (batch outboxdb.Batch, ids []int64, _ error) {
	start := db.start
	db.start = scanStart{} // an error may mean that the database has restarted
	minID, err := start.find(ctx, db, token, skip)
	if err != nil {
		return batch, nil, err
	}
	var retried bool
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT batch_number, coalesce(batch_token, ''), ids, retried FROM spillway.outbox_take($1, $2, $3, $4, $5)`,
			token, skip, minID, maxRows, maxBatchBytes).QueryRow(into(&batch.Number, &batch.Token, &ids, &retried))
	})
	switch {
	case err != nil:
		return batch, nil, err
	case batch.Token == "":
		return batch, nil, outboxdb.ErrStale
	case retried:
		clear(start.bounds)
	}
	start.token = batch.Token
	db.start = start
	return batch, ids, nil
}

// pollSQL orders each query by an index, because it runs with the application's planner settings.
const pollSQL = `SELECT (SELECT token = $1 AND pending IS NULL FROM spillway.outbox_state ORDER BY revision DESC LIMIT 1) IS NOT TRUE
		OR (SELECT id FROM spillway.outbox_rejected WHERE retry AND topic <> ALL ($2) ORDER BY id + 0 LIMIT 1) IS NOT NULL,
	(SELECT id FROM spillway.outbox WHERE id >= $3 AND topic <> ALL ($2) ORDER BY id LIMIT 1),
	(SELECT last_value FROM spillway.outbox_id)`

// Poll implements outboxdb.Source.
func (db *DB) Poll(ctx context.Context, token string, skip []string) (a outboxdb.Activity, err error) {
	db.mu.Lock()
	defer db.mu.Unlock()
	skip = append([]string{}, skip...) // nil would be NULL
	var oldest *int64
	err = db.start.poll(skip, func(minID int64) (*int64, error) {
		err := db.queryRow(ctx, into(&a.Ready, &oldest, &a.LastID), pollSQL, token, skip, minID)
		return oldest, err
	})
	a.Ready = a.Ready || oldest != nil
	return a, err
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
			AND (jsonb_typeof(r.headers) = 'array' OR r.code = 'held_name') ORDER BY r.id + 0 LIMIT 1) END IS TRUE,
		CASE WHEN dedup_id IS NOT NULL AND spillway.outbox_version() > 1 THEN (
			SELECT r.id < o.id FROM spillway.outbox_rejected r WHERE r.topic = o.topic AND r.dedup_id = o.dedup_id
			AND (jsonb_typeof(r.headers) = 'array' OR r.code = 'held_name') AND r.key IS NOT DISTINCT FROM o.key
			ORDER BY r.id + 0 LIMIT 1) END IS TRUE
	FROM unnest($1::bigint[]) WITH ORDINALITY batch (id, n), LATERAL (SELECT * FROM spillway.outbox WHERE id = batch.id LIMIT 1) o ORDER BY n`

// readRows has a transaction of its own, so that no lock is held while the bodies are transferred. collision is the result
// of collisionSQL.
func (db *DB) readRows(ctx context.Context, ids []int64) (found []outboxdb.Row, collision bool, err error) {
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(collisionSQL, ids).QueryRow(into(&collision))
		b.Queue(rowsSQL, ids).Query(func(rows pgx.Rows) (err error) {
			found, err = pgx.CollectRows(rows, pgx.RowToStructByPos[outboxdb.Row])
			return err
		})
	})
	return found, collision, err
}

// Finish implements outboxdb.Source.
func (db *DB) Finish(ctx context.Context, token string, sent []int64, rejected []outboxdb.Rejection, scopes map[int64]outboxdb.NameScope) error {
	ids, codes, reasons := make([]int64, len(rejected)), make([]string, len(rejected)), make([]string, len(rejected))
	for i, r := range rejected {
		ids[i], codes[i], reasons[i] = r.ID, r.Code, r.Reason
	}
	return db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		if len(scopes) > 0 { // names.sql reads the setting; earlier versions of the outbox ignore it, but would refuse an argument
			b.Queue(`SELECT set_config('spillway.name_scopes', CAST(CAST($1 AS jsonb) AS text), true)`, scopes)
		}
		b.Queue(`SELECT spillway.outbox_finish($1, $2, $3, $4, $5)`, token, sent, ids, codes, reasons)
	})
}

// Heartbeat implements outboxdb.Source. The function runs with the usual settings, because the session keeps its plans.
func (db *DB) Heartbeat(ctx context.Context, token string) error {
	return db.queryRow(ctx, into(nil), `SELECT spillway.outbox_heartbeat($2, $3) FROM (`+settingsSQL+`) settings`,
		strconv.FormatInt(callTimeout.Milliseconds(), 10), token, outboxdb.HeartbeatTTL)
}

// SetStopped implements outboxdb.Source.
func (db *DB) SetStopped(ctx context.Context, token, reason string) error {
	return db.transact(ctx, callTimeout, func(b *pgx.Batch) { b.Queue(`SELECT spillway.outbox_set_stopped($1, $2)`, token, reason) })
}
