package fault

import (
	"slices"
	"strings"
)

// Rule selects the calls that get a fault.
type Rule struct {
	// Op is a call's name, or a prefix followed by "*", such as "put *". A transaction matches "transact" and the name
	// of each of its ops. Empty matches every call.
	Op string
	// Key is a prefix of the call's key. In a transaction it applies to the op that Op matches, and in a delete to any
	// of the keys. Empty matches every key.
	Key string
	// Nth is the first matching call that gets the fault, starting at 1. 0 means every matching call.
	Nth int
	// Times is how many consecutive matching calls get the fault, starting at Nth; 0 means 1.
	Times int
	// Fault is the fault to inject.
	Fault Fault

	// exact matches only a call's whole name, never a part of a transaction.
	exact bool
	// site, unless empty, matches the calls of one call site instead of Op and Key.
	site string
	// seen counts the calls that matched.
	seen int
}

// fires counts c if it matches the rule, and reports whether c gets the fault.
func (r *Rule) fires(c *Call) bool {
	if !r.matches(c) {
		return false
	}
	r.seen++
	return r.Nth == 0 || r.seen >= r.Nth && r.seen < r.Nth+max(r.Times, 1)
}

func (r *Rule) matches(c *Call) bool {
	if r.site != "" {
		return c.site == r.site
	}
	if r.exact {
		return c.Op == r.Op
	}
	return r.matchesPart(part{c.Op, c.Key}) || slices.ContainsFunc(c.parts, r.matchesPart)
}

func (r *Rule) matchesPart(p part) bool {
	prefix, wild := strings.CutSuffix(r.Op, "*")
	named := r.Op == "" || p.op == r.Op || wild && strings.HasPrefix(p.op, prefix)
	return named && strings.HasPrefix(p.key, r.Key)
}
