package pgoutbox

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

// maxCounted is the number of rows beyond which Stats uses PostgreSQL's estimate.
const maxCounted = 100_000

// Stats implements outboxdb.Source.
func (db *DB) Stats(ctx context.Context) (s outboxdb.Stats, err error) {
	count := func(table string) string {
		return `SELECT CASE WHEN count(*) <= $1 THEN count(*) ELSE greatest(count(*), pg_stat_get_live_tuples('` + table + `'::regclass)) END
			FROM (SELECT FROM ` + table + ` ORDER BY id LIMIT $1::bigint + 1) counted`
	}
	err = db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(count("spillway.outbox"), maxCounted).QueryRow(into(&s.Backlog))
		b.Queue(count("spillway.outbox_rejected"), maxCounted).QueryRow(into(&s.Rejected))
		b.Queue(`SELECT clock_timestamp() - enqueued_at FROM spillway.outbox ORDER BY id LIMIT 1`).QueryRow(into(&s.OldestAge))
		b.Queue(`SELECT topic, reason FROM spillway.outbox_rejected ORDER BY id LIMIT 1`).QueryRow(into(&s.RejectedTopic, &s.RejectedReason))
	})
	s.Estimated = max(s.Backlog, s.Rejected) > maxCounted
	return s, err
}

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
}

// ListRejected returns up to limit rejected rows after an ID, oldest first.
func (db *DB) ListRejected(ctx context.Context, f Filter, afterID int64, limit int) (found []Rejected, err error) {
	err = db.transact(ctx, adminTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT id, topic, coalesce(key, ''), octet_length(body), code, reason, enqueued_at, rejected_at FROM spillway.outbox_rejected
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
