package servercmd

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/config/dependents"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	// leftoverMaxAge is how long the result of a check is reused. Each leftover adds leftoverAgePerItem, because it costs reads.
	leftoverMaxAge     = 5 * time.Second
	leftoverAgePerItem = 100 * time.Millisecond
	// leftoverTimeout limits how long a slow store delays the other problems.
	leftoverTimeout = 2 * time.Second
	// maxNamedLeftovers limits the items that the problem names. The log has them all.
	maxNamedLeftovers = 10
)

// leftoverCache checks the leftover settings when someone asks for them. It is safe for concurrent use.
type leftoverCache struct {
	expired atomic.Bool

	mu         sync.Mutex
	found      []reconcile.Leftover
	validUntil time.Time
}

// get keeps the previous result while the store fails.
func (c *leftoverCache) get(ctx context.Context, records meta.Store) []reconcile.Leftover {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.expired.Swap(false) && time.Now().Before(c.validUntil) {
		return c.found
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leftoverTimeout) // other callers share the result
	defer cancel()
	found, err := reconcile.Leftovers(ctx, records)
	if err == nil {
		c.found = found
	}
	c.validUntil = time.Now().Add(leftoverMaxAge + time.Duration(len(c.found))*leftoverAgePerItem)
	return c.found
}

func (c *leftoverCache) expire() { c.expired.Store(true) }

// leftoverProblems returns one problem for the leftovers that the scope covers, if there are any.
func leftoverProblems(all []reconcile.Leftover, scope record.Scope) []wire.Problem {
	var names []string
	for _, l := range all {
		if scope.Covers(l.Topic()) {
			names = append(names, l.String())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []wire.Problem{{
		Code: wire.ProblemLeftoverSettings, Severity: wire.SeverityWarning,
		Cause: "The configuration file no longer declares these settings, but they are still in force: " +
			dependents.Abridge(names, maxNamedLeftovers, "; ") + ".",
		Action: "Declare each one again with the value that you want and reload, or change or delete it by hand.",
	}}
}
