package pgoutbox

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	minRefreshInterval = time.Second
	// refreshCostFactor limits refreshes to about a twentieth of the time.
	refreshCostFactor = 20
	// maxBounds limits the sets of skipped topics that a scanStart remembers.
	maxBounds = 64
)

// scanStart finds the ID at which a poll may begin. Without it, every poll would step over all deleted rows that a long
// transaction keeps from being vacuumed, and over the whole backlog of skipped topics.
//
// IDs do not become visible in order, so the start never passes an ID that a running transaction may still commit. Such a
// transaction has held a lock on the table since before it drew the ID.
type scanStart struct {
	// token is the newest batch. After a batch of another process, which may have moved retried rows back, all is reset.
	token string
	// bounds has an entry for each set of skipped topics, because a drain alternates between sets during a bulk send.
	bounds map[string]bound
	// IDs below settled belong to transactions that have ended. That will be true of candidate once writers have ended.
	settled, candidate int64
	writers            []string
}

// bound says that no row below minID exists or can appear, except for the skipped topics.
type bound struct {
	minID     int64
	refreshAt time.Time
}

func boundKey(skip []string) string { return strings.Join(slices.Sorted(slices.Values(skip)), " ") }

// writersSQL lists the transactions that may be inserting. A prepared transaction is listed as the empty string.
const writersSQL = `SELECT array_agg(CASE WHEN pid IS NULL THEN '' ELSE virtualtransaction END) FROM pg_locks
	WHERE relation = 'spillway.outbox'::regclass AND mode = 'RowExclusiveLock'
	AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`

func (s *scanStart) find(ctx context.Context, db *DB, token string, skip []string) (int64, error) {
	if s.token != token {
		*s = scanStart{}
	}
	key := boundKey(skip)
	if !time.Now().Before(s.bounds[key].refreshAt) {
		if err := s.refresh(ctx, db, skip); err != nil {
			return 0, err
		}
	}
	return s.bounds[key].minID, nil
}

// poll calls search, which returns the oldest row from minID on. When a refresh is due, that search takes its place, so that
// an idle drain needs no further statements.
func (s *scanStart) poll(skip []string, search func(minID int64) (oldest *int64, _ error)) error {
	began, b := time.Now(), s.bounds[boundKey(skip)]
	due := !began.Before(b.refreshAt)
	if due {
		b.minID = math.MinInt64
	}
	oldest, err := search(b.minID)
	switch {
	case err != nil:
		*s = scanStart{} // the database may have restarted
	case due && oldest == nil: // otherwise Take follows, and refreshes
		s.setBound(skip, s.settled, began)
	}
	return err
}

func (s *scanStart) setBound(skip []string, minID int64, began time.Time) {
	if s.bounds == nil || len(s.bounds) >= maxBounds {
		s.bounds = make(map[string]bound)
	}
	s.bounds[boundKey(skip)] = bound{minID, began.Add(max(minRefreshInterval, refreshCostFactor*time.Since(began)))}
}

// refresh searches from the beginning of the table, so it also finds rows after someone has reset the sequence.
func (s *scanStart) refresh(ctx context.Context, db *DB, skip []string) error {
	began := time.Now()
	var newestRejected, drawn int64
	var writers []string
	var oldest *int64
	err := db.transact(ctx, callTimeout, func(b *pgx.Batch) { // the order of these statements matters
		b.Queue(`SELECT id FROM spillway.outbox_rejected ORDER BY id DESC LIMIT 1`).QueryRow(into(&newestRejected))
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
	minID := s.settled
	if oldest != nil {
		minID = min(minID, *oldest)
	}
	s.setBound(skip, minID, began)
	if newestRejected > drawn { // before a retry moves such a row behind newer ones
		return db.renumberRejected(ctx)
	}
	return nil
}
