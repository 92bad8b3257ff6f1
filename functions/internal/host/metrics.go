package host

import (
	"io"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// metrics writes request and run metrics to the log.
type metrics struct {
	function, table string
	clock           func() time.Time
	mu              sync.Mutex // guards the fields below, and keeps lines from interleaving
	out             io.Writer
	trigger         emf.Trigger
}

func (m *metrics) observe(o rest.Observation) {
	m.write(emf.Call{
		At: m.clock(), Table: m.table, Function: m.function, Route: o.Method + " " + o.Route, Code: string(o.Code),
		Status: o.Status, EntryFault: o.EntryFailed, Duration: o.Duration, Received: o.Received, Sent: o.Sent,
	}.Line())
}

// run writes r, adding the time, table and function.
func (m *metrics) run(r emf.Run) {
	r.At, r.Table, r.Function = m.clock(), m.table, m.function
	m.write(r.Line())
}

func (m *metrics) deadLettered(messages int) {
	m.write(emf.Run{At: m.clock(), Table: m.table, Function: "consume", Part: true, What: emf.DeadLetters, Done: messages}.Line())
}

func (m *metrics) write(line []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, _ = m.out.Write(line)
}
