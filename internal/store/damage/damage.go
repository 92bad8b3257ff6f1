// Package damage tracks the metadata records that a process could not decode, so that damage is never silent, even where
// a caller skips the record and succeeds.
//
// A Tracker knows only the records that its own process has read. Package fsck finds all of them.
package damage

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// logInterval is how often the same record is logged. Claims may read it many times per second.
	logInterval = time.Hour
	// maxRecords bounds the memory of a Tracker, and its log lines per logInterval.
	maxRecords = 1000
)

// Tracker logs, counts and remembers damaged records. It is safe for concurrent use.
type Tracker struct {
	store  meta.Store
	clock  queue.Clock
	logger *slog.Logger
	reads  atomic.Uint64

	mu sync.Mutex // guards logged
	// logged has the known records, and when each was last logged.
	logged map[meta.Key]time.Time
}

// NewTracker returns a Tracker for the records of store.
func NewTracker(store meta.Store, clock queue.Clock, logger *slog.Logger) *Tracker {
	return &Tracker{store: store, clock: clock, logger: logger, logged: make(map[meta.Key]time.Time)}
}

// Listener returns the listener that feeds the tracker.
func (t *Tracker) Listener() meta.Listener { return meta.Listener{OnDamaged: t.observe} }

func (t *Tracker) observe(ctx context.Context, d *meta.Damaged) {
	t.reads.Add(1)
	if t.remember(d.At) {
		t.logger.LogAttrs(ctx, slog.LevelError, "a stored record cannot be read; run spillway fsck",
			slog.String("record", d.At.String()), slog.Any("error", d.Err))
	}
}

// remember adds a record, and reports whether to log it.
func (t *Tracker) remember(key meta.Key) bool {
	now := t.clock()
	t.mu.Lock()
	defer t.mu.Unlock()
	last, known := t.logged[key]
	if !known && len(t.logged) == maxRecords {
		maps.DeleteFunc(t.logged, func(_ meta.Key, at time.Time) bool { return now.Sub(at) >= logInterval })
	}
	if known && now.Sub(last) < logInterval || !known && len(t.logged) == maxRecords {
		return false
	}
	t.logged[key] = now
	return true
}

// Reads returns how often the process has encountered a damaged record.
func (t *Tracker) Reads() uint64 { return t.reads.Load() }

// Find returns up to limit known records that match and are still damaged, in key order. It reads each of them again,
// because another process may have repaired it, so it makes no store call if none matches.
func (t *Tracker) Find(ctx context.Context, limit int, match func(meta.Key) bool) ([]meta.Key, error) {
	t.mu.Lock()
	keys := slices.Collect(maps.Keys(t.logged))
	t.mu.Unlock()
	keys = slices.DeleteFunc(keys, func(key meta.Key) bool { return !match(key) })
	slices.SortFunc(keys, func(a, b meta.Key) int { return cmp.Or(cmp.Compare(a.PK, b.PK), cmp.Compare(a.SK, b.SK)) })
	var damaged []meta.Key
	for i := 0; i < len(keys) && len(damaged) < limit; i++ {
		// Unlike Get, a query also finds a record whose key is damaged.
		key := keys[i]
		_, err := t.store.Query(ctx, meta.Range{PK: key.PK, From: key.SK, To: meta.After(key.SK), Limit: 1})
		switch {
		case queue.Is(err, queue.KindCorrupt), queue.Is(err, queue.KindInvalid): // a damaged key may not be valid
			damaged = append(damaged, key)
		case err != nil:
			return nil, err
		default:
			t.mu.Lock()
			delete(t.logged, key)
			t.mu.Unlock()
		}
	}
	return damaged, nil
}
