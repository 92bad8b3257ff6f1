// Package backlog gives operators access to the messages that a subscription has not finished. The status*.go files
// count and examine them, and the pending*.go files list them and change them without receipts.
//
// Invariants:
//   - Only ChangePending, CancelJob and Purge write.
//   - ChangePending's updates are conditional on the state in which it read the messages, so it can run beside
//     consumers.
//
// Pitfall: the records are read one after another while messages move, so counts and listings are not snapshots.
package backlog

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Catalog is the part of *catalog.Service that a Service uses.
type Catalog interface {
	// DeadLetterTopic returns the map of a subscription's dead-letter topic, possibly from a cache.
	DeadLetterTopic(ctx context.Context, source *catalog.Map, sub *record.Subscription) (*catalog.Map, error)
	// Retained returns the counts of what the topic's retention has dropped.
	Retained(ctx context.Context, m *catalog.Map) (*record.Retained, error)
}

// Topics is the part of *topics.Service that a Service uses.
type Topics interface {
	// FinishSeek completes the pending seek of a subscription.
	FinishSeek(ctx context.Context, m *catalog.Map, sub *record.Subscription) (*record.Subscription, error)
	// SkipAllAndEdit moves a subscription to the end of its topic, and SkipAllKeepingClaims does so without replacing its cursors.
	SkipAllAndEdit(ctx context.Context, m *catalog.Map, subscription string, edit func(*record.SubscriptionConfig) error) error
	SkipAllKeepingClaims(ctx context.Context, m *catalog.Map, subscription string, edit func(*record.SubscriptionConfig) error) error
}

// Deps are the dependencies of a Service. All are required, unless their comment allows nil.
type Deps struct {
	Meta    meta.Store
	Catalog Catalog
	Topics  Topics
	Views   *logview.Reader
	Cursors *cursors.Store
	Mover   *move.Mover
	Clock   queue.Clock
	// Disk is the volume of a data folder, or nil on other storage.
	Disk *diskspace.Volume

	// Finished is called with the numbers of messages that a subscription has finished and dead-lettered.
	Finished func(sub *record.Subscription, acknowledged, dead int)
	// FindFloods is the method of consume.Service.
	FindFloods func(context.Context, *record.Subscription, *logview.View, *record.Cursor, record.OffsetRange) ([]record.OffsetRange, error)
	// RecentCursor, unless nil, is the method of consume.Service.
	RecentCursor func(meta.Key) *record.Cursor
	// RecordActivity, unless nil, makes the leader visit a topic. It is activity.Index.Touch.
	RecordActivity func(context.Context, queue.TopicID) error
	// PendingChanged, unless nil, is called after ChangePending or CancelJob has changed messages of a subscription.
	PendingChanged func(m *catalog.Map, sub *record.Subscription)
}

// Service counts, lists and changes unfinished messages. It is safe for concurrent use.
type Service struct{ Deps }

// New returns a Service.
func New(d Deps) *Service { return &Service{d} }
