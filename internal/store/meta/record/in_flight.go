package record

import (
	"cmp"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file tracks how long messages have been in flight, for diagnosis.
//
// Most claims end within moments, and store no time. Without KeepFirstDelivery, a claim gets a FirstDelivered only once it
// may last long: in a job queue, when it is extended, or if its visibility timeout exceeds the subscription's max_latency. A release that is
// not a failure keeps the elapsed time in the retry's FirstDelivered, as a duration, and the next claim continues from it.
// So neither failed deliveries nor the wait between two claims count.
//
// Each claim of an asynchronous trigger is a new job, and stores when it began, even with KeepFirstDelivery.

// maxCarriedInFlight separates the durations in Retry.FirstDelivered from times, which failed deliveries and older
// programs copy there. It is about two years.
const maxCarriedInFlight queue.Millis = 1 << 36

// InFlightFor returns a lower bound of how long the messages of one of the record's claims have been in flight at now.
func (c *Cursor) InFlightFor(sub *Subscription, claim *Claim, now queue.Millis) time.Duration {
	since := cmp.Or(claim.FirstDelivered, now)
	if sub.KeepFirstDelivery && !sub.Trigger.IsAsync() && (claim.Attempt > 1 || claim.Reason == queue.ReasonPostponed) {
		since = now // the time is that of a delivery that has failed or was postponed
	}
	return max(0, now.Sub(min(since, cmp.Or(c.LastClaim, now)))) // no claim is younger than the last one
}

// FirstDeliveredOfClaim returns the FirstDelivered of a new claim. from is the retry that it replaces, or zero.
func (s *Subscription) FirstDeliveredOfClaim(from *Retry, visibility time.Duration, now queue.Millis) queue.Millis {
	carriesDuration := from.FirstDelivered > 0 && from.FirstDelivered < min(now, maxCarriedInFlight)
	switch {
	case s.Trigger.IsAsync():
		return now
	case carriesDuration:
		return now - from.FirstDelivered
	case s.KeepFirstDelivery:
		return cmp.Or(from.FirstDelivered, now)
	}
	if s.JobQueue || visibility > cmp.Or(s.MaxLatency, queue.DefaultMaxLatency) {
		return now
	}
	return 0
}

// FirstDeliveredOfRelease returns the FirstDelivered of the retry that a claim becomes if it is released without having
// failed, after the given time in flight.
func (s *Subscription) FirstDeliveredOfRelease(claim *Claim, inFlight time.Duration) queue.Millis {
	if s.KeepFirstDelivery {
		return claim.FirstDelivered
	}
	return queue.Millis(max(0, inFlight.Milliseconds()))
}
