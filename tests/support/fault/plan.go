package fault

import (
	"context"
	"sync"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Options are what a plan may be told besides its faults; the zero value is fine.
type Options struct {
	// Before is what overtakes a call that gets Delay: it is run before the call is carried out.
	Before func(ctx context.Context)
}

// Plan decides what happens to the calls of one process's stores, and remembers them.
type Plan struct {
	options Options

	mu    sync.Mutex // guards all below
	rules []Rule
	log   []*Call
	// dead counts the calls made after the crash.
	dead            int
	crashed, healed bool
	late            []func()
}

// NewPlan makes a plan of rules. Of those that match a call and are due, the first decides; all count
// it. A plan without rules injects nothing and only keeps its log.
func NewPlan(opts Options, rules ...Rule) *Plan { return &Plan{options: opts, rules: rules} }

// Crash ends the process: calls under way do not get their answer, and every later call fails with
// Canceled. What is Late is still on its way.
func (p *Plan) Crash() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.crashed = !p.healed
}

// Crashed reports whether the process has died.
func (p *Plan) Crashed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.crashed
}

// Heal ends all faults for good, a crash included: from now on calls are carried out as they are,
// without being counted as steps. It lets a scenario go on with the same wrapped stores, as the next
// process would with new ones. What is Late stays on its way.
func (p *Plan) Heal() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.healed, p.crashed = true, false
}

// Release delivers what is Late, in the order in which it was sent; when it returns the calls have been
// carried out.
func (p *Plan) Release() {
	p.mu.Lock()
	late := p.late
	p.late = nil
	p.mu.Unlock()
	for _, deliver := range late {
		deliver()
	}
}

// run takes one call through the plan. do carries it out; hold, if not nil, makes do callable more than once and
// after the call has returned.
func run[T any](ctx context.Context, p *Plan, c *Call, do func(context.Context) (T, error), hold func()) (answer T, err error) {
	if err := p.enter(ctx, c); err != nil {
		p.end(c, err, "")
		return answer, err
	}
	if hold != nil && (c.Fault == Late || c.Fault == Repeat) {
		hold()
	}
	switch c.Fault {
	case Late:
		return answer, p.postpone(ctx, c, func(ctx context.Context) error {
			_, err := do(ctx)
			return err
		})
	case Repeat:
		if !c.repeatsItself {
			_, _ = do(ctx) // the first response is lost
		}
	default:
	}
	v, stored := do(ctx)
	if err := p.leave(c); err != nil {
		p.end(c, err, outcome(stored))
		if o, ok := any(v).(opened); ok && stored == nil {
			_ = o.r.Close() // nobody has read from it
		}
		return answer, err
	}
	p.end(c, stored, "")
	return v, stored
}

// enter numbers a call, decides its fault, and does what comes before carrying it out. An error is
// the call's answer.
func (p *Plan) enter(ctx context.Context, c *Call) error {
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
	default:
	}
	return nil
}

// decide finds the fault of a call; false if the process is dead.
func (p *Plan) decide(c *Call) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.healed:
		return true
	case p.crashed:
		p.dead++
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

// leave does what comes after a call was carried out; an error replaces its answer.
func (p *Plan) leave(c *Call) error {
	if c.Fault == CrashAfter {
		p.Crash()
	}
	if p.Crashed() {
		return c.fail(queue.KindCanceled)
	}
	if c.Fault == FailAfter {
		return c.lost()
	}
	return nil
}

// postpone keeps a Late call until Release.
func (p *Plan) postpone(ctx context.Context, c *Call, do func(context.Context) error) error {
	answer := c.lost()
	p.end(c, answer, "")
	// Its sender may be gone when the request arrives, and with it the sender's context.
	ctx = context.WithoutCancel(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.late = append(p.late, func() { p.end(c, answer, outcome(do(ctx))) })
	return answer
}
