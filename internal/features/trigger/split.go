package trigger

import "github.com/spillway-mq/spillway/pkg/queue"

// One bad message may fail a whole call. So that the others need not wait for a retry, a job keeps the messages of a
// failed batch and delivers them again in parts, until each has succeeded or has failed alone. All of that happens under
// one claim, and so counts as one delivery.

// splitParts is the number of parts that a failed batch is split into.
const splitParts = 10

// shouldSplit reports whether the messages of a call are to be delivered again in parts.
func (c *caller) shouldSplit(o *outcome, now queue.Millis) bool {
	switch {
	case o.Err == nil, len(o.fails) == 1:
		return false
	case c.view.servesQueue(): // the handler may have deleted or postponed some of the messages
		return false
	case o.Throttled, o.Overloaded, o.RetryAfter > 0: // the target has asked not to be called again at once
		return false
	case c.view.sub.HasRateLimit() && !c.view.sub.Exhausted(1): // parts would take no tokens; retries do, and their batches shrink too
		return false
	case c.life.outOfTime(now, c.view.config.Timeout) && !c.health.lastCallQuick:
		return false // the next dispatcher would repeat the batch, and run out of time again
	}
	return true
}

// split divides the job's first n messages into parts.
func (j *job) split(n int) {
	for i := range n {
		j.messages[i].partSize = (n + splitParts - 1) / splitParts
	}
}

// isSplit reports whether the job's next or current call has a part of a failed batch.
func (j *job) isSplit() bool { return len(j.messages) > 0 && j.messages[0].partSize > 0 }

// repeatsFailure reports whether a job's failed call adds nothing to the evidence of an outage, because it has a part of
// a batch whose failure was counted. That ends once an outage is likely, or more parts have failed in a row than a small
// batch has.
func (h *targetHealth) repeatsFailure(j *job) bool {
	return j.isSplit() && j.failedInARow <= 1+splitParts && h.Failures <= toleratedFailures
}
