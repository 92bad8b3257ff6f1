// Package reroute moves messages that a subscription could claim to other topics, in steps of one transaction. Redrives
// are built on it.
//
// Invariant: a step takes no claim and counts no delivery, and it skips messages that are in flight.
//
// Pitfall: Commit makes one attempt. After an error, only the record of the caller's guard shows whether the step
// took effect.
package reroute

import (
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Deps are the dependencies of a Service. All are required.
type Deps struct {
	Meta    meta.Store
	Log     *segment.Log
	Views   *logview.Reader
	Cursors *cursors.Store
	Mover   *move.Mover
	Clock   queue.Clock

	// Finished is called with the numbers of messages that a subscription has finished and dead-lettered.
	Finished func(sub *record.Subscription, acknowledged, dead int)
}

// Service plans steps. It is safe for concurrent use.
type Service struct{ Deps }

// New returns a Service.
func New(d Deps) *Service { return &Service{d} }
