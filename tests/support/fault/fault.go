package fault

import (
	"fmt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Fault is a way in which one call can fail.
type Fault uint8

// The faults. A read that fails reports Unavailable where a write would report OutcomeUnknown.
const (
	// None executes the call normally.
	None Fault = iota
	// FailBefore returns Unavailable without executing the call.
	FailBefore
	// FailAfter executes the call and loses its response. A write returns OutcomeUnknown.
	FailAfter
	// CrashBefore crashes the process before the call. This call and all later ones return Canceled.
	CrashBefore
	// CrashAfter executes the call and then crashes the process. This call and all later ones return Canceled.
	CrashAfter
	// Throttle returns Throttled without executing the call.
	Throttle
	// Delay runs Options.Before and then executes the call.
	Delay
	// Late returns OutcomeUnknown at once, and executes the call when Plan.Release is called, even if its context has
	// ended. For a read it is the same as FailBefore.
	Late
	// Repeat executes the call twice, like a client library that retries after a lost response. The caller gets the second
	// response, except for a write to the metadata store. That obeys the contract of package meta: it ends in success or
	// OutcomeUnknown instead of a failed condition, and a meta.NoResend op is executed only once.
	Repeat
	// TimeUpBefore stalls the process until the deadline of the call's request has passed (see WithTimeout), and then passes the
	// call to the store. From this call on, only calls that are detached from the request succeed.
	TimeUpBefore
	// TimeUpAfter executes the call, stalls the process until the deadline has passed, and loses the response.
	TimeUpAfter
	// TimeShort stalls the process until a second before the deadline, and then passes the call to the store. Calls still succeed,
	// but code that checks its remaining time skips work.
	TimeShort
)

// String returns the fault's name.
func (f Fault) String() string {
	return [...]string{
		"no fault", "fail before", "fail after", "crash before", "crash after", "throttle", "delay", "late", "repeat",
		"time up before", "time up after", "time short",
	}[f]
}

// fail returns the injected error for the call.
func (c *Call) fail(kind queue.Kind) error {
	cause := fmt.Errorf("injected at step %d: %s", c.Step, c.Fault)
	if c.Step == 0 {
		cause = fmt.Errorf("injected: the process has crashed")
	}
	return &queue.Error{Op: c.Op, Subject: c.Key, Kind: kind, Err: cause}
}

// lost returns the error of a call whose response never arrives.
func (c *Call) lost() error {
	if c.Write {
		return c.fail(queue.KindOutcomeUnknown)
	}
	return c.fail(queue.KindUnavailable)
}
