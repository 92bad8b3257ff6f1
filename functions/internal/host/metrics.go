package host

import (
	"cmp"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// MetricsConfig selects the metrics that a function writes.
type MetricsConfig struct {
	// Bulk sums the metrics of successful requests, and leaves out the metrics of scheduled runs that found no work.
	Bulk bool
	// Problems enables the metric emf.Problems.
	Problems bool
	// OldestMessageAge is the max_latency of the subscriptions that declare none, or 0 for queue.DefaultMaxLatency.
	OldestMessageAge time.Duration
}

// readMetricsConfig reads SPILLWAY_METRICS (all or bulk; default bulk), SPILLWAY_PROBLEM_METRIC (true or false) and
// SPILLWAY_OLDEST_MESSAGE_AGE (a duration), which are all optional.
func readMetricsConfig(getenv func(string) string) (MetricsConfig, error) {
	mode := cmp.Or(getenv("SPILLWAY_METRICS"), preset.Defaults(preset.Standard).Metrics)
	problems := getenv("SPILLWAY_PROBLEM_METRIC")
	c := MetricsConfig{Bulk: mode == preset.MetricsBulk, Problems: problems == "true"}
	if !c.Bulk && mode != preset.MetricsAll {
		return c, queue.Invalid("SPILLWAY_METRICS", nil, "must be all or bulk")
	}
	if !c.Problems && problems != "" && problems != "false" {
		return c, queue.Invalid("SPILLWAY_PROBLEM_METRIC", nil, "must be true or false")
	}
	if text := getenv("SPILLWAY_OLDEST_MESSAGE_AGE"); text != "" {
		age, err := time.ParseDuration(text)
		if err != nil || age <= 0 {
			return c, queue.Invalid("SPILLWAY_OLDEST_MESSAGE_AGE", nil, "must be a positive duration, such as 15m")
		}
		c.OldestMessageAge = age
	}
	return c, nil
}

// metrics writes request and run metrics to the log.
type metrics struct {
	MetricsConfig
	function, table string
	clock           func() time.Time
	out             *lockedWriter
	mu              sync.Mutex // guards the fields below
	trigger         emf.Trigger
	// sum has the requests that were not written yet, the last of which ended at summedAt. flushedAt is when a sum was
	// last written.
	sum                 emf.Bulk
	summedAt, flushedAt time.Time
}

func (m *metrics) observe(o rest.Observation) {
	call := emf.Call{
		At: m.clock(), Table: m.table, Function: m.function, Route: o.Method + " " + o.Route, Code: string(o.Code),
		Status: o.Status, EntryFault: o.EntryFailed, Duration: o.Duration, Received: o.Received, Sent: o.Sent,
	}
	if m.Bulk && call.Succeeded() {
		m.addToSum(call)
		return
	}
	m.write(call.Line())
	if call.Faulted() {
		m.problem("a request failed with a server error: " + call.Route)
	}
}

// addToSum adds a request to the sum, and writes the sum if it is due. No timer can do that, because Lambda freezes the
// process between requests. The interval counts from the last line, so that a request after a pause is written at once.
func (m *metrics) addToSum(call emf.Call) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if call.At.Sub(m.summedAt) >= time.Minute {
		m.writeSum() // these requests belong to an earlier period of the metrics
	}
	m.sum.Add(call)
	m.summedAt = call.At
	if m.sum.Calls() >= emf.BulkCalls || call.At.Sub(m.flushedAt).Abs() >= emf.BulkInterval {
		m.writeSum()
	}
}

// flushSum writes the requests that were not written yet.
func (m *metrics) flushSum() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.writeSum()
}

// writeSum is flushSum for a caller that holds mu.
func (m *metrics) writeSum() {
	if m.sum.Calls() > 0 {
		_, _ = m.out.Write(m.sum.Line(m.summedAt, m.table, m.function))
		m.sum, m.flushedAt = emf.Bulk{}, m.summedAt
	}
}

// run writes r, adding the time, the table and, unless r names one, the function.
func (m *metrics) run(r emf.Run) {
	r.At, r.Table, r.Function = m.clock(), m.table, cmp.Or(r.Function, m.function)
	if m.Bulk {
		m.write(r.SparseLine())
	} else {
		m.write(r.Line())
	}
}

func (m *metrics) deadLettered(messages int) {
	m.run(emf.Run{Function: "consume", Part: true, What: emf.DeadLetters, Done: messages})
	m.problem("messages were moved to a dead-letter topic")
}

// problem reports something that an operator should look at, if the metric Problems is enabled.
func (m *metrics) problem(description string) {
	if m.Problems {
		m.write(emf.Problem(m.clock(), m.table, m.function, description))
	}
}

// failed reports a problem if err is not nil, and returns err. Lambda logs the error itself.
func (m *metrics) failed(what string, err error) error {
	if err != nil {
		m.problem(what + " failed; the function's log has the error")
	}
	return err
}

func (m *metrics) write(line []byte) {
	if len(line) == 0 {
		return
	}
	_, _ = m.out.Write(line)
}
