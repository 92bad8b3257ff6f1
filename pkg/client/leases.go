package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// delivery is one claimed message from its claim to its settling.
type delivery struct {
	message *Received
	bytes   int64 // of the body that came with it
	// expires is when the message's time to live is over, by our clock; zero for never.
	expires time.Time
	// next is the next message of the same key in the answer, if these are handled in order.
	next *delivery
	// Guarded by leases.mu:
	until  time.Time               // when the claim ends, by our clock and at the earliest
	over   bool                    // settled, or lost
	lost   bool                    // the claim ended before the message was settled
	kept   bool                    // until the run ends
	cancel context.CancelCauseFunc // of the running handler; nil otherwise
}

// leases keeps claims alive while their messages wait or are worked on, and tells handlers when one is
// lost nevertheless.
type leases struct {
	c          *Consumer
	visibility time.Duration

	mu   sync.Mutex  // guards what follows, and the marked fields of deliveries
	held []*delivery // those that are not over, and some that are
	open int         // how many are not over
	kept int         // how many of them are kept until the run ends
	back int         // how many messages were lost, released, or let others of their key go
}

// any reports whether a message is to be settled that is not kept.
func (h *leases) any() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.open > h.kept
}

// keep holds a message until the run ends, without what came with it.
func (h *leases) keep(d *delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	d.message = &Received{ID: d.message.ID, Receipt: d.message.Receipt}
	if !d.over {
		d.kept = true
		h.kept++
	}
}

// unkeep lets a message count again until it is settled.
func (h *leases) unkeep(d *delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.kept && !d.over {
		d.kept = false
		h.kept--
	}
}

// close enters that a message is settled or lost. Called under mu.
func (h *leases) close(d *delivery) {
	if d.over {
		return
	}
	d.over = true
	h.open--
	if d.kept {
		h.kept--
	}
}

// returned counts what may have made messages claimable again.
func (h *leases) returned() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.back
}

// add starts holding messages that were claimed by a call made at began.
func (h *leases) add(messages []*Received, began time.Time) []*delivery {
	out := make([]*delivery, len(messages))
	for i, m := range messages {
		out[i] = &delivery{message: m, bytes: int64(len(m.Body)), expires: expiryOfClaimed(m, h.visibility), until: began.Add(h.visibility)}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.open += len(out)
	if h.held = append(h.held, out...); len(h.held) > 2*h.open {
		// Seldom enough to cost little for each message, and often enough not to keep many.
		h.held = slices.DeleteFunc(h.held, func(d *delivery) bool { return d.over })
	}
	return out
}

// start gives the context of a handler; false if the claim is lost already.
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

// stop ends a handler's context; it reports whether the claim was lost.
func (h *leases) stop(d *delivery) (lost bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	d.cancel(context.Canceled)
	d.cancel = nil
	return d.lost
}

// settle ends the holding of a message; back says that it, or others of its key, may be claimed now.
func (h *leases) settle(d *delivery, back bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.close(d)
	if back {
		h.back++
	}
}

// lose marks a message as no longer ours and cancels its handler. Called under mu.
func (h *leases) lose(d *delivery) {
	if d.over {
		return
	}
	h.close(d)
	d.lost = true
	h.back++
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

// due gives up what has run out, and gives the messages to extend now: once half of a claim's time is over, and
// then those for which it nearly is, so that claims made one after another soon share their calls.
func (h *leases) due() (due []*delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	first := false
	for _, d := range h.held {
		left := time.Until(d.until)
		switch {
		case d.over:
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

// extend asks for more time. What it does not get is asked for again soon.
func (h *leases) extend(ctx context.Context, due []*delivery) {
	until := time.Now().Add(h.visibility)
	// Half of the time is left: a call that hangs leaves time for another.
	tryCtx, cancel := context.WithTimeout(ctx, h.visibility/4)
	defer cancel()
	results, err := h.c.client.Extend(tryCtx, h.c.topic, h.c.subscription, receiptsOf(due), h.visibility)
	if ctx.Err() != nil {
		return // the run is over
	}
	h.mu.Lock()
	for i := range results {
		switch d, bad := due[i], results[i]; {
		case bad == nil:
			d.until = until
		case claimLost(bad):
			h.lose(d) // which is told when its handler ends
		default:
			err = &MessageError{ID: d.message.ID, Err: bad}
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
