package sim

import (
	"fmt"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// LongCalls is the element of Options.Often in which some produce calls have more refs for a segment than one append takes, and the
// first of their appends often fails.
const LongCalls = "long-calls"

// setUpLongCalls makes all producers repeat failed calls, and lets their messages choose between the segments and the delayed index.
func (l *workload) setUpLongCalls() {
	for _, p := range l.producers {
		p.idempotency = pick(l, []idempotencyKind{bySequence, byKey})
		p.topic.config.DefaultDelay, p.topic.config.Delays, p.topic.config.MaxDelay = 0, record.DelaysAllowed, time.Minute
	}
}

// lengthen sometimes replaces the messages of a call by many of one key. Each is an upload, or has a delayed message between it and the
// next, so that it needs a ref of its own.
func (l *workload) lengthen(c *produceCall) {
	rng := l.w.rng
	if rng.IntN(4) > 0 {
		return
	}
	c.messages, c.form = nil, pick(l, []produceForm{asMessages, asBatch, asPayloads})
	key := l.drawKey()
	add := func(delay time.Duration) {
		body := fmt.Appendf(nil, "m%d.%d|", c.number, len(c.messages))
		c.messages = append(c.messages, produce.Message{Key: key, Body: body, HasDelay: true, Delay: delay})
	}
	for range queue.MaxCommitRefs + 1 + rng.IntN(8) {
		add(0)
		if c.form != asPayloads {
			add(30 * time.Second)
		}
	}
}

// isFullAppend reports whether a request appends as many refs as it can, so that others of its call may follow.
func isFullAppend(r *request) bool {
	return r.append != nil && len(r.append.Refs) == queue.MaxCommitRefs
}
