package fault

import (
	"fmt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Fault is what happens to one call.
type Fault uint8

// The faults. A read that is answered with an error is answered with Unavailable, whether it was
// carried out or not.
const (
	// None: the call is carried out as it is.
	None Fault = iota
	// FailBefore: nothing happens; Unavailable.
	FailBefore
	// FailAfter: the call is carried out and its answer dropped; OutcomeUnknown for a write.
	FailAfter
	// CrashBefore: the process dies before the call; Canceled, and so is every later call.
	CrashBefore
	// CrashAfter: the call is carried out, then the process dies; Canceled, and so is every
	// later call.
	CrashAfter
	// Throttle: nothing happens; Throttled.
	Throttle
	// Delay: the call is carried out after Options.Before.
	Delay
	// Late: the caller is told OutcomeUnknown at once, and the request arrives when
	// Plan.Release is called, whatever has become of its context; its answer is lost. To a read
	// it is FailBefore.
	Late
	// Repeat executes the call twice, like a client library that retries after a lost response. The caller gets the second
	// response, except for a write to the metadata store. That obeys the contract of package meta: it ends in success or
	// OutcomeUnknown instead of a failed condition, and a meta.NoResend op is executed only once.
	Repeat
)

// String names the fault in words.
func (f Fault) String() string {
	return [...]string{"no fault", "fail before", "fail after", "crash before", "crash after", "throttle", "delay", "late", "repeat"}[f]
}

// fail makes the error of a call that a fault has ended.
func (c *Call) fail(kind queue.Kind) error {
	cause := fmt.Errorf("injected at step %d: %s", c.Step, c.Fault)
	if c.Step == 0 {
		cause = fmt.Errorf("injected: the process is dead")
	}
	return &queue.Error{Op: c.Op, Subject: c.Key, Kind: kind, Err: cause}
}

// lost is the error of a call that was carried out and whose answer the caller never sees.
func (c *Call) lost() error {
	if c.Write {
		return c.fail(queue.KindOutcomeUnknown)
	}
	return c.fail(queue.KindUnavailable)
}
