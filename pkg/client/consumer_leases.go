package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// delivery tracks one message from the time it is claimed until it is settled.
type delivery struct {
	message *Received
	bytes   int64 // size of the inline body
	// expires is the local time at which the message's time to live ends, or zero if it never does.
	expires time.Time
	// next is the following message with the same key in the same response, if the subscription is ordered.
	next *delivery
	// Guarded by leases.mu:
	until    time.Time               // earliest local time at which the claim can end
	finished bool                    // settled or lost
	lost     bool                    // the claim ended before the message was settled
	parked   bool                    // held back for TryOnce until the run ends
	cancel   context.CancelCauseFunc // of the running handler; nil otherwise
}

// leases tracks the unsettled messages of a run. It extends their claims while they wait or are being handled, and
// cancels the handler of a message whose claim is lost anyway.
type leases struct {
	c          *Consumer
	visibility time.Duration

	mu       sync.Mutex  // guards the fields below, and the marked fields of each delivery
	held     []*delivery // all unfinished deliveries, and finished ones that have not been pruned yet
	open     int         // number of unfinished deliveries
	parked   int         // number of unfinished deliveries that are parked
	requeues int         // number of events that may have made a message claimable again
}

// hasUnsettled reports whether any message that is not parked remains to be settled.
func (h *leases) hasUnsettled() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.open > h.parked
}

// park holds a message until the run ends. It keeps only the id and the receipt, to free the body.
func (h *leases) park(d *delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	d.message = &Received{ID: d.message.ID, Receipt: d.message.Receipt}
	if !d.finished {
		d.parked = true
		h.parked++
	}
}

// unpark makes a parked message count as unsettled again.
func (h *leases) unpark(d *delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.parked && !d.finished {
		d.parked = false
		h.parked--
	}
}

// finish records that a message is settled or lost. The caller holds h.mu.
func (h *leases) finish(d *delivery) {
	if d.finished {
		return
	}
	d.finished = true
	h.open--
	if d.parked {
		h.parked--
	}
}

// requeueCount returns the number of events that may have made a message claimable again: lost claims, releases, and
// acks that unblock a key.
func (h *leases) requeueCount() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.requeues
}

// add starts tracking the messages of a claim request that was sent at began.
func (h *leases) add(messages []*Received, began time.Time) []*delivery {
	out := make([]*delivery, len(messages))
	for i, m := range messages {
		out[i] = &delivery{message: m, bytes: int64(len(m.Body)), expires: expiryOfClaimed(m, h.visibility), until: began.Add(h.visibility)}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.open += len(out)
	if h.held = append(h.held, out...); len(h.held) > 2*h.open {
		// Prune when more than half are finished, which bounds both the memory and the amortized cost.
		h.held = slices.DeleteFunc(h.held, func(d *delivery) bool { return d.finished })
	}
	return out
}

// start returns the context for the message's handler, or false if the claim is already lost.
func (h *leases) start(parent context.Context, d *delivery) (context.Context, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.lost {
		return nil, false
	}
	ctx, cancel := context.WithCancelCause(parent)
	d.cancel = cancel
	return ctx, true
}

// stop cancels the handler's context, and reports whether the claim was lost.
func (h *leases) stop(d *delivery) (lost bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	d.cancel(context.Canceled)
	d.cancel = nil
	return d.lost
}

// settle stops tracking a message. requeued says that the message, or another with its key, may be claimable now.
func (h *leases) settle(d *delivery, requeued bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.finish(d)
	if requeued {
		h.requeues++
	}
}

// lose marks the claim on a message as lost and cancels its handler. The caller holds h.mu.
func (h *leases) lose(d *delivery) {
	if d.finished {
		return
	}
	h.finish(d)
	d.lost = true
	h.requeues++
	if d.cancel != nil {
		d.cancel(ErrClaimLost)
	}
}

// run extends claims until ctx ends.
func (h *leases) run(ctx context.Context) {
	ticker := time.NewTicker(h.visibility / 16)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		for due := h.due(); len(due) > 0; {
			n := min(len(due), queue.MaxReceipts)
			h.extend(ctx, due[:n])
			due = due[n:]
		}
	}
}

// due marks expired claims as lost, and returns the messages to extend now. Nothing is due until some claim has used
// half of its time. Claims that are nearly at that point are then included, so that consecutive claims soon share their
// extend requests.
func (h *leases) due() (due []*delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	first := false
	for _, d := range h.held {
		left := time.Until(d.until)
		switch {
		case d.finished:
		case left <= 0:
			h.lose(d)
		case !h.c.options.NoAutoExtend && left <= h.visibility*5/8:
			due = append(due, d)
			first = first || left <= h.visibility/2
		}
	}
	if !first {
		return nil
	}
	return due
}

// extend extends the claims of the given messages. Those that fail are retried at the next tick.
func (h *leases) extend(ctx context.Context, due []*delivery) {
	until := time.Now().Add(h.visibility)
	// Half of the visibility timeout is left, so a request that hangs leaves time for another.
	attemptCtx, cancel := context.WithTimeout(ctx, h.visibility/4)
	defer cancel()
	results, err := h.c.client.Extend(attemptCtx, h.c.topic, h.c.subscription, receiptsOf(due), h.visibility)
	if ctx.Err() != nil {
		return // the run has ended
	}
	h.mu.Lock()
	for i := range results {
		switch d, result := due[i], results[i]; {
		case result == nil:
			d.until = until
		case claimLost(result):
			h.lose(d) // the loss is reported by the message's worker
		default:
			err = &MessageError{ID: d.message.ID, Err: result}
		}
	}
	h.mu.Unlock()
	if err != nil {
		h.c.options.OnError(err)
	}
}

func receiptsOf(ds []*delivery) []Receipt {
	out := make([]Receipt, len(ds))
	for i, d := range ds {
		out[i] = d.message.Receipt
	}
	return out
}
