package sim

import (
	"context"
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/store/lease"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
	"github.com/spillway-mq/spillway/tests/support/leases"
)

// recordedActions are ops of recorded runs alone: the history of any other stays as its seed made it.
var recordedActions = []action{
	{"tail", 10, false, (*workload).tail},
	{"name", 12, false, (*workload).nameOp},
	{"name-subscription", 16, false, (*workload).subscriptionName},
	{"hold", 6, false, (*workload).hold},
}

// tail reads a segment's end: what a client knows least of.
func (l *workload) tail() bool {
	t := pick(l, l.topics)
	log := l.segmentOf(t)
	if log == nil {
		return false
	}
	from := max(0, len(log.msgs)-l.w.rng.IntN(pageRecords/4))
	l.recordsFrom(t, log, queue.Offset(from), nil)
	return true
}

// readAll reads all segments of all topics, each to its end. Nothing fails any more: a read that does is a finding, as without it
// the history would be shorter.
func (w *world) readAll() {
	for _, t := range w.load.topics {
		id := w.load.topicID(t.name)
		for _, s := range w.model.order {
			log := w.model.logs[s]
			for from := 0; log.topic == id && id != "" && from <= len(log.msgs); from += pageRecords / 4 {
				w.load.recordsFrom(t, log, queue.Offset(from), func(err error) {
					w.find("read", "nothing fails any more, and a read of %s from %d does: %v", log.id, from, err)
				})
				w.idle()
			}
		}
	}
}

// hold takes a lease, writes under it, and releases it or lets it expire.
func (l *workload) hold() bool {
	rng := l.w.rng
	inst := l.instance()
	if inst.keeper == nil {
		inst.keeper = lease.New(&metaNet{l.w.net, inst}, l.w.ids.ids(), l.w.clock(inst.skew))
	}
	o := leases.Options{
		Keeper: inst.keeper, Client: inst.number, Name: fmt.Sprintf("l%d", rng.IntN(2)), TTL: time.Duration(4+rng.IntN(16)) * time.Second,
		Tries: 1 + rng.IntN(4), Commits: rng.IntN(4), Pause: time.Duration(rng.IntN(6000)) * time.Millisecond, LetExpire: rng.IntN(2) == 0,
		Value: uint64(l.w.opCount) * 10,
		Record: func(step history.Lease, do func(*history.Lease)) {
			// The times of what is recorded must not depend on who runs first.
			l.w.awaitToken()
			p := l.w.rec.rec.Lease(step)
			do(&step)
			l.w.awaitToken()
			p.End(func(op *history.Lease) {
				step.Span = op.Span
				*op = step
			})
		},
	}
	epoch := uint64(0)
	l.w.begin(inst, fmt.Sprintf("hold %s for %s, %d commits", o.Name, o.TTL, o.Commits), func(ctx context.Context) error {
		epoch = leases.Use(ctx, o)
		return nil
	}, func(o *op) {
		if o.said = "not taken"; epoch > 0 {
			o.said = fmt.Sprintf("epoch %d", epoch)
		}
	})
	return true
}
