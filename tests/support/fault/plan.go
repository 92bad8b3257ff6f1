package fault

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Options configures a plan. The zero value is valid.
type Options struct {
	// Before runs just before a call with the fault Delay is executed, to simulate a concurrent writer.
	Before func(ctx context.Context)
}

// Plan decides the faults for the calls of one process, and records those calls.
type Plan struct {
	options  Options
	recovery recovery
	// sites is nil unless the plan belongs to EachSite, because finding a call's site takes longer than most calls.
	sites *siteNames

	mu    sync.Mutex // guards the fields below
	rules []Rule
	log   []*Call
	// afterCrash counts the calls made after the crash.
	afterCrash      int
	crashed, healed bool
	late            []func()
	// stalledUntil is when the calls that wait for a request's deadline continue.
	stalledUntil time.Time
}

// NewPlan returns a plan with the given rules. Every matching rule counts a call, and the first one that is due decides
// its fault. A plan without rules only records calls.
func NewPlan(opts Options, rules ...Rule) *Plan {
	return &Plan{options: opts, rules: slices.Clone(rules)} // a plan counts calls in its rules
}

// Crash simulates the death of the process. Calls in progress lose their responses, and all later calls fail with
// Canceled. Late calls stay in flight.
func (p *Plan) Crash() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.crashed = !p.healed
}

// Crashed reports whether the process has crashed.
func (p *Plan) Crashed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.crashed
}

// Heal permanently ends all faults, including a crash. Later calls are executed normally and do not count as steps, so
// a scenario can continue with the same wrapped stores as if it were the next process. Late calls stay in flight.
func (p *Plan) Heal() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.healed, p.crashed = true, false
}

// Release executes the Late calls in the order in which they were sent, and returns when they are done.
func (p *Plan) Release() {
	p.mu.Lock()
	late := p.late
	p.late = nil
	p.mu.Unlock()
	for _, deliver := range late {
		deliver()
	}
}

// run passes one call through the plan. do executes the call. hold, if not nil, copies the call's arguments so that do
// can run more than once, or after the call has returned.
func run[T any](ctx context.Context, p *Plan, c *Call, do func(context.Context) (T, error), hold func()) (none T, err error) {
	if err := p.enter(ctx, c); err != nil {
		p.end(c, err, "")
		return none, err
	}
	if hold != nil && (c.Fault == Late || c.Fault == Repeat) {
		hold()
	}
	switch c.Fault {
	case Late:
		return none, p.postpone(ctx, c, func(ctx context.Context) error {
			_, err := do(ctx)
			p.executed(c, err)
			return err
		})
	case Repeat:
		if !c.repeatsItself {
			_, err := do(ctx) // the first response is lost
			p.executed(c, err)
		}
	default:
	}
	v, stored := do(ctx)
	p.executed(c, stored)
	if err := p.leave(c); err != nil {
		p.end(c, err, outcome(stored))
		if o, ok := any(v).(opened); ok && stored == nil {
			_ = o.r.Close() // the caller never sees the reader
		}
		return none, err
	}
	p.end(c, stored, "")
	return v, stored
}

// enter numbers a call, decides its fault, and applies the part of the fault that precedes the call. An error ends the
// call.
func (p *Plan) enter(ctx context.Context, c *Call) error {
	c.deadline, _ = ctx.Value(deadlineKey{}).(time.Time)
	if p.sites != nil && p.needsSite(c) {
		c.site = p.sites.ofCaller(c)
	}
	if !p.decide(c) {
		return c.fail(queue.KindCanceled)
	}
	switch c.Fault {
	case FailBefore:
		return c.fail(queue.KindUnavailable)
	case Throttle:
		return c.fail(queue.KindThrottled)
	case CrashBefore:
		p.Crash()
		return c.fail(queue.KindCanceled)
	case Delay:
		p.options.Before(ctx)
	case TimeUpBefore, TimeShort:
		p.beginStall(c)
	default:
	}
	p.awaitStall()
	return nil
}

// decide sets the fault of a call. It reports false if the process has crashed.
func (p *Plan) decide(c *Call) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.healed:
		return true
	case p.crashed:
		p.afterCrash++
		return false
	}
	p.log = append(p.log, c)
	c.Step = len(p.log)
	for i := range p.rules {
		// Every rule counts the call, whichever of them decides.
		if r := &p.rules[i]; r.fires(c) && c.Fault == None {
			c.Fault = r.Fault
		}
	}
	if c.Fault == Late && !c.Write {
		c.Fault = FailBefore
	}
	return true
}

// leave applies the part of a fault that follows the call. An error replaces the call's result.
func (p *Plan) leave(c *Call) error {
	if c.Fault == CrashAfter {
		p.Crash()
	}
	if p.Crashed() {
		return c.fail(queue.KindCanceled)
	}
	if c.Fault == TimeUpAfter {
		p.beginStall(c)
		p.awaitStall()
	}
	if c.Fault == FailAfter || c.Fault == TimeUpAfter {
		return c.lost()
	}
	return nil
}

// postpone keeps a Late call until Release.
func (p *Plan) postpone(ctx context.Context, c *Call, do func(context.Context) error) error {
	lost := c.lost()
	p.end(c, lost, "")
	// The request must arrive even if its sender's context has ended.
	ctx = context.WithoutCancel(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	c.inFlight = true
	p.late = append(p.late, func() { p.end(c, lost, outcome(do(ctx))) })
	return lost
}
