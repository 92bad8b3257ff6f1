package snsapi

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// SNS fixes a message's subscribers and their settings when it accepts the message. Here they apply when it is delivered, so
// a change first waits for the messages that were accepted before it.
const (
	drainTimeout                   = 5 * time.Second
	firstDrainPause, maxDrainPause = 2 * time.Millisecond, 250 * time.Millisecond
	// drainReads bounds the pages and indexes that are read to count a subscription's messages.
	drainReads = 2
)

// remainder is what a subscription has not delivered after a drain.
type remainder struct {
	sub      *record.Subscription
	messages uint64
}

// changeAfterDrain calls change once the subscriptions have delivered their messages, or after drainTimeout. It does not
// insist, because the change may be what repairs a subscription.
func (c *request) changeAfterDrain(m *catalog.Map, subs []*record.Subscription, change func() error) error {
	left, err := c.drain(m, subs)
	if err != nil {
		return err
	}
	c.warn("new settings apply to messages that were published earlier", m, left)
	return change()
}

// removeAfterDrain is like changeAfterDrain for a removal. It fails with a retryable error while a working queue or function
// is still catching up, and otherwise reports what the removal discards.
func (c *request) removeAfterDrain(m *catalog.Map, subs []*record.Subscription, remove func() error) error {
	left, err := c.drain(m, subs)
	if err != nil {
		return err
	}
	discard, decided := c.ctx.Value(discardKey{}).(bool)
	for _, r := range left {
		t, err := c.Triggers.Describe(c.ctx, m, r.sub)
		if err != nil {
			return err
		}
		if !t.SNS.IsHTTP() && !t.Paused && makesProgress(&t.Health) && !c.NoDispatchers && !discard {
			return errUnavailable.with("The subscription %s is still delivering %d messages. Try again, or pause it to discard them.", r.sub.Name, r.messages)
		}
		if decided && !discard {
			return invalid("it has %d undelivered messages", r.messages)
		}
	}
	c.warn("discarding undelivered messages with their subscription", m, left) // first, in case the process stops after the removal
	return remove()
}

// drain waits for the messages that the subscriptions have now, and returns what remains after drainTimeout.
func (c *request) drain(m *catalog.Map, subs []*record.Subscription) ([]remainder, error) {
	deadline := time.Now().Add(drainTimeout)
	left, errs := make([]remainder, len(subs)), make([]error, len(subs))
	wake := sync.OnceFunc(func() { c.Triggers.Waker.OnChanged(m, subs...) })
	parallel.For(len(subs), func(i int) {
		left[i].sub = subs[i]
		left[i].messages, errs[i] = c.drainOne(m, subs[i], deadline, wake)
	})
	return slices.DeleteFunc(left, func(r remainder) bool { return r.messages == 0 }), cmp.Or(errs...)
}

func (c *request) drainOne(m *catalog.Map, sub *record.Subscription, deadline time.Time, wake func()) (uint64, error) {
	if sub.Trigger.PendingConfirmation() || sub.Trigger.SNS.IsUndeliverable() { // it would discard its messages
		return 0, nil
	}
	ends := make(map[queue.SegmentID]queue.Offset) // later messages do not prolong the wait
	for pause := firstDrainPause; ; pause = min(2*pause, maxDrainPause) {
		status, err := c.Backlog.StatusOf(c.ctx, m, sub, drainReads)
		if err != nil {
			return 0, err
		}
		var left uint64
		for _, seg := range status.Segments {
			if _, known := ends[seg.Segment]; !known {
				ends[seg.Segment] = seg.End
			}
			if seg.Committed < ends[seg.Segment] {
				left += seg.Ready + seg.InFlight + seg.Delayed
			}
		}
		if left == 0 || c.NoDispatchers || m.Topic.Paused || sub.Paused || time.Until(deadline) <= 0 {
			return left, nil
		}
		wake() // the publisher's wake event may have been lost
		if backoff.Sleep(c.ctx, min(pause, time.Until(deadline))) != nil {
			return 0, c.ctx.Err()
		}
	}
}

// warn reports remaining messages in the log, and in a header because SNS's responses have no field for it.
func (c *request) warn(message string, m *catalog.Map, left []remainder) {
	var total uint64
	for _, r := range left {
		total += r.messages
		c.log(slog.LevelWarn, message, m, r.sub.Name, slog.Uint64("messages", r.messages))
	}
	if total > 0 {
		c.x.Writer.Header().Set(wire.HeaderWarning, fmt.Sprintf("%s: %d", message, total))
	}
}

func (c *request) log(level slog.Level, message string, m *catalog.Map, subscription string, attrs ...slog.Attr) {
	attrs = append(attrs, slog.String("topic", m.Name), slog.String("request_id", c.x.RequestID))
	if subscription != "" {
		attrs = append(attrs, slog.String("subscription", subscription))
	}
	if c.token != nil {
		attrs = append(attrs, slog.String("token", c.token.Name))
	}
	c.Logger.LogAttrs(c.ctx, level, message, attrs...)
}

// makesProgress reports whether a subscriber's last batch was finished. A message that was dead-lettered or dropped does not
// hold up the others. The reason of a drop may go on to say why the dead-letter queue rejected the message too.
func makesProgress(h *trigger.Health) bool {
	return h.LastFailure <= h.LastSuccess || h.LastError == h.DeadLetters.Reason || strings.HasPrefix(h.Drops.Reason, h.LastError)
}
