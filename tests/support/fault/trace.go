package fault

import (
	"fmt"
	"slices"
	"strings"
)

// Call is one call of a wrapped store, as a plan remembers it.
type Call struct {
	// Step is its number in the plan, from 1.
	Step int
	// Op and Key name it; a transaction has the names and keys of its ops, comma-separated.
	Op, Key string
	// Write says that it may change the store.
	Write bool
	// Fault is what was done to it.
	Fault Fault
	// Outcome says how it ended: "ok", the error that the caller got, or, if the answer was
	// dropped, that and what the store had said. Empty while it is under way.
	Outcome string

	// parts are the ops or keys of a call that has several.
	parts []part
	// repeatsItself means that the store wrapper implements Repeat for this call, so run must not.
	repeatsItself bool
}

type part struct{ op, key string }

func outcome(err error) string {
	if err == nil {
		return "ok"
	}
	return err.Error()
}

// end notes how c ended: with answer for the caller; stored is what the store had said, if that was dropped.
func (p *Plan) end(c *Call, answer error, stored string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.Outcome = outcome(answer); stored != "" {
		c.Outcome += " (the store said: " + stored + ")"
	}
}

// Calls lists the plan's calls in the order of their steps. Calls made when dead or healed are no steps and
// not in it.
func (p *Plan) Calls() []Call {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]Call, len(p.log))
	for i, c := range p.log {
		out[i] = *c
	}
	return out
}

// Fired lists the calls that got a fault.
func (p *Plan) Fired() []Call {
	return slices.DeleteFunc(p.Calls(), func(c Call) bool { return c.Fault == None })
}

// Trace renders a line for each call.
func (p *Plan) Trace() string {
	var b strings.Builder
	for _, c := range p.Calls() {
		fmt.Fprintf(&b, "step %d %s %s: %s: %s\n", c.Step, c.Op, c.Key, strings.ToUpper(c.Fault.String()), c.Outcome)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Fprintf(&b, "%d calls by the dead process, %d still on their way\n", p.dead, len(p.late))
	return b.String()
}
