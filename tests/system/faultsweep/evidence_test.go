package faultsweep

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
)

// write is a successful call of Apply or Transact.
type write struct {
	caller caller
	ops    []meta.Op
}

// writeLog has the successful writes to the metadata store.
type writeLog struct {
	mu     sync.Mutex // guards the fields below
	all    []write
	closed bool
}

// close makes the log ignore later writes.
func (l *writeLog) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
}

func (l *writeLog) listener() meta.Listener {
	return meta.Listener{AfterWrite: func(ctx context.Context, w meta.Write) {
		if w.Err != nil {
			return
		}
		entry := write{caller: callerOf(ctx)}
		for op := range w.Ops() {
			entry.ops = append(entry.ops, op)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		if !l.closed {
			l.all = append(l.all, entry)
		}
	}}
}

// evidence is something that the writes of a clean run show. If a limit is raised or a mechanism changes, it keeps a scenario
// from passing without testing anything.
type evidence struct {
	what  string
	holds func(r *run) bool
}

func (r *run) checkEvidence(all []evidence) {
	for _, e := range all {
		if !e.holds(r) {
			r.t.Errorf("the clean run does not show %s", e.what)
		}
	}
}

// on restricts evidence to some profiles.
func (e evidence) on(applies func(system.Profile) bool) evidence {
	return evidence{e.what, func(r *run) bool { return !applies(r.profile) || e.holds(r) }}
}

func onDynamoDB(p system.Profile) bool  { return p.TuneForDynamoDB }
func offDynamoDB(p system.Profile) bool { return !p.TuneForDynamoDB }

// measure returns how much of something an op writes.
type measure func(meta.Op) int

func (w write) sum(amount measure) (n int) {
	for _, op := range w.ops {
		n += amount(op)
	}
	return n
}

// writes is the evidence that some op writes something.
func writes(what string, amount measure) evidence {
	return evidence{what, func(r *run) bool { return r.writes.sum(amount) > 0 }}
}

func (l *writeLog) sum(amount measure) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.all {
		n += w.sum(amount)
	}
	return n
}

// splits is the evidence that one request or run of a job writes more than limit of something, in several writes.
func splits(what string, limit int, amount measure) evidence {
	return evidence{fmt.Sprintf("one call that splits more than %d %s into several writes", limit, what), func(r *run) bool {
		totals := make(map[caller]int)
		for _, w := range r.writes.all {
			n := w.sum(amount)
			if earlier := totals[w.caller]; n > 0 && earlier > 0 && earlier+n > limit {
				return true
			}
			totals[w.caller] += n
		}
		return false
	}}
}

// fills is the evidence that one write reaches a limit, and that others write the rest.
func fills(what string, limit int, amount measure) evidence {
	return evidence{fmt.Sprintf("a write of %d %s, and further ones", limit, what), func(r *run) bool {
		return r.writes.sum(amount) > limit && slices.ContainsFunc(r.writes.all, func(w write) bool { return w.sum(amount) == limit })
	}}
}

// count makes a measure of a condition on ops of one type.
func count[O meta.Op](matches func(O) bool) measure {
	return func(op meta.Op) int {
		if o, ok := op.(O); ok && matches(o) {
			return 1
		}
		return 0
	}
}

// named counts the ops with a name, such as "put page".
func named(name string) measure {
	return count(func(op meta.Op) bool { return op.Name() == name })
}

// puts counts the records of one type that are put and match a condition.
func puts[R meta.Record](matches func(R) bool) measure {
	return count(func(put meta.Put) bool {
		rec, ok := put.Record.(R)
		return ok && matches(rec)
	})
}

func always[T any](T) bool { return true }

func appendedRefs(op meta.Op) int {
	a, _ := op.(record.Append)
	return len(a.Refs)
}

func appendedHeaderBytes(op meta.Op) (n int) {
	a, _ := op.(record.Append)
	for i := range a.Refs {
		n += len(a.Refs[i].Headers)
	}
	return n
}

// appendsFrom counts the appends of bodies in payload records, or else in objects.
func appendsFrom(payload bool) measure {
	return count(func(a record.Append) bool { return len(a.Refs) > 0 && a.Refs[0].Inline == payload })
}

// appendsToSegments is the evidence that one request appends to n segments.
func appendsToSegments(n int) evidence {
	return evidence{fmt.Sprintf("a request that appends to %d segments", n), func(r *run) bool {
		heads := make(map[caller][]meta.Key)
		for _, w := range r.writes.all {
			for _, op := range w.ops {
				if appendedRefs(op) > 0 && !slices.Contains(heads[w.caller], op.Target()) {
					heads[w.caller] = append(heads[w.caller], op.Target())
				}
			}
			if len(heads[w.caller]) >= n {
				return true
			}
		}
		return false
	}}
}

// The layouts of a cursor, by the record that has a message.
const (
	inFirstRecord = "the first record"
	inLeaf        = "a leaf"
	inChain       = "a chain"
	inShard       = "a distributed leaf"
)

func layoutOf(leaf string) string {
	switch cur := (&record.Cursor{Leaf: leaf}); {
	case leaf == "":
		return inFirstRecord
	case cur.Shard() != "":
		return inShard
	case cur.Chain() != "":
		return inChain
	}
	return inLeaf
}

// updates is the evidence that messages are claimed or settled in a layout.
func updates(layout string) evidence {
	settles := count(func(u record.AckUpdate) bool { return layoutOf(u.Leaf) == layout })
	claims := count(func(u record.ClaimUpdate) bool { return layoutOf(u.Leaf) == layout })
	return writes("an update of "+layout, func(op meta.Op) int { return settles(op) + claims(op) })
}

// newRecords counts the new cursor records of a layout.
func newRecords(layout string) measure {
	return puts(func(cur *record.Cursor) bool { return layoutOf(cur.Leaf) == layout })
}
