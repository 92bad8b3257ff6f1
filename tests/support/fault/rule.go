package fault

import (
	"slices"
	"strings"
)

// Rule says which calls get which fault.
type Rule struct {
	// Op is a call's name, or its start and "*": "put *". A transaction is found as "transact"
	// and by each of its ops. Empty stands for every call.
	Op string
	// Key is how the call's key starts; for a transaction the key of the op that Op names, or
	// of any of them; for a delete, any of its keys. Empty stands for every key.
	Key string
	// Nth is the first call to get the fault, from 1, counted among those that match Op and Key;
	// 0 stands for all of them.
	Nth int
	// Times is how many calls get the fault from Nth on; 0 stands for 1.
	Times int
	// Fault is what happens to them.
	Fault Fault

	// exact matches the whole name of a call and never a part of a transaction.
	exact bool
	// seen counts the calls that matched.
	seen int
}

// fires counts c if the rule is about it, and reports whether c gets the fault.
func (r *Rule) fires(c *Call) bool {
	if !r.matches(c) {
		return false
	}
	r.seen++
	return r.Nth == 0 || r.seen >= r.Nth && r.seen < r.Nth+max(r.Times, 1)
}

func (r *Rule) matches(c *Call) bool {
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
