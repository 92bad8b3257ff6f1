package sqsapi

import (
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
)

// rules returns the queue's rules for new messages.
func (q sqsQueue) rules() sqsqueue.Queue { return sqsqueue.Queue{Map: q.m, Subscription: q.sub} }

// awaitDelay waits until the delay that the request has set applies to the caller's next message.
func (c *request) awaitDelay(q sqsQueue) error {
	if backoff.Sleep(c.ctx, min(q.rules().DelayStart().Sub(c.Clock.Millis()), sqsqueue.PropagationTime)) != nil {
		return c.ctx.Err()
	}
	return nil
}
