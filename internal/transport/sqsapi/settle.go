package sqsapi

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxVisibilitySeconds = int(queue.MaxVisibilityTimeout / time.Second)

	handleExpired = "The receipt handle has expired"
	messageGone   = "Message does not exist or is not available for visibility timeout change"
)

// parsedEntry is an entry with a valid receipt handle.
type parsedEntry struct {
	*entry
	handle
}

func receiptsOf(list []parsedEntry) []queue.Receipt {
	receipts := make([]queue.Receipt, len(list))
	for i := range list {
		receipts[i] = list[i].Receipt
	}
	return receipts
}

// parseHandles returns the entries that have not failed and have valid handles. The handles of a FIFO queue expire with
// their visibility timeout. Once the original timeout has passed, checking for an extension costs a store read.
func (c *request) parseHandles(entries []entry) ([]parsedEntry, error) {
	list, now, late := make([]parsedEntry, 0, len(entries)), c.Clock.Millis(), false
	for i := range entries {
		h := parsedEntry{entry: &entries[i]}
		if h.err != nil {
			continue
		}
		h.handle, h.err = c.parseHandle(h.Handle)
		if h.err == nil {
			list, late = append(list, h), late || h.received.Add(seconds(h.visibility)) <= now
		}
	}
	if !late || !c.q.fifo() {
		return list, nil
	}
	expiries, err := c.Consume.Expiries(c.ctx, c.q.name, Subscription, receiptsOf(list))
	for i, at := range expiries {
		if at != 0 && at <= now {
			list[i].err = c.staleHandle(list[i].entry, handleExpired)
		}
	}
	return slices.DeleteFunc(list, func(h parsedEntry) bool { return h.err != nil }), err
}

// staleHandle returns the error for a handle that is no longer valid. As in SQS, its code differs in a batch.
func (c *request) staleHandle(e *entry, reason string) error {
	if c.batch {
		return errHandle.with("%s", reason)
	}
	return invalid("ReceiptHandle", e.Handle, reason)
}

// setEntryErrors stores each outcome in its entry. ifLost is the reason that a standard queue reports for a claim that
// has ended, or "" to report success.
func (c *request) setEntryErrors(list []parsedEntry, errs []error, ifLost string) {
	for i, err := range errs {
		switch e := list[i].entry; {
		case err == nil:
		case queue.CodeOf(err) != queue.CodeClaimLost:
			e.err = err
		case c.q.fifo():
			e.err = c.staleHandle(e, handleExpired)
		case ifLost != "":
			e.err = c.staleHandle(e, ifLost)
		}
	}
}

func (c *request) delete(entries []entry) error {
	list, err := c.parseHandles(entries)
	if err != nil || len(list) == 0 {
		return err
	}
	errs, err := c.settle(list, func(receipts []queue.Receipt) ([]error, error) {
		return c.Consume.Ack(c.ctx, c.q.name, Subscription, receipts)
	})
	c.setEntryErrors(list, errs, "")
	return err
}

func checkVisibility(n *int) error {
	return checkRange("VisibilityTimeout", n, 0, maxVisibilitySeconds, "VisibilityTimeout must be an integer between 0 and 43200")
}

func (c *request) changeVisibility(entries []entry) error {
	for i := range entries {
		// The timeout is optional in a batch, and some SDKs omit a 0.
		entries[i].err = checkVisibility(entries[i].Visibility)
		if entries[i].Visibility == nil && !c.batch {
			return missing("VisibilityTimeout")
		}
	}
	list, err := c.parseHandles(entries)
	if err != nil {
		return err
	}
	var timeouts []int // in request order
	byTimeout, now := make(map[int][]parsedEntry), c.Clock.Millis()
	for _, h := range list {
		timeout := valueOr(h.Visibility, 0)
		if timeout > 0 && int(now.Sub(h.received)/time.Second)+timeout > maxVisibilitySeconds {
			h.err = invalid("VisibilityTimeout", timeout, "Total VisibilityTimeout for the message is beyond the limit [43200 seconds]")
			continue
		}
		byTimeout[timeout] = append(byTimeout[timeout], h)
		if len(byTimeout[timeout]) == 1 {
			timeouts = append(timeouts, timeout)
		}
	}
	for _, timeout := range timeouts {
		errs, err := c.settle(byTimeout[timeout], func(receipts []queue.Receipt) ([]error, error) { return c.setVisibility(receipts, timeout) })
		if err != nil {
			return err
		}
		c.setEntryErrors(byTimeout[timeout], errs, messageGone)
	}
	return nil
}

// setVisibility sets the visibility timeout of claimed messages. After a timeout of 0, only the handles of a standard
// queue stay valid.
func (c *request) setVisibility(receipts []queue.Receipt, timeout int) ([]error, error) {
	switch {
	case timeout > 0:
		return c.Consume.Extend(c.ctx, c.q.name, Subscription, receipts, seconds(timeout))
	case c.q.fifo():
		return c.Consume.Release(c.ctx, c.q.name, Subscription, receipts, consume.ReleaseOptions{HasDelay: true})
	}
	return c.Consume.Expire(c.ctx, c.q.name, Subscription, receipts)
}
