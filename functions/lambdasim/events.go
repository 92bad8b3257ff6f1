package lambdasim

import (
	"time"
)

// Lambda's queue of asynchronous invocations, as its Developer Guide describes it in "How Lambda handles errors and retries
// with asynchronous invocation".
const (
	maxEventBytes = 1 << 20
	// The wait before the nth retry after a function's error is n times errorRetryWait.
	errorRetryWait = time.Minute
	// The wait after a throttled attempt doubles from firstThrottleWait to maxThrottleWait.
	firstThrottleWait, maxThrottleWait = time.Second, 5 * time.Minute
	// eventQueueTime is an assumption: what an event usually spends in the queue.
	eventQueueTime = 35 * time.Millisecond
)

// EventFaults describes how Lambda's queue misbehaves, for the events of all functions. AWS documents the faults, but not their rates.
type EventFaults struct {
	// Duplicate, Drop and Late are the fractions of the events that arrive twice, never and late.
	Duplicate, Drop, Late float64
	// MaxDelay is the longest delay of a late event and of a duplicate.
	MaxDelay time.Duration
}

// EventUsage counts what happened to the events in Lambda's queue.
type EventUsage struct {
	Accepted, Duplicated, Dropped, Late int
	// Throttled counts the attempts that found no concurrency, and Retried the retries after a function's error.
	Throttled, Retried int
	// Expired counts the events that reached their maximum age.
	Expired int
}

// eventPolicy is a function's configuration for asynchronous invocations.
type eventPolicy struct {
	maxAge  time.Duration
	retries int
}

func stackEventPolicy() eventPolicy   { return eventPolicy{maxAge: time.Minute} }
func defaultEventPolicy() eventPolicy { return eventPolicy{maxAge: 6 * time.Hour, retries: 2} }

// eventAttempt invokes a function with an event, and returns when the function has. admitted is false if it was throttled.
type eventAttempt func() (admitted bool, err error)

// enqueue adds an event to Lambda's queue.
func (a *Account) enqueue(policy eventPolicy, attempt eventAttempt) {
	faults := a.config.Events
	a.locked(func() { a.usage.events.Accepted++ })
	if a.chance(faults.Drop) {
		a.locked(func() { a.usage.events.Dropped++ })
		return
	}
	delay := time.Duration(0)
	if a.chance(faults.Late) {
		a.locked(func() { a.usage.events.Late++ })
		delay = a.jitter(faults.MaxDelay)
	}
	a.Go(func() { a.deliverEvent(policy, delay, attempt) })
	if a.chance(faults.Duplicate) {
		a.locked(func() { a.usage.events.Duplicated++ })
		// Half of the duplicates race with the original.
		duplicateDelay := delay
		if a.chance(0.5) {
			duplicateDelay = a.jitter(faults.MaxDelay)
		}
		a.Go(func() { a.deliverEvent(policy, duplicateDelay, attempt) })
	}
}

// deliverEvent makes attempts until one succeeds, the retries are used up, or the event is too old.
func (a *Account) deliverEvent(policy eventPolicy, delay time.Duration, attempt eventAttempt) {
	expires := time.Now().Add(policy.maxAge)
	wait, throttleWait, failures := eventQueueTime+delay, firstThrottleWait, 0
	for a.sleep(wait) {
		if !time.Now().Before(expires) {
			a.locked(func() { a.usage.events.Expired++ })
			return
		}
		switch admitted, err := attempt(); {
		case !admitted:
			a.locked(func() { a.usage.events.Throttled++ })
			wait = min(throttleWait/2+a.jitter(throttleWait), maxThrottleWait)
			throttleWait = min(2*throttleWait, maxThrottleWait)
		case err != nil && failures < policy.retries:
			a.locked(func() { a.usage.events.Retried++ })
			failures++
			wait = time.Duration(failures) * errorRetryWait
		default:
			return
		}
	}
}
