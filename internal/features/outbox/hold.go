package outbox

import (
	"context"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// maxHold is the longest time for which a Hold delays promotion. It includes the wait for the lease of a process that has crashed.
	maxHold = 3 * leaseTTL
	// holdPollInterval is the shortest pause between two checks of a Hold.
	holdPollInterval = 100 * time.Millisecond
)

// Hold keeps a process that has just started from promoting delayed messages that rows of an outbox replace or cancel. It watches
// the application's database, so it does not matter which process drains. It is safe for concurrent use.
type Hold struct {
	source outboxdb.Source
	scope  record.Scope
	clock  queue.Clock
	logger *slog.Logger
	until  time.Time
	// pending has the names of the topics that are held. It is nil until the database has responded.
	pending atomic.Pointer[map[string]int64]
}

// NewHold returns a Hold of the topics in scope, which begins at once. Run ends it early.
func NewHold(source outboxdb.Source, scope record.Scope, clock queue.Clock, logger *slog.Logger) *Hold {
	return &Hold{source: source, scope: scope, clock: clock, logger: logger, until: clock().Add(maxHold)}
}

// Holds reports whether the due messages of a topic must wait.
func (h *Hold) Holds(m *catalog.Map) bool {
	if !h.clock().Before(h.until) {
		return false
	}
	pending := h.pending.Load()
	if pending == nil {
		return Reaches(h.scope, m)
	}
	return hasName(m, func(name string) bool { _, ok := (*pending)[name]; return ok })
}

// Reaches reports whether an outbox with a scope can send to a topic.
func Reaches(scope record.Scope, m *catalog.Map) bool { return hasName(m, scope.Covers) }

func hasName(m *catalog.Map, matches func(string) bool) bool {
	return matches(m.Name) || slices.ContainsFunc(m.Topic.Links, matches)
}

// Run releases each topic once the replaces and cancels that the database had at its first response are gone. It returns when
// all are released, after maxHold, or when ctx ends.
func (h *Hold) Run(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, h.until.Sub(h.clock()))
	defer cancel()
	var failure error
	for lastID := int64(math.MaxInt64); limited.Err() == nil; {
		began := h.clock()
		pending, err := h.source.PendingChanges(limited, lastID)
		switch {
		case err == nil, queue.Is(err, queue.KindNotFound): // an outbox that is not installed has no rows
			maps.DeleteFunc(pending, func(name string, _ int64) bool { return !h.scope.Covers(name) })
			h.pending.Store(&pending)
			if len(pending) == 0 {
				return
			}
			lastID, failure = slices.Max(slices.Collect(maps.Values(pending))), nil
		case failure == nil && limited.Err() == nil:
			failure = err
			h.logger.Warn("delayed messages wait until the outbox can be read, because it may cancel them", "max_seconds", maxHold.Seconds(), "error", err)
		}
		_ = backoff.Sleep(limited, max(holdPollInterval, h.clock().Sub(began))) // the loop's condition handles cancellation
	}
	if ctx.Err() == nil {
		h.giveUp(failure)
	}
}

// giveUp logs why the hold has lasted for maxHold.
func (h *Hold) giveUp(failure error) {
	const message = "delayed messages no longer wait for the outbox, so some that it replaces or cancels may be delivered"
	pending, seconds := h.pending.Load(), slog.Float64("waited_seconds", maxHold.Seconds())
	switch {
	case failure != nil:
		h.logger.Warn(message, seconds, "error", failure)
	case pending == nil:
		h.logger.Warn(message, seconds, "error", "the database has not responded")
	default:
		h.logger.Warn(message, seconds, "error", "rows from before the start are not applied yet; see spillway outbox status",
			"topics", len(*pending), "first_topic", slices.Min(slices.Collect(maps.Keys(*pending))))
	}
}
