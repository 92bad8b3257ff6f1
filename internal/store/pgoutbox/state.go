package pgoutbox

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

// maxCounted is the number of rows beyond which Inspect uses PostgreSQL's estimate.
const maxCounted = 100_000

// stateColumns and fromState read the state. They return a row even if the outbox has no state yet.
const (
	stateColumns = `spillway.outbox_version(), coalesce(s.id, ''), current_database(), coalesce(batch, 0), coalesce(token, ''),
		coalesce(previous_token, ''), pending IS NOT NULL, coalesce(stopped, ''), active_until > now() IS TRUE`
	fromState = ` FROM (SELECT) one LEFT JOIN (SELECT * FROM spillway.outbox_state ORDER BY revision DESC LIMIT 1) s ON true`
)

// State implements outboxdb.Source.
func (db *DB) State(ctx context.Context) (outboxdb.State, error) { return db.readState(ctx, "") }

// readState reads the state and further columns in one statement.
func (db *DB) readState(ctx context.Context, columns string, targets ...any) (s outboxdb.State, _ error) {
	scan := into(append([]any{&s.Version, &s.ID, &s.Database, &s.Batch, &s.Token, &s.PreviousToken, &s.Pending, &s.Stopped, &s.Active}, targets...)...)
	sql := `SELECT ` + stateColumns + columns + fromState
	err := db.queryRow(ctx, scan, sql)
	if err != nil && ctx.Err() == nil && isUndefined(err) { // a newer version may have other tables
		_ = db.queryRow(ctx, into(&s.Version), versionSQL) // otherwise the first error applies
	}
	if s.Version > Version {
		return s, db.versionError(s.Version)
	}
	if err == nil && s.ID == "" {
		err = db.transact(ctx, callTimeout, func(b *pgx.Batch) {
			b.Queue(`SELECT spillway.outbox_lock()`) // creates the state
			b.Queue(sql).QueryRow(scan)
		})
	}
	s.Repeats = repeatsOf(s.ID)
	return s, err
}

// Inspect implements outboxdb.Source.
func (db *DB) Inspect(ctx context.Context) (state outboxdb.State, s outboxdb.Stats, err error) {
	count := func(table string) string {
		return fmt.Sprintf(`, (SELECT CASE WHEN count(*) <= %[2]d THEN count(*) ELSE greatest(count(*), pg_stat_get_live_tuples('%[1]s'::regclass)) END
			FROM (SELECT FROM %[1]s ORDER BY id LIMIT %[2]d + 1) counted)`, table, maxCounted)
	}
	columns := count("spillway.outbox") + count("spillway.outbox_rejected") + `,
		coalesce((SELECT clock_timestamp() - enqueued_at FROM spillway.outbox ORDER BY id LIMIT 1), '0'),
		coalesce((SELECT topic FROM spillway.outbox_rejected ORDER BY id LIMIT 1), ''),
		coalesce((SELECT reason FROM spillway.outbox_rejected ORDER BY id LIMIT 1), '')`
	state, err = db.readState(ctx, columns, &s.Backlog, &s.Rejected, &s.OldestAge, &s.RejectedTopic, &s.RejectedReason)
	s.Estimated = max(s.Backlog, s.Rejected) > maxCounted
	return state, s, err
}

// Stats is Inspect without the state.
func (db *DB) Stats(ctx context.Context) (outboxdb.Stats, error) {
	_, stats, err := db.Inspect(ctx)
	return stats, err
}

// continuedMarker separates the random part of an outbox's ID from the time and the row count of State.Repeats. These are part
// of the ID, so that they change atomically with it in every version of the tables.
const continuedMarker = "_continued_"

// Continue implements outboxdb.Source.
func (db *DB) Continue(ctx context.Context, token string, possibleRepeats int64) error {
	return db.transact(ctx, callTimeout, func(b *pgx.Batch) {
		b.Queue(`SELECT spillway.outbox_lock()`)
		b.Queue(`UPDATE spillway.outbox_state
			SET revision = revision + 1, id = new_id, token = new_id, previous_token = '', batch = 0, pending = NULL, stopped = ''
			FROM concat(gen_random_uuid(), $2::text, extract(epoch FROM now())::bigint, '_', $3::bigint) new_id
			WHERE token = $1 AND active_until <= now()`, token, continuedMarker, possibleRepeats)
	})
}

func repeatsOf(id string) outboxdb.Repeats {
	_, suffix, _ := strings.Cut(id, continuedMarker)
	var seconds, rows int64
	if _, err := fmt.Sscanf(strings.Replace(suffix, "_", " ", 1), "%d %d", &seconds, &rows); err != nil {
		return outboxdb.Repeats{}
	}
	return outboxdb.Repeats{At: time.Unix(seconds, 0), Rows: rows}
}

// isUndefined reports whether a statement has failed because it names a table or a column that does not exist.
func isUndefined(err error) bool { return hasCode(err, "42P01") || hasCode(err, "42703") }
