package fault

import (
	"fmt"
	"slices"
	"testing"
)

// DefaultFaults returns the faults that EachStep injects by default: a failure and a crash, each before and after the
// call takes effect.
func DefaultFaults() []Fault { return []Fault{FailBefore, FailAfter, CrashBefore, CrashAfter} }

// AllFaults returns DefaultFaults, throttling, and the faults that use up a request's time. A scenario needs simulated time and
// WithTimeout for the latter.
func AllFaults() []Fault {
	return append(DefaultFaults(), Throttle, TimeUpBefore, TimeUpAfter, TimeShort)
}

// EachStep runs scenario once without faults, as subtest "clean", and records the calls that it makes through plan. It
// then runs the scenario once for each combination of a call and one of faults (by default DefaultFaults), in subtests
// such as "step 3 append s/abc head: fail after". Each run gets a new plan and must create its own stores. A failed run
// logs its calls.
//
// The scenario can tell what to expect from its errors, or from plan.Fired and plan.Crashed. It should then check its
// invariants on the bare stores or after plan.Heal, where calls do not count as steps. If faults includes Late, the
// scenario must call plan.Release itself. It must not retry forever, because a crashed process never succeeds.
//
// A fault targets the k-th call with a given name, not the k-th call overall, so a scenario may make differently named
// calls concurrently. A read is skipped for Repeat, and for a fault that is equivalent to another one in the list,
// because a caller cannot tell whether a failed read was executed. A call without WithTimeout has no time to use up.
//
// If the scenario calls plan.Recover, each run is repeated for each fault of its recovery, in subtests such as "recovery
// step 2 put page s/abc: crash after". Of the runs that have applied the same writes and then recover with the same calls,
// only the first is repeated. The writes are compared by name and key, not by content.
func EachStep(t *testing.T, scenario func(t *testing.T, plan *Plan), faults ...Fault) {
	t.Helper()
	if len(faults) == 0 {
		faults = DefaultFaults()
	}
	e := &explorer{scenario: scenario, faults: faults, recovered: make(map[string]bool)}
	clean := NewPlan(Options{})
	if !t.Run("clean", func(t *testing.T) { e.run(t, clean) }) {
		return
	}
	all := injections(clean.Calls(), faults)
	if len(all) == 0 {
		t.Fatal("the scenario makes no call through its plan that could get a fault")
	}
	for _, in := range all {
		t.Run(in.String(), func(t *testing.T) { e.run(t, NewPlan(Options{}, in.rule)) })
	}
	if len(e.recovered) > 0 && e.recoveryCalls == 0 {
		t.Error("the recovery makes no call through its plan")
	}
}

// explorer holds the state of one call of EachStep.
type explorer struct {
	scenario func(*testing.T, *Plan)
	faults   []Fault
	// recovered has the states whose recovery has been interrupted, and recoveryCalls counts the calls of those recoveries.
	recovered     map[string]bool
	recoveryCalls int
}

// run runs the scenario under plan. If it passes, its recovery is interrupted in subtests.
func (e *explorer) run(t *testing.T, plan *Plan) {
	rules := slices.Clone(plan.rules) // a plan counts calls in its rules
	traceIfFailed(t, plan)
	e.scenario(t, plan)
	if len(plan.Fired()) < len(rules) {
		t.Error("the scenario is not repeatable: it made this call in the clean run, but not in this one")
	}
	if !t.Failed() {
		e.interruptRecovery(t, rules, &plan.recovery)
	}
}

// injection is one fault at one call.
type injection struct {
	call Call
	rule Rule
}

// String returns the name of the injection's subtest.
func (in injection) String() string {
	return fmt.Sprintf("step %d %s %s: %s", in.call.Step, in.call.Op, in.call.Key, in.rule.Fault)
}

// injections returns the combinations of calls and faults that are not redundant.
func injections(calls []Call, faults []Fault) []injection {
	var all []injection
	seen := make(map[string]int)
	for _, c := range calls {
		seen[c.Op]++
		for _, f := range faults {
			if !redundant(c, f, faults) {
				all = append(all, injection{c, Rule{Op: c.Op, Nth: seen[c.Op], Fault: f, exact: true}})
			}
		}
	}
	return all
}

func traceIfFailed(t *testing.T, plan *Plan) {
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(plan.Trace())
			for i, attempt := range plan.recovery.attempts {
				t.Logf("recovery %d:\n%s", i+1, attempt.Trace())
			}
		}
	})
}

// redundant reports whether the fault f has no effect on c, or the same effect as another of faults.
func redundant(c Call, f Fault, faults []Fault) bool {
	switch f {
	case None:
		return true
	case FailAfter, Late:
		return !c.Write && slices.Contains(faults, FailBefore)
	case CrashAfter:
		return !c.Write && slices.Contains(faults, CrashBefore)
	case TimeUpBefore, TimeShort:
		return c.deadline.IsZero()
	case TimeUpAfter:
		return c.deadline.IsZero() || !c.Write && slices.Contains(faults, TimeUpBefore)
	default:
		return f == Repeat && !c.Write
	}
}
