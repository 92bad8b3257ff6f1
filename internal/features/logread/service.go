// Package logread reads messages without claiming them: a peek at a topic, one message, a segment as a log, and
// searches by key, header or text.
//
// Invariants:
//   - The package writes nothing, so a read never affects a delivery.
//   - No message is returned after its expiry.
//   - A reader that continues from the Next and History of Records skips nothing in a failover: see package history.
//
// Pitfall: the work for each page is limited, so a page of a filtered peek or of a search may be empty without being
// the last.
package logread

import (
	"context"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Catalog is the part of *catalog.Service that a Service uses.
type Catalog interface {
	// Open returns a topic's map, possibly from a cache.
	Open(ctx context.Context, name string) (*catalog.Map, error)
	// Refresh reads the map of the same topic again.
	Refresh(ctx context.Context, m *catalog.Map) (*catalog.Map, error)
}

// Deps are the dependencies of a Service. All are required.
type Deps struct {
	Log     *segment.Log
	Catalog Catalog
	Views   *logview.Reader
	Cursors *cursors.Store
	History *history.Service
	Hub     *notify.Hub
	Clock   queue.Clock
	Logger  *slog.Logger
}

// Service reads and searches topics. It is safe for concurrent use.
type Service struct{ Deps }

// New returns a Service.
func New(d Deps) *Service { return &Service{d} }
