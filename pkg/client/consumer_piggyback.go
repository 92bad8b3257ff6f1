package client

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// piggybackAcks holds acks that wait to be sent with the next claim. A busy consumer then needs one request per batch
// instead of two or more. Acks that no claim picks up in time are sent separately.
type piggybackAcks struct {
	// claims counts the claims in flight of a busy run that are not long polls. Another claim follows them soon.
	claims atomic.Int32

	mu      sync.Mutex // guards the fields below
	pending []*delivery
	since   time.Time   // when the oldest pending ack was added
	timer   *time.Timer // calls lingerAcks; nil until the first ack
	// disabled is set when the run is ending.
	disabled bool
	// flushing is open while flushPiggybacked queues acks, and nil otherwise.
	flushing chan struct{}
}

// lock locks a.mu once no flush is under way. A full queue of acks thus holds up handlers and claims, and run cannot close
// that queue during a flush.
func (a *piggybackAcks) lock() {
	a.mu.Lock()
	for a.flushing != nil {
		flushed := a.flushing
		a.mu.Unlock()
		<-flushed
		a.mu.Lock()
	}
}

// acknowledge queues the ack of a message that was handled successfully.
func (r *consumerRun) acknowledge(d *delivery) {
	if d.result.job.hasUnsent() { // a claim cannot carry progress
		r.mu.Lock()
		isUrgent := r.isLastToSettle()
		r.mu.Unlock()
		r.queueSettle(settleItem{d: d, ack: true, urgent: isUrgent})
		return
	}
	if r.options.NoAck || !r.piggyback(d) {
		r.queueSettle(settleItem{d: d, ack: true})
		return
	}
	if d.result.job == nil {
		return
	}
	// The job's sender may be waiting, and no claim follows an open long poll soon.
	r.mu.Lock()
	isUrgent := len(r.polls) > 0 && r.isLastToSettle()
	r.mu.Unlock()
	if isUrgent {
		r.piggybacked.lock()
		defer r.piggybacked.mu.Unlock()
		r.flushPiggybacked()
	}
}

// isLastToSettle reports whether an ack would linger in vain, because its handler has the only message of the run. The caller holds r.mu.
func (r *consumerRun) isLastToSettle() bool {
	return r.held == 1 && r.adaptiveAcks && !r.metered.Load() && r.piggybacked.claims.Load() == 0
}

// piggyback holds an ack for the next claim. It returns false if the ack needs a request of its own.
func (r *consumerRun) piggyback(d *delivery) bool {
	a := &r.piggybacked
	a.lock()
	defer a.mu.Unlock()
	if a.disabled || len(a.pending) >= maxSettle {
		return false
	}
	a.pending = append(a.pending, d)
	if len(a.pending) > 1 {
		return true // the timer is already running
	}
	a.since = time.Now()
	if a.timer == nil {
		a.timer = time.AfterFunc(r.options.AckLinger, r.lingerAcks)
	} else {
		a.timer.Reset(r.options.AckLinger)
	}
	return true
}

// lingerAcks runs when the pending acks have waited for AckLinger, and sends them separately unless another claim is
// about to follow. busyAckLinger bounds the wait, because the handlers or the server may be slow.
func (r *consumerRun) lingerAcks() {
	a := &r.piggybacked
	a.lock()
	defer a.mu.Unlock()
	if len(a.pending) > 0 && r.adaptiveAcks && r.claimFollows() && time.Since(a.since) < busyAckLinger {
		a.timer.Reset(r.options.AckLinger)
		return
	}
	r.flushPiggybacked()
}

// flushPiggybacked queues the pending acks for a request of their own. The caller holds the mutex, which is released while
// the queue may block: under testing/synctest, a goroutine that waits for a mutex stops the clock.
func (r *consumerRun) flushPiggybacked() {
	a := &r.piggybacked
	acks := a.take()
	a.flushing = make(chan struct{})
	a.mu.Unlock()
	r.ackSeparately(acks)
	a.mu.Lock()
	close(a.flushing)
	a.flushing = nil
}

// claimFollows reports whether a claim will be sent soon: messages are waiting for a slot, a claim that does not long-poll
// is in flight, or claimDelay is postponing a claim for the acks of the current batch.
func (r *consumerRun) claimFollows() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	postponed := r.metered.Load() && r.requested == 0 && time.Since(r.lastArrival) < busyAckLinger
	return len(r.ready) > 0 || r.piggybacked.claims.Load() > 0 || postponed
}

// take removes and returns the pending acks. The caller holds a.mu.
func (a *piggybackAcks) take() []*delivery {
	acks := a.pending
	a.pending = nil
	if len(acks) > 0 {
		a.timer.Stop()
	}
	return acks
}

// stopPiggybacking queues the pending acks, and all later ones, for requests of their own.
func (r *consumerRun) stopPiggybacking() {
	a := &r.piggybacked
	a.lock()
	defer a.mu.Unlock()
	a.disabled = true
	r.flushPiggybacked()
}

// takePiggybacked removes and returns the pending acks, for a claim that is about to be sent.
func (r *consumerRun) takePiggybacked() []*delivery {
	a := &r.piggybacked
	a.lock()
	acks := a.take()
	a.mu.Unlock()
	// The limit applies to coalesced receipts, so it is rarely reached.
	tooMany := len(acks) > queue.MaxClaimReceipts && len(coalesceReceipts(receiptsOf(acks))) > queue.MaxClaimReceipts
	if tooMany || len(acks) > 0 && !r.beforeAck() {
		r.ackSeparately(acks) // if BeforeAck has failed, settleLoop releases the messages
		return nil
	}
	return acks
}

// ackSeparately queues acks that could not be sent with a claim.
func (r *consumerRun) ackSeparately(ds []*delivery) {
	for i, d := range ds {
		r.queueSettle(settleItem{d: d, ack: true, urgent: i == len(ds)-1})
	}
}

// handlePiggybackResults processes the results of acks that were sent with a claim.
func (r *consumerRun) handlePiggybackResults(ds []*delivery, results []error) {
	retry, _ := reportFinalResults(ds, results, r.finishAck) // the separate ack reports errors that persist
	r.ackSeparately(retry)
	r.signalChange()
}
