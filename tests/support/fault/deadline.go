package fault

import (
	"context"
	"time"
)

// shortTime is how much of its time a request has left after TimeShort.
const shortTime = time.Second

type deadlineKey struct{}

// WithTimeout returns the context of a request, or of one run of a job, whose time the faults TimeUpBefore, TimeUpAfter and
// TimeShort use up. They find its deadline even in a derived context that has another one, or none. They wait for it, so the
// scenario must run under faketime.Test.
func WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	deadline, _ := ctx.Deadline()
	return context.WithValue(ctx, deadlineKey{}, deadline), cancel
}

// beginStall makes all calls of the process wait for the time that the fault of c selects.
func (p *Plan) beginStall(c *Call) {
	if c.deadline.IsZero() {
		panic("fault: " + c.Fault.String() + " needs a context from WithTimeout")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stalledUntil = c.deadline.Add(time.Millisecond) // at the deadline itself, the context may not have ended yet
	if c.Fault == TimeShort {
		p.stalledUntil = c.deadline.Add(-shortTime)
	}
}

// awaitStall returns when the process is not stalled.
func (p *Plan) awaitStall() {
	p.mu.Lock()
	until := p.stalledUntil
	p.mu.Unlock()
	if !until.IsZero() {
		time.Sleep(time.Until(until)) //checks:realtime only scenarios in simulated time stall
	}
}
