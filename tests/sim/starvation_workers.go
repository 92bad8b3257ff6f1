package sim

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// worker is a consumer of the starvation workload. It claims, settles the messages, and then spends its handlers' time.
type worker struct {
	// op is the worker's last call.
	op *op
	// todo are the calls that settle the last response. If settling is set, op has attempted the first of them.
	todo     []settlement
	settling bool
	readyAt  time.Time
}

// settlement is an ack, release or extension of some receipts.
type settlement struct {
	held  *heldClaim
	begin func(*heldClaim)
}

// idle reports whether the worker's last call has ended, and then keeps only the receipts that are still to be settled.
func (k *worker) idle() bool {
	if k.op != nil && !k.op.ended() {
		return false
	}
	if k.settling {
		h := k.todo[0].held
		k.todo[0].held, k.settling = &heldClaim{sub: h.sub, receipts: h.unsettled}, false
	}
	k.todo = slices.DeleteFunc(k.todo, func(s settlement) bool { return len(s.held.receipts) == 0 })
	return true
}

// beginWork starts the next call of a worker, if any has one. Functions that compete all claim at once.
func (s *starvation) beginWork() bool {
	var ready []*worker
	for _, k := range s.workers {
		switch {
		case !k.idle():
		case len(k.todo) > 0:
			k.todo[0].begin(k.todo[0].held)
			k.op, k.settling = s.w.ops[len(s.w.ops)-1], true
			return true
		case !time.Now().Before(k.readyAt):
			ready = append(ready, k)
		}
	}
	switch {
	case !s.w.competes() && len(ready) > 0:
		s.claimAs(pick(s.workload, ready))
	case len(ready) > competingInstances/2:
		first, instances := s.w.opCount+1, s.w.responsiveInstances()
		for i, k := range ready {
			s.pinned = instances[i%len(instances)]
			s.claimAs(k)
			s.w.quiesce()
		}
		s.pinned = nil
		s.w.serveInRounds(first)
	default:
		return false
	}
	return true
}

func (s *starvation) claimAs(k *worker) {
	s.claimAndHandle(s.sub, s.request, func(o *op, h *heldClaim) {
		s.checkWaits(o, h.receipts)
		k.todo = s.handle(h.receipts)
		k.readyAt = time.Now().Add(time.Duration(len(s.workers)*max(1, len(h.receipts))) * handlerTime)
	})
	k.op = s.w.ops[len(s.w.ops)-1]
}

// handle runs the handlers of a response, and returns the calls that settle it. After a failure, an ordered consumer returns the
// key's later messages uncounted.
func (s *starvation) handle(receipts []queue.Receipt) []settlement {
	var done, failed, postponed, returned []queue.Receipt
	failedKeys := make(map[string]bool)
	for _, r := range receipts {
		msg := &s.w.model.logs[r.Segment].msgs[r.Lo]
		j := s.tasks[msg.uid]
		// Otherwise the successors would stay closed, and the run would check nothing in them.
		if j.kind == poisonTask && awaitsWholeSegments(&s.sub.config) && s.w.model.segments[r.Segment].Sealed != 0 {
			j.kind = healthyTask
		}
		switch {
		case failedKeys[msg.key]:
			returned = append(returned, r)
			continue
		case j.kind == healthyTask, j.kind == flakyTask && j.failed:
			done = append(done, r)
			continue
		case j.kind == postponedTask:
			postponed = append(postponed, r)
			s.postponedKeys[msg.key] = true
		default:
			failed = append(failed, r)
		}
		j.failed, failedKeys[msg.key] = true, s.latest.sub.OrderedByKey()
	}
	release := func(how consume.ReleaseOptions) func(*heldClaim) {
		return func(h *heldClaim) { s.releaseWith(h, how) }
	}
	held := func(receipts []queue.Receipt) *heldClaim { return &heldClaim{sub: s.sub, receipts: receipts} }
	calls := []settlement{
		{held(done), s.ack},
		{held(postponed), release(consume.ReleaseOptions{HasDelay: true, Delay: queue.MaxVisibilityTimeout})},
		{held(returned), release(consume.ReleaseOptions{HasDelay: true, Uncounted: true})},
	}
	switch s.failure {
	case failsByRelease, failsByUncounted:
		how := consume.ReleaseOptions{HasDelay: true, Delay: s.retryDelay, Uncounted: s.failure == failsByUncounted}
		calls = append(calls, settlement{held(failed), release(how)})
	case failsByVisibility:
		calls = append(calls, settlement{held(failed), func(h *heldClaim) { s.extendBy(h, failureDelay) }})
	case failsByExpiry:
	}
	return calls
}
