package meter

import (
	"maps"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Meter aggregates the op counts of all stores that it wraps. It is safe for concurrent use, and counting takes no lock
// once an op name has been seen.
type Meter struct {
	// rows is copy-on-write, so readers need no lock. The set of names is small and soon stops growing.
	rows atomic.Pointer[map[string]*counters]
	// grow serializes updates of rows.
	grow  sync.Mutex
	sizes sizes
}

// counters are the counts of one row.
type counters struct {
	calls, ops, errors, refusals, bytes atomic.Int64
	readUnits, writeUnits, gets, puts   atomic.Int64
	// halfReads counts half read units, which eventually consistent queries consume.
	halfReads atomic.Int64
}

// New returns a Meter with all counts at zero.
func New() *Meter {
	m := &Meter{}
	m.rows.Store(&map[string]*counters{})
	return m
}

func (m *Meter) row(name string) *counters {
	if c := (*m.rows.Load())[name]; c != nil {
		return c
	}
	return m.newRow(name)
}

func (m *Meter) newRow(name string) *counters {
	m.grow.Lock()
	defer m.grow.Unlock()
	old := *m.rows.Load()
	// Another goroutine may have added the row since the lock-free lookup.
	if c := old[name]; c != nil {
		return c
	}
	next := maps.Clone(old)
	c := &counters{}
	// Copy the name for the map key, so that the caller can build it on the stack.
	next[string([]byte(name))] = c
	m.rows.Store(&next)
	return c
}

// countCall records a call that consists of one op, and returns its row.
func (m *Meter) countCall(name string, bytes int, err error) *counters {
	row := m.row(name)
	row.calls.Add(1)
	row.count(bytes, err)
	return row
}

// count records one op.
func (c *counters) count(bytes int, err error) {
	c.ops.Add(1)
	if bytes != 0 {
		c.bytes.Add(int64(bytes))
	}
	if err != nil {
		c.errors.Add(1)
	}
}

// charged reports whether AWS charges for a call that returned err. A rejected request is free. A request that was
// executed is charged, even if it failed or its response was lost.
func charged(err error) bool {
	if err == nil {
		return true
	}
	switch queue.KindOf(err) {
	case queue.KindThrottled, queue.KindUnavailable, queue.KindInvalid, queue.KindFull, queue.KindCanceled:
		return false
	default:
		return true
	}
}
