package sqsapi

import (
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/sqsqueue"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rules returns the queue's rules for new messages.
func (q sqsQueue) rules() sqsqueue.Queue { return sqsqueue.Queue{Map: q.m, Subscription: q.sub} }

func setTime(stored *record.SQSQueue, name string, at queue.Millis) {
	stored.Attributes[name] = strconv.FormatInt(int64(at), 10)
}

// forgetDedupIDs returns a subscription edit that invalidates the deduplication IDs of all sends so far. It waits for
// the next millisecond, so that the caller's next send is not among them.
func (a *API) forgetDedupIDs() func(*topics.SubscriptionConfig) error {
	since := a.Clock.Millis() + 1
	time.Sleep(time.Millisecond)
	return func(c *topics.SubscriptionConfig) error {
		return editSQSSettings(c, func(stored *record.SQSQueue) error {
			setTime(stored, sqsqueue.AttrDedupSince, since)
			return nil
		})
	}
}

// awaitDelay waits until the delay that the request has set applies to the caller's next message.
func (c *request) awaitDelay(q sqsQueue) error {
	if backoff.Sleep(c.ctx, min(q.rules().DelayStart().Sub(c.Clock.Millis()), sqsqueue.PropagationTime)) != nil {
		return c.ctx.Err()
	}
	return nil
}
