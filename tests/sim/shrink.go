package sim

import (
	"slices"
	"time"
)

// Shrink searches for a simpler run that violates the same rule, for about the duration limit. It removes whole kinds
// of faults and ops first and then single faults, and keeps each removal if the rule is still violated. run executes
// one run.
func Shrink(opts Options, found *Result, run func(Options) *Result, limit time.Duration) (Options, *Result) {
	end := time.Now().Add(limit)
	best, result := opts, found
	attempt := func(o Options) bool {
		res := run(o)
		if res.Finding == nil || res.Finding.Rule != found.Finding.Rule {
			return false
		}
		best, result = o, res
		return true
	}
	for _, name := range Kinds() {
		if time.Now().After(end) {
			return best, result
		}
		if slices.Contains(best.Without, name) {
			continue
		}
		o := best
		o.Without = append(slices.Clone(best.Without), name)
		attempt(o)
	}
	for n := result.Faults; n > 0 && time.Now().Before(end); n-- {
		o := best
		o.Skip = append(slices.Clone(best.Skip), n)
		attempt(o)
	}
	return best, result
}

// Kinds returns the names that Options.Without accepts.
func Kinds() []string {
	out := []string{"process", "freeze", "kill", "skew", "delayed topics", "scaling", Groups, "commit interval", "partition"}
	out = append(out, faultNames[1:]...)
	themes := slices.Concat(operatorActions(), compressionActions(), largeGroupActions(), signalActions(), new(failovers).ownActions(), new(copies).events())
	for _, a := range slices.Concat(actions, themes) {
		if a.name != "produce" {
			out = append(out, a.name)
		}
	}
	for _, a := range streamActions() {
		if a.name != "produce" && !slices.Contains(out, a.name) {
			out = append(out, a.name)
		}
	}
	return out
}
