package fault

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// recovery connects Plan.Recover with EachStep. Only the scenario's own goroutine uses it.
type recovery struct {
	// rules are set by EachStep, and the other fields by Recover.
	rules  []Rule
	faults []Fault
	// attempts are the plans of the recovering processes.
	attempts []*Plan
	// calls are those of the first attempt.
	calls []Call
	// state describes the writes before the recovery, and the recovery's calls.
	state string
}

// Recover runs attempt, which must retry or finish the scenario's operation in a new process, on stores that use the plan
// that it is given. EachStep injects each of faults (by default its own) into each of those calls. Recover then runs
// attempt again without faults, and finally releases the first attempt's Late calls. It returns the last attempt's error.
//
// An expensive scenario can pass only CrashAfter, which stops the recovery after each of its writes, or None if
// a slow test interrupts it instead. A scenario may call Recover once.
func (p *Plan) Recover(attempt func(plan *Plan) error, faults ...Fault) error {
	r := &p.recovery
	if len(r.attempts) > 0 {
		panic("fault: Recover was called twice")
	}
	writes := p.effects()
	first := NewPlan(p.options, r.rules...)
	r.faults = faults
	r.attempts = append(r.attempts, first)
	err := attempt(first)
	r.calls = first.Calls()
	// The keys are left out, because those of new records depend on how many random IDs the operation has drawn.
	r.state = writes + "\n\n" + describe(r.calls, func(c Call) string { return c.Op })
	if len(first.Fired()) == 0 {
		first.Heal() // a process that keeps running must not get its fault during the scenario's checks
		return err
	}
	second := NewPlan(p.options)
	r.attempts = append(r.attempts, second)
	defer first.Release()
	return attempt(second)
}

// effects describes the writes that have changed the stores, or still may.
func (p *Plan) effects() string {
	writes := slices.DeleteFunc(p.Calls(), func(c Call) bool { return c.applied == 0 && !c.inFlight })
	return describe(writes, func(c Call) string { return fmt.Sprintf("%s %s %d", c.Op, c.Key, c.applied) })
}

// describe ignores the order of calls, because that of concurrent ones is arbitrary.
func describe(calls []Call, format func(Call) string) string {
	lines := make([]string, len(calls))
	for i, c := range calls {
		lines[i] = format(c)
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// interruptRecovery repeats a run that had the given rules, once for each fault of its recovery r.
func (e *explorer) interruptRecovery(t *testing.T, rules []Rule, r *recovery) {
	if len(r.attempts) == 0 || e.recovered[r.state] {
		return
	}
	e.recovered[r.state] = true
	faults := r.faults
	if len(faults) == 0 {
		faults = e.faults
	}
	e.recoveryCalls += len(r.calls)
	for _, in := range injections(r.calls, faults) {
		if redundantCrash(in.call, in.rule.Fault, faults) {
			continue
		}
		t.Run("recovery "+in.String(), func(t *testing.T) {
			// The fault may not fire: if the operation makes concurrent calls, it can leave less to recover this time.
			plan := NewPlan(Options{}, rules...)
			plan.recovery.rules = []Rule{in.rule}
			traceIfFailed(t, plan)
			e.scenario(t, plan)
		})
	}
}

// redundantCrash reports whether f leaves the stores as a crash after the preceding write does.
func redundantCrash(c Call, f Fault, faults []Fault) bool {
	return f == CrashBefore && slices.Contains(faults, CrashAfter) || f == CrashAfter && !c.Write
}
