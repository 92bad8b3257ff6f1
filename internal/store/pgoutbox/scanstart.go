package pgoutbox

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	minRefreshInterval = time.Second
	// refreshCostFactor limits refreshes to about a twentieth of the time.
	refreshCostFactor = 20
)

// scanStart finds the ID at which a poll may begin. Without it, every poll would step over all deleted rows that a long
// transaction keeps from being vacuumed, and over the whole backlog of skipped topics.
//
// IDs do not become visible in order, so the start never passes an ID that a running transaction may still commit. Such a
// transaction has held a lock on the table since before it drew the ID.
type scanStart struct {
	// token is the newest batch. After a batch of another process, which may have moved retried rows back, all is reset.
	token string
	// No row below minID exists or can appear, except for the topics in skipped.
	minID   int64
	skipped []string
	// IDs below settled belong to transactions that have ended. That will be true of candidate once writers have ended.
	settled, candidate int64
	writers            []string
	refreshAt          time.Time
}

// writersSQL lists the transactions that may be inserting. A prepared transaction is listed as the empty string.
const writersSQL = `SELECT array_agg(CASE WHEN pid IS NULL THEN '' ELSE virtualtransaction END) FROM pg_locks
	WHERE relation = 'spillway.outbox'::regclass AND mode = 'RowExclusiveLock'
	AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`

func (s *scanStart) find(ctx context.Context, db *DB, token string, skip []string) (int64, error) {
	if s.token != token {
		*s = scanStart{}
	}
	if !time.Now().Before(s.refreshAt) {
		if err := s.refresh(ctx, db, skip); err != nil {
			return 0, err
		}
	}
	if slices.ContainsFunc(s.skipped, func(topic string) bool { return !slices.Contains(skip, topic) }) {
		return 0, nil
	}
	return s.minID, nil
}

// refresh searches from the beginning of the table, so it also finds rows after someone has reset the sequence.
func (s *scanStart) refresh(ctx context.Context, db *DB, skip []string) error {
	began := time.Now()
	var drawn int64
	var writers []string
	var oldest *int64
	err := db.transact(ctx, callTimeout, func(b *pgx.Batch) { // the order of these statements matters
		b.Queue(`SELECT last_value FROM spillway.outbox_id`).QueryRow(into(&drawn))
		b.Queue(writersSQL).QueryRow(into(&writers))
		b.Queue(`SELECT id FROM spillway.outbox WHERE topic <> ALL ($1) ORDER BY id LIMIT 1`, skip).QueryRow(into(&oldest))
	})
	if err != nil {
		return err
	}
	if len(writers) == 0 {
		s.candidate = drawn
	}
	if !slices.ContainsFunc(writers, func(w string) bool { return w == "" || slices.Contains(s.writers, w) }) {
		s.settled, s.candidate, s.writers = s.candidate, drawn, writers
	}
	s.minID, s.skipped = s.settled, skip
	if oldest != nil {
		s.minID = min(s.minID, *oldest)
	}
	s.refreshAt = began.Add(max(minRefreshInterval, refreshCostFactor*time.Since(began)))
	return nil
}
