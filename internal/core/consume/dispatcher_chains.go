package consume

import (
	"cmp"
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file lets a dispatcher claim from many chains at once on DynamoDB.
//
// Its claims share one turn at the cursor, and a chain usually yields one message. If the turn wrote one chain after another, it would
// start only about 20 jobs a second. A transaction would double the write units, and any ack could cancel it.

// ownsChains reports whether the group makes all claims of its subscription, so that it seldom loses a chain to another process.
func (g *claimGroup) ownsChains() bool { return g.sorts() && g.sub.Policy().Dispatched }

// chainWrite is the write of the plans that one visit has staged.
type chainWrite struct {
	plans []stagedPlan
	// stored has the leaves of the first plans, which took effect.
	stored []*record.Cursor
	err    error
}

// run stops at the first plan that fails, because each relies on the acks of those before it.
func (w *chainWrite) run(ctx context.Context) {
	for _, p := range w.plans {
		leaf, written, err := p.write(ctx)
		if !written {
			w.err = err
			return
		}
		w.stored = append(w.stored, leaf)
	}
}

// writeConcurrently is writeClaims with an update for each leaf. The responses keep the claims of those that succeed.
func (b *chainBatch) writeConcurrently(ctx context.Context) (err error) {
	var writes []chainWrite
	for i, p := range b.staged {
		if i == 0 || b.staged[i-1].visit != p.visit {
			writes = append(writes, chainWrite{})
		}
		w := &writes[len(writes)-1]
		w.plans = append(w.plans, p)
	}
	expired := b.turn.view.Expired
	b.turn.view.Expired = nil // otherwise each write would take them, concurrently
	parallel.For(len(writes), func(i int) { writes[i].run(ctx) })
	b.turn.view.Expired = expired

	var written []stagedPlan
	for _, w := range writes {
		for i, leaf := range w.stored {
			b.acceptWritten(w.plans[i], leaf)
			written = append(written, w.plans[i])
		}
		if len(w.stored) < len(w.plans) { // the chain keeps its index entries, and an ordinary ack repairs it if it needs another
			b.visits = slices.DeleteFunc(b.visits, func(v *chainVisit) bool { return v == w.plans[0].visit })
			err = cmp.Or(err, w.err)
		}
	}
	b.noteExpired(written)
	if len(written) < len(b.staged) {
		counts := b.turn.leafSearch // they are upper bounds
		b.restore()
		b.turn.leafSearch = counts
		for _, p := range written {
			b.g.acceptClaims(p.plan)
		}
		err = cmp.Or(err, errBatchDiscarded)
	}
	b.staged, b.restore, b.settled = nil, nil, len(b.visits)
	return err
}
