package sqsapi

import (
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// noticeTime is when all processes know of a change: the age of a cached map, and a second for the write and the clocks.
const noticeTime = 3 * time.Second

// queueDelay is the delay of the call's messages that have none of their own.
//
// A FIFO queue that has had a delay keeps one of a millisecond at least, and puts messages behind all that wait. Appended at once,
// they would overtake those, and have lower sequence numbers.
func (c *call) queueDelay() (time.Duration, error) {
	topic := c.q.m.Topic
	if !c.q.fifo() || !topic.EverDelayed() || !topic.Config.Times().AllowsDelay() {
		return topic.Config.DefaultDelay, nil
	}
	now, delay := c.Clock.Millis(), max(topic.Config.DefaultDelay, time.Millisecond)
	if now < c.q.delayBegins() {
		return 0, nil
	}
	last, err := c.Delay.LastVisible(c.ctx, c.q.m, now.Add(delay), now.Add(seconds(maxDelaySeconds)+noticeTime))
	return min(max(delay, (last+1).Sub(now)), topic.Config.MaxDelay), err
}

// delayBegins is when the first delay of a FIFO queue takes effect: in all processes at once, or those that have not heard of it
// would overtake the others. 0 if there is nothing to wait for.
func (q sqsQueue) delayBegins() queue.Millis {
	if t := q.m.Topic; q.fifo() && t.Config.DefaultDelay > 0 && t.DelayedUntil == 0 && t.TimesChanged != 0 {
		return t.TimesChanged.Add(noticeTime)
	}
	return 0
}

// awaitDelay returns when the caller's next message gets the delay that it has set.
func (c *call) awaitDelay(q sqsQueue) error {
	select {
	case <-time.After(min(q.delayBegins().Sub(c.Clock.Millis()), noticeTime)):
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}
