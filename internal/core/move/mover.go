// Package move moves messages from a subscription to another topic, for dead-lettering and for redrives.
//
// Invariant: one transaction appends the messages to their new topic and marks them as done in their cursor, so a
// message is neither lost nor moved twice.
//
// Pitfall: the new refs share bytes with the old ones. A transaction that is built from Ops must also include the
// OwnershipChecks, or a compactor may already have released those bytes. It also needs the CancelGuards, or it may move a cancelled job.
package move

import (
	"context"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Catalog is the part of *catalog.Service that a Mover uses.
type Catalog interface {
	// Refresh reads the map of the same topic again.
	Refresh(ctx context.Context, m *catalog.Map) (*catalog.Map, error)
	// DeadLetterTopic returns the map of a subscription's dead-letter topic, possibly from a cache.
	DeadLetterTopic(ctx context.Context, source *catalog.Map, sub *record.Subscription) (*catalog.Map, error)
}

// Deps are the dependencies of a Mover. All are required, unless their comment allows nil.
type Deps struct {
	Meta    meta.Store
	Log     *segment.Log
	Catalog Catalog
	Cursors *cursors.Store
	IDs     *queue.IDs
	Clock   queue.Clock

	// Finished is called with the numbers of messages that a subscription has finished and dead-lettered.
	Finished func(sub *record.Subscription, acknowledged, dead int)
	// DeadLettered, unless nil, is called with the number of messages that were moved to a dead-letter topic.
	DeadLettered func(messages int)
	// Payloads says whether the store expires payload records by itself.
	Payloads record.PayloadExpiry
}

// Mover moves messages to other topics. It is safe for concurrent use.
type Mover struct{ Deps }

// New returns a Mover.
func New(d Deps) *Mover { return &Mover{d} }
