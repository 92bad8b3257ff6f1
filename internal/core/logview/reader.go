// Package logview shows a segment's log as one topic sees it, and reads the keys and bodies of its messages. Claims,
// reads and status all use it, so they agree on which messages exist. Start with view.go, which finds the refs, and
// fetch.go, which reads the bodies.
//
// Invariants:
//   - The package writes nothing but the temporary copies of isolate.go.
//   - A delivery shows no message that its caller may not read, through its batch, its index or its URL.
//   - The caches hold only facts that stay true, so a missing entry costs a read and nothing else.
//
// Pitfall: a View belongs to one request, and is not safe for concurrent use. Any call that reads the head may raise
// its Start.
package logview

import (
	"context"
	"log/slog"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/lru"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Catalog is the part of *catalog.Service that a Reader uses.
type Catalog interface {
	// Open returns a topic's map, possibly from a cache.
	Open(ctx context.Context, name string) (*catalog.Map, error)
	// Reload reads a topic's map from the store.
	Reload(ctx context.Context, name string) (*catalog.Map, error)
	// ReloadFor is like Reload, but the map may lack all subscriptions other than the given one.
	ReloadFor(ctx context.Context, name, subscription string) (*catalog.Map, error)
	// Refresh reads the map of the same topic again.
	Refresh(ctx context.Context, m *catalog.Map) (*catalog.Map, error)
	// Retained returns the counts of what the topic's retention has dropped.
	Retained(ctx context.Context, m *catalog.Map) (*record.Retained, error)
}

// Deps are the dependencies of a Reader. All are required.
type Deps struct {
	Meta      meta.Store
	Presigner blob.Presigner
	Log       *segment.Log
	Catalog   Catalog
	Clock     queue.Clock
	Logger    *slog.Logger

	// MaxInlineBytes limits the bodies in one response. A larger body is delivered by reference.
	MaxInlineBytes int64
	// HiddenScopes says that any caller may be limited to some topics, by a gateway whose policies the process cannot see.
	HiddenScopes bool
	// Payloads says whether the store expires payload records by itself.
	Payloads record.PayloadExpiry
	// RecentHead, unless nil, returns a head that this process has written or read a moment ago, or nil. It makes no store call.
	RecentHead func(queue.SegmentID) *record.Head
}

// MaxCacheEntries limits each cache of facts about segments or cursors. A missing entry costs a read.
const MaxCacheEntries = 20_000

// Reader creates views and reads bodies. It is safe for concurrent use.
type Reader struct {
	Deps

	heads     lru.Cache[queue.SegmentID, cachedHead]
	keys      *keyCache
	cancelled lru.Cache[cancelBlockID, *record.CancelMarks]
	// batchReads serializes the reads of one batch. Only ForDispatcher sets it.
	batchReads    *keylock.Mutex[record.RefID]
	forDispatcher bool
}

// New returns a Reader.
func New(d Deps) *Reader {
	heads := lru.New[queue.SegmentID, cachedHead](MaxCacheEntries)
	return &Reader{Deps: d, heads: heads, keys: newKeyCache(), cancelled: lru.New[cancelBlockID, *record.CancelMarks](MaxCacheEntries)}
}

// ForDispatcher returns a Reader for a trigger's dispatcher, with the same caches. It looks up topics with t, and
// delivers bodies that exceed the default response size by reference. FetchAll does not isolate those, because a forward
// needs no URL. So the dispatcher must get the URL of a batch from an exclusive Presign before it passes one on.
func (s *Reader) ForDispatcher(t Catalog) *Reader {
	d := s.Deps
	d.Catalog = t
	d.MaxInlineBytes = min(d.MaxInlineBytes, queue.DefaultClaimBytes)
	return &Reader{Deps: d, heads: s.heads, keys: s.keys, cancelled: s.cancelled, batchReads: keylock.New[record.RefID](), forDispatcher: true}
}

// WithCatalog returns a Reader with the same caches that looks up topics with t.
func (s *Reader) WithCatalog(t Catalog) *Reader {
	copied := *s
	copied.Catalog = t
	return &copied
}
