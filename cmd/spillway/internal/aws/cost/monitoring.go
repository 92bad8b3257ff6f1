package cost

import (
	"bytes"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/emf"
)

const (
	// logPrice is the price of one GB of logs retained for 30 days, as in the stack.
	logPrice = logGB + logKeptGB
	// trafficMetrics is the number of metrics that scheduled runs write with bulk metrics only while there is traffic:
	// emf.OldestMessageAge, emf.Deleted and emf.DroppedMessages.
	trafficMetrics = 3
)

// callLog returns the cost of one call's log lines, if a function receives calls at the given rate: its share of a metrics
// line, and API Gateway's access log line.
func (s Stack) callLog(callsPerSecond float64) float64 {
	calls := 1
	if s.BulkMetrics {
		calls = int(min(max(callsPerSecond*emf.BulkInterval.Seconds(), 1), emf.BulkCalls))
	}
	return (float64(len(s.metricsLine(calls)))/float64(calls) + s.assumptions().AccessLogBytes) / gb * logPrice
}

// metricsLine returns the line that a function logs for successful calls. Only a bulk line covers more than one.
func (s Stack) metricsLine(calls int) []byte {
	call := emf.Call{
		At: time.Unix(1_800_000_000, 0), Table: "Spillway-Table0000000-000000000000", Function: "produce",
		Route: "POST /v1/topics/{topic}/messages", Status: 200, Duration: 20 * time.Millisecond, Received: 1000, Sent: 1000,
	}
	if !s.BulkMetrics {
		return call.Line()
	}
	call.Duration += 500 * time.Microsecond // a bulk line lists each duration, and real ones have a fraction
	var bulk emf.Bulk
	for range calls {
		bulk.Add(call)
	}
	return bulk.Line(call.At, call.Table, call.Function)
}

// dispatcherLine returns the metrics line that each run of a dispatcher logs.
func dispatcherLine() []byte {
	run := emf.Trigger{Calls: 1, Handled: 1, Subscription: topicName + "/" + forwardName}
	return run.Line(time.Unix(1_800_000_000, 0), "Spillway-Table0000000-000000000000", "consume")
}

// inUse returns the monthly cost that any traffic adds to an idle deployment: the metrics of each function that serves
// requests, the metrics that an idle deployment skips and, for the SQS API, the secret that holds its keys.
func inUse(w Workload) float64 {
	functions := 1 // one function serves the SQS API, and one the function URL of the native API
	if w.API != SQS && !w.Stack.FunctionURLs && w.readers() > 0 {
		functions = 2
	}
	metrics := functions * bytes.Count(w.Stack.metricsLine(1), []byte(`"Unit"`))
	if w.Stack.BulkMetrics {
		metrics += trafficMetrics
	}
	if w.Forwards > 0 {
		metrics += bytes.Count(dispatcherLine(), []byte(`"Unit"`))
	}
	monthly := float64(metrics) * metric
	if w.API == SQS {
		monthly += secretMonth
	}
	return monthly
}
