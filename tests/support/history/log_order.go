package history

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The appends and the seal of a log have one order at most, that of their offsets. So a read asks for no more than that one of
// them was before it returned and another one after it was called, and whether all of that can be is found without a search.
// A search would try every subset of the reads that are under way at once, from each wrong guess on: of twenty, a million.

// logOrder is a log from its beginning to its end.
type logOrder struct {
	// changes are the appends and the seal, and states the log before each of them and after the last.
	changes []*logStep
	states  []*logState
	// after and before hold, for each change, the operation that was called last of those it cannot be before, and the one
	// that returned first of those it cannot be after.
	after, before []*logStep
}

// decisive leaves out what is right if the rest is: of a right history all reads, of another those that have no part
// in one contradiction. Left are all changes of the log, or those up to the first that has no place in it.
func decisive(steps []step) []step {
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
	if c.follow() {
		reads = slices.DeleteFunc(reads, c.take)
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

// follow carries the changes out. It ends at one that has no place, and is false then: no read can mend that.
func (c *logOrder) follow() bool {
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

// take works in what a read says of the times of changes; it is false if the log never looks as the read says.
func (c *logOrder) take(r *logStep) bool {
	// What a read shows once it shows for ever, but for the end: that is there until the next append.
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

// contradiction gives the reads among two operations of which one was called after the other had returned, though the log's
// order wants it the other way round. If there are no two such, each change can be at the latest call of what is before it.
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
