package history

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The appends and the seal of a log have only one possible order, that of their offsets. A read therefore only requires
// that one of these changes happened before it returned, and another after it was called. Such constraints can be
// checked without a search. After each wrong guess, a search would try every subset of the concurrent reads: a million
// subsets for twenty reads.

// logOrder holds the changes of a log in offset order.
type logOrder struct {
	// changes holds the appends and the seal. states holds the log before each change, and after the last.
	changes []*logStep
	states  []*logState
	// For each change, after holds the latest-called operation that it cannot precede, and before holds the
	// earliest-returned operation that it cannot follow.
	after, before []*logStep
}

// reduceLog removes the steps that cannot affect the verdict. It removes all reads from a legal history, and keeps only
// those of an illegal history that take part in a contradiction. It keeps all changes, or those up to the first that
// does not fit.
func reduceLog(steps []step) []step {
	var c logOrder
	var reads []*logStep
	for _, s := range steps {
		switch t, _ := s.(*logStep); t.kind {
		case logAppend, logSeal:
			c.changes = append(c.changes, t)
		case logRead:
			reads = append(reads, t)
		}
	}
	slices.SortStableFunc(c.changes, func(a, b *logStep) int { return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.kind, b.kind)) })
	if c.replay() {
		reads = slices.DeleteFunc(reads, c.addRead)
		reads = append(reads, c.contradiction()...)
	} else {
		reads = nil
	}
	var left []step
	for _, t := range slices.Concat(c.changes, reads) {
		left = append(left, t)
	}
	return left
}

// replay applies the changes in order. It stops and returns false at a change that does not fit, which no read can make
// legal.
func (c *logOrder) replay() bool {
	c.states = []*logState{{}}
	for i, t := range c.changes {
		next, ok := nextLog(c.states[i], t)
		if !ok {
			c.changes = c.changes[:i+1]
			return false
		}
		c.states = append(c.states, next)
	}
	c.after, c.before = slices.Clone(c.changes), slices.Clone(c.changes)
	return true
}

// addRead adds the constraints that a read puts on the times of the changes. It returns false if no state of the log
// matches the read.
func (c *logOrder) addRead(r *logStep) bool {
	// Once a read matches the log, it matches all later states too, unless it reports the end, which holds only until
	// the next append.
	first, last := len(c.changes), len(c.changes)
	if !r.read.Sealed {
		first, _ = slices.BinarySearchFunc(c.states, r.read.Next, func(s *logState, next queue.Offset) int { return cmp.Compare(s.next, next) })
	}
	if first == len(c.states) {
		return false
	}
	if _, ok := nextLog(c.states[first], r); !ok {
		return false
	}
	if r.read.AtEnd && !r.read.Sealed && first < last && c.changes[first].kind == logAppend {
		last = first
	}
	if first > 0 && r.Return < c.before[first-1].Return {
		c.before[first-1] = r
	}
	if last < len(c.changes) && r.Call > c.after[last].Call {
		c.after[last] = r
	}
	return true
}

// contradiction finds two operations whose real-time order contradicts the order of the log, and returns those of them
// that are reads. If there is no such pair, the history is legal: each change can take effect at the latest call time
// of the operations that precede it.
func (c *logOrder) contradiction() []*logStep {
	var late *logStep
	for i, t := range c.after {
		if late == nil || t.Call > late.Call {
			late = t
		}
		if early := c.before[i]; late.Call > early.Return {
			return slices.DeleteFunc([]*logStep{late, early}, func(t *logStep) bool { return t.kind != logRead })
		}
	}
	return nil
}
