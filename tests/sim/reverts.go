package sim

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
)

// Reverts is the element of Options.Often that gives each process a consume.RevertQueue, disturbs claims often, and checks
// that none stays with a client that never received it. It applies to the queue and failover workloads. In other runs
// a request makes only its own attempt at a revert, as on Lambda.
const Reverts = "reverts"

const (
	// revertCheckSteps is the mean number of steps between two checks.
	revertCheckSteps = 150
	// revertDeadline is how long a queue may take once the store works.
	revertDeadline = 6 * time.Second
)

// revertBug is a mutation of the processes' queues.
type revertBug uint8

const (
	noRevertQueue revertBug = iota + 1
	revertQueuePerServiceSet
)

func revertMutations() []Mutation {
	return []Mutation{
		{Name: "a revert is attempted only once", Rule: ruleUndelivered, Often: []string{Reverts}, revertBug: noRevertQueue},
		{
			Name: "a failover discards the queued reverts", Rule: ruleUndelivered, Workload: failoverWorkload,
			Often: []string{Reverts, Synchronous}, revertBug: revertQueuePerServiceSet,
		},
	}
}

// revertQueue returns the queue for a new instance, or nil. connections is nil unless the stores can fail over.
func (w *world) revertQueue(connections *pool) *consume.RevertQueue {
	var bug revertBug
	if w.opts.Mutation != nil {
		bug = w.opts.Mutation.revertBug
	}
	switch {
	case !w.frequent(Reverts), bug == noRevertQueue:
		return nil
	case connections == nil, bug == revertQueuePerServiceSet:
		return consume.NewRevertQueue()
	}
	return connections.reverts
}

// stepReverts takes a step of the theme, or returns false.
func (w *world) stepReverts() bool {
	switch n := w.rng.IntN(revertCheckSteps); {
	case n == 0 && w.database == nil: // a database heals only at the end of its run
		w.logf("faults pause")
		for _, i := range w.instances {
			w.resume(i)
		}
		w.healed.Store(true)
		w.finishReverts()
		w.healed.Store(false)
		return true
	case n < 4:
		return w.cancelClaim()
	case n < 20:
		return w.beginReverts(pick(w.load, w.instances))
	}
	return false
}

// cancelClaim lets the client of a claim leave.
func (w *world) cancelClaim() bool {
	at := slices.IndexFunc(w.ops, func(o *op) bool { return o.kind() == "claim" })
	if at >= 0 {
		w.logf("%s is canceled by its client", w.ops[at].label)
		w.ops[at].cancel()
	}
	return at >= 0
}

// beginReverts does for an instance what RevertQueue.Run does in a server. It returns false if there is nothing to begin.
func (w *world) beginReverts(i *instance) bool {
	q := i.system.Consume.Reverts
	if q == nil || i.frozen || slices.ContainsFunc(w.ops, func(o *op) bool { return o.kind() == "revert" && o.inst.sameProcess(i) }) {
		return false
	}
	if due, ok := q.NextDue(); !ok || due.After(time.Now()) {
		return false
	}
	w.begin(i, "revert", func(ctx context.Context) error {
		q.RetryDue(ctx, i.system.Consume)
		return nil
	}, nil)
	return true
}

func (i *instance) sameProcess(o *instance) bool { return i == o || i.pool != nil && i.pool == o.pool }

// finishReverts lets the requests end, gives the queues their time, and checks the result. Faults must have stopped.
func (w *world) finishReverts() {
	w.runUntilIdle()
	if d := w.database; d != nil {
		for _, i := range w.instances {
			d.reconnect(i.pool)
			d.rebuildOne()
		}
	}
	time.Sleep(revertDeadline)
	w.runUntilIdle()
	for _, i := range w.instances {
		for batches := 0; batches < 10 && w.beginReverts(i); batches++ { // entries become due again while requests take time
			w.runUntilIdle()
		}
	}
	if w.result.Finding == nil {
		w.checkUndeliveredClaims()
	}
}
