package pgoutbox

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

// These queries read the whole backlog, because an index by topic or name would slow enqueue. They are not functions of the
// outbox, so that they work with every version of it.

const (
	maxCancelRows = 1000
	// maxCancelBytes leaves room for a cancel behind a row of the maximum size.
	maxCancelBytes = 4 * maxBatchBytes
)

// scanSettingsSQL allows the plans that read the table once. A nested loop would read it for each name.
const scanSettingsSQL = `SELECT set_config('enable_seqscan', 'on', true), set_config('enable_sort', 'on', true),
	set_config('enable_hashjoin', 'on', true), set_config('enable_nestloop', 'off', true)`

const cancelsSQL = `SELECT id, topic, coalesce(key, ''), dedup_id, coalesce(headers ->> 0, ''), make_interval(secs => extract(epoch FROM delay)), deliver_at,
		enqueued_at, octet_length(body) + octet_length(concat(key, headers))
	FROM spillway.outbox JOIN (
		SELECT dedup_id, max(id) AS last_cancel FROM spillway.outbox WHERE topic = ANY ($1) AND headers ->> 0 = 'cancel' AND dedup_id > $2
		GROUP BY dedup_id ORDER BY dedup_id LIMIT $3
	) names USING (dedup_id)
	WHERE topic = ANY ($1) AND id <= last_cancel ORDER BY dedup_id, id LIMIT $3`

// Cancels implements outboxdb.Source.
func (db *DB) Cancels(ctx context.Context, topics []string, afterName string) (found []outboxdb.Row, more bool, err error) {
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(scanSettingsSQL)
		b.Queue(cancelsSQL, topics, afterName, maxCancelRows).Query(func(rows pgx.Rows) error {
			for total := 0; !more && rows.Next(); {
				var r outboxdb.Row
				var size int
				if err := rows.Scan(&r.ID, &r.Topic, &r.Key, &r.DedupID, &r.Action, &r.Delay, &r.DeliverAt, &r.Enqueued, &size); err != nil {
					return err
				}
				found, total = append(found, r), total+size
				more = len(found) == maxCancelRows || total >= maxCancelBytes
			}
			return rows.Err()
		})
	})
	return found, more, err
}

// PendingChanges implements outboxdb.Source.
func (db *DB) PendingChanges(ctx context.Context, lastID int64) (map[string]int64, error) {
	pending := make(map[string]int64)
	err := db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(scanSettingsSQL)
		b.Queue(`SELECT topic, max(id) FROM spillway.outbox WHERE id <= $1 AND jsonb_typeof(headers) = 'array' GROUP BY topic`, lastID).
			Query(func(rows pgx.Rows) error {
				var topic string
				var id int64
				_, err := pgx.ForEachRow(rows, []any{&topic, &id}, func() error { pending[topic] = id; return nil })
				return err
			})
	})
	return pending, err
}

// Number implements outboxdb.Source.
func (db *DB) Number(ctx context.Context, token string, ids []int64) (string, error) {
	db.mu.Lock()
	defer db.mu.Unlock()
	start, next := db.start, token
	db.start = scanStart{} // an error may mean that the database has restarted
	err := db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT spillway.outbox_lock()`)
		b.Queue(`UPDATE spillway.outbox_state
			SET revision = revision + 1, batch = batch + 1, previous_token = token, token = gen_random_uuid(), pending = $2
			WHERE revision = (SELECT max(revision) FROM spillway.outbox_state) AND token = $1 AND pending IS NULL
			RETURNING token`, token, ids).QueryRow(into(&next))
	})
	if err == nil && start.token == token {
		start.token = next
		db.start = start
	}
	return next, err
}
