package pgoutbox

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

// Filter selects the rejected rows that match all of its non-empty fields.
type Filter struct {
	IDs   []int64
	Topic string
}

// ids returns nil, and so NULL, for an empty list.
func (f Filter) ids() []int64 { return append([]int64(nil), f.IDs...) }

// Rejected describes a row that cannot be sent.
type Rejected struct {
	ID         int64
	Topic, Key string
	// Size is the length of the body in bytes.
	Size                   int64
	Code, Reason           string
	EnqueuedAt, RejectedAt time.Time
	// Function is enqueue, replace or cancel. Name is the name or the dedup ID, if the row has one.
	Function, Name string
}

// ListRejected returns up to limit rejected rows after an ID, oldest first.
func (db *DB) ListRejected(ctx context.Context, f Filter, afterID int64, limit int) (found []Rejected, err error) {
	err = db.transact(ctx, adminTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT id, topic, coalesce(key, ''), octet_length(body), code, reason, enqueued_at, rejected_at,
			coalesce(headers ->> 0, 'enqueue'), coalesce(dedup_id, '') FROM spillway.outbox_rejected
			WHERE ($1::bigint[] IS NULL OR id = ANY ($1)) AND $2::text IN ('', topic) AND id > $3 ORDER BY id LIMIT $4`,
			f.ids(), f.Topic, afterID, limit).Query(func(rows pgx.Rows) (err error) {
			found, err = pgx.CollectRows(rows, pgx.RowToStructByPos[Rejected])
			return err
		})
	})
	return found, err
}

// Retry marks rejected rows, and those that they hold, for another attempt. They stay rejected until a drain takes them. It
// returns the number of rows that match the filter.
func (db *DB) Retry(ctx context.Context, f Filter) (int64, error) { return db.resolve(ctx, f, false) }

// RejectedTopics implements outboxdb.Source.
func (db *DB) RejectedTopics(ctx context.Context) (names []string, err error) {
	err = db.queryRow(ctx, into(&names), `SELECT ARRAY(SELECT DISTINCT topic FROM spillway.outbox_rejected)`)
	return names, err
}

// RetryTopic implements outboxdb.Source.
func (db *DB) RetryTopic(ctx context.Context, topic string, afterID int64) (lastID int64, more bool, err error) {
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT spillway.outbox_lock()`)
		b.Queue(`WITH marked AS (
				UPDATE spillway.outbox_rejected SET retry = true
				WHERE id = ANY (ARRAY(SELECT id FROM spillway.outbox_rejected WHERE topic = $1 AND id > $2 AND code <> 'key_required'
					ORDER BY id LIMIT $3)) RETURNING id)
			SELECT coalesce(max(id), 0), count(*) = $3 FROM marked`, topic, afterID, outboxdb.MaxBatchRows).QueryRow(into(&lastID, &more))
	})
	return lastID, more, err
}

// RetryDeliveries implements outboxdb.Source.
func (db *DB) RetryDeliveries(ctx context.Context, topic string, from, until time.Time) (time.Time, error) {
	var next *time.Time
	err := db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT spillway.outbox_resolve(coalesce(array_agg(id) FILTER (WHERE deliver_at <= $3), '{}'), '', false),
			min(deliver_at) FILTER (WHERE deliver_at > $3) FROM spillway.outbox_rejected WHERE topic = $1 AND deliver_at >= $2`,
			topic, from, until).QueryRow(into(nil, &next))
	})
	if err != nil || next == nil {
		return time.Time{}, err
	}
	return *next, nil
}

// Discard deletes rejected rows and returns their number. Rows that they hold are retried, unless they match the filter too.
func (db *DB) Discard(ctx context.Context, f Filter) (int64, error) { return db.resolve(ctx, f, true) }

func (db *DB) resolve(ctx context.Context, f Filter, discard bool) (n int64, err error) {
	err = db.transact(ctx, adminTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT spillway.outbox_resolve($1, $2, $3)`, f.ids(), f.Topic, discard).QueryRow(into(&n))
	})
	return n, err
}

// Resume accepts the loss or repetition that State.Stopped describes, after which all waiting rows are sent. It reports false
// and changes nothing if the outbox is not stopped.
func (db *DB) Resume(ctx context.Context) (resumed bool, err error) {
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) { b.Queue(`SELECT spillway.outbox_resume()`).QueryRow(into(&resumed)) })
	return resumed, err
}
