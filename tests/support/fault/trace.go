package fault

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Call is a plan's record of one store call.
type Call struct {
	// Step is the call's number in the plan, starting at 1.
	Step int
	// Op and Key identify the call. A transaction lists the names and keys of its ops, separated by commas.
	Op, Key string
	// Write means that the call may change the store.
	Write bool
	// Fault is the fault that was injected.
	Fault Fault
	// Outcome is "ok" or the error that the caller got, followed by the store's own result if that was dropped. It is
	// empty while the call is in progress.
	Outcome string

	// deadline is that of the call's request, or zero without WithTimeout.
	deadline time.Time
	// site names the code that made the call, in a plan of EachSite.
	site string
	// parts are the ops or keys of a call that has several.
	parts []part
	// repeatsItself means that the store wrapper implements Repeat for this call, so run must not.
	repeatsItself bool
	// applied counts the executions of a write that the store did not reject.
	applied int
	// inFlight means that the call is Late and has not been released.
	inFlight bool
}

type part struct{ op, key string }

func outcome(err error) string {
	if err == nil {
		return "ok"
	}
	return err.Error()
}

// end records the outcome of c. err is what the caller got, and dropped is the store's result if the caller did not see
// it.
func (p *Plan) end(c *Call, err error, dropped string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.Outcome = outcome(err)
	if dropped != "" {
		c.Outcome += " (the store returned: " + dropped + ")"
	}
}

// executed records that the store has responded to c with err.
func (p *Plan) executed(c *Call, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c.inFlight = false
	if c.Write && (err == nil || queue.Is(err, queue.KindOutcomeUnknown)) {
		c.applied++
	}
}

// Calls returns the plan's calls in step order. It omits calls made after a crash or after Heal.
func (p *Plan) Calls() []Call {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]Call, len(p.log))
	for i, c := range p.log {
		out[i] = *c
	}
	return out
}

// Fired returns the calls that got a fault.
func (p *Plan) Fired() []Call {
	return slices.DeleteFunc(p.Calls(), func(c Call) bool { return c.Fault == None })
}

// Trace returns one line of text for each call.
func (p *Plan) Trace() string {
	var b strings.Builder
	for _, c := range p.Calls() {
		fmt.Fprintf(&b, "step %d %s %s: %s: %s\n", c.Step, c.Op, c.Key, strings.ToUpper(c.Fault.String()), c.Outcome)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintf(&b, "%d calls after the crash, %d still in flight\n", p.afterCrash, len(p.late))
	return b.String()
}
