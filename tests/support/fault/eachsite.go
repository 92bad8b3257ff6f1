package fault

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spillway-mq/spillway/tests/support/seed"
)

// Site is a place in the code that calls a store.
type Site struct {
	// Name has the name of the call, and the file and line of its innermost callers.
	Name string
	// Write means that the calls may change the store.
	Write bool
}

// EachSite is EachStep for a scenario that runs a whole system. It groups the calls of the clean run by call site, and runs
// tells it how many combinations of a call and a fault to try at each site. If the site has more, a seeded sample uses each
// fault before it repeats one.
//
// A fault targets the k-th call of a site. Concurrent calls and the random choices that follow from their order can keep a run
// from making that call. Such a run still has to pass, but EachSite fails if most runs of a scenario get no fault. It does not
// interrupt plan.Recover.
func EachSite(t *testing.T, runs func(Site) int, scenario func(t *testing.T, plan *Plan), faults ...Fault) {
	t.Helper()
	if len(faults) == 0 {
		faults = DefaultFaults()
	}
	names := &siteNames{byStack: make(map[stack]string)}
	run := func(t *testing.T, rules ...Rule) *Plan {
		plan := NewPlan(Options{}, rules...)
		plan.sites = names
		traceIfFailed(t, plan)
		scenario(t, plan)
		return plan
	}
	// The clean run is no subtest, so that a -run pattern that selects one fault does not skip it.
	clean := run(t).Calls()
	if len(clean) == 0 {
		t.Error("the scenario makes no call through its plan")
	}
	if t.Failed() {
		return
	}
	bySite := make(map[string][]Call)
	for _, c := range clean {
		bySite[c.site] = append(bySite[c.site], c)
	}
	random := seed.Rand(t)
	fired, missed := 0, 0
	for _, site := range slices.Sorted(maps.Keys(bySite)) {
		calls := bySite[site]
		rules := shuffledRules(calls, faults, random)
		for _, rule := range rules[:min(len(rules), runs(Site{site, calls[0].Write}))] {
			t.Run(fmt.Sprintf("%s call %d: %s", site, rule.Nth, rule.Fault), func(t *testing.T) {
				if len(run(t, rule).Fired()) > 0 {
					fired++
				} else {
					missed++
				}
			})
		}
	}
	t.Logf("%d calls at %d sites; %d runs got their fault, and %d did not make its call", len(clean), len(bySite), fired, missed)
	if missed > max(fired, toleratedMisses) {
		t.Error("the scenario is not repeatable: most runs did not make the call that was to fail")
	}
}

// toleratedMisses keeps a sample of a few runs from failing by chance.
const toleratedMisses = 5

// shuffledRules returns a rule for each combination of a site's calls and the faults, in an order in which the faults take turns.
func shuffledRules(calls []Call, faults []Fault, random *rand.Rand) []Rule {
	byFault := make([][]Rule, len(faults))
	for i, f := range random.Perm(len(faults)) {
		for _, n := range random.Perm(len(calls)) {
			if !redundant(calls[n], faults[f], faults) {
				byFault[i] = append(byFault[i], Rule{site: calls[n].site, Nth: n + 1, Fault: faults[f]})
			}
		}
	}
	var rules []Rule
	for turn := range calls {
		for _, ofFault := range byFault {
			if turn < len(ofFault) {
				rules = append(rules, ofFault[turn])
			}
		}
	}
	return rules
}

// siteDepth is how many functions name a site. The innermost one is often a helper with many callers.
const siteDepth = 2

// stack is deep enough for the wrappers of a store and the functions of a site.
type stack [24]uintptr

// siteNames caches the functions of sites for the runs of one scenario.
type siteNames struct {
	mu      sync.Mutex // guards byStack
	byStack map[stack]string
}

// needsSite reports whether the site of c can matter: in the clean run, or if the plan's rule still waits for a call of that name.
func (p *Plan) needsSite(c *Call) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	awaits := func(r Rule) bool { return r.seen < r.Nth && strings.HasPrefix(r.site, sitePrefix(c)) }
	return !p.healed && (len(p.rules) == 0 || slices.ContainsFunc(p.rules, awaits))
}

func sitePrefix(c *Call) string {
	op, _, _ := strings.Cut(c.Op, " (") // the ops of a transaction vary with its size
	return op + " in "
}

// ofCaller returns the site of c, which the current goroutine is making.
func (s *siteNames) ofCaller(c *Call) string {
	var pcs stack
	n := runtime.Callers(1, pcs[:])
	s.mu.Lock()
	defer s.mu.Unlock()
	callers, ok := s.byStack[pcs]
	if !ok {
		callers = describeCallers(slices.Clone(pcs[:n]))
		s.byStack[pcs] = callers
	}
	return sitePrefix(c) + callers
}

func describeCallers(pcs []uintptr) string {
	var callers []string
	for frames := runtime.CallersFrames(pcs); len(callers) < siteDepth; {
		frame, more := frames.Next()
		if !passesCallOn(frame.Function) {
			callers = append(callers, fmt.Sprintf("%s:%d", path.Base(frame.File), frame.Line))
		}
		if !more || strings.Contains(frame.Function, "fault.EachSite") { // its callers differ between the runs
			break
		}
	}
	return strings.Join(callers, " from ")
}

// passesCallOn reports whether a function is a wrapper of a store, or a helper that says nothing about the purpose of a call.
func passesCallOn(function string) bool {
	inPackage := func(prefix string) bool { return strings.Contains(function, prefix) }
	isMethod := func(name string) bool { return strings.HasSuffix(function, "."+name) }
	return slices.ContainsFunc([]string{"/support/fault.", "/internal/store/meta.", "/internal/store/meter.", "/internal/lib/"}, inPackage) ||
		slices.ContainsFunc([]string{"Get", "GetAll", "Query", "Apply", "Transact"}, isMethod)
}
