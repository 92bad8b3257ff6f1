// Package emf formats the functions' metrics in CloudWatch's embedded metric format: JSON log lines that CloudWatch
// turns into metrics without a request per call.
//
// The dimensions are the deployment (identified by its table) and the function. Routes and topics are not dimensions:
// each would create billable metrics, and topic names would be visible to everyone who can read metrics. A subscription
// is a dimension only if the deployment's settings ask for its message age. The alarms in infra use the names defined
// here.
package emf

import (
	"encoding/json"
	"time"
)

// Namespace is where CloudWatch keeps the metrics.
const Namespace = "Spillway"

// The dimensions.
const (
	Table    = "Table"
	Function = "Function"
	// Subscription is TOPIC/SUBSCRIPTION.
	Subscription = "Subscription"
)

// The metrics of scheduled runs, under Table and Function.
const (
	// Runs is 1 for every run, including failed ones. Its absence means that the schedule is not working.
	Runs = "Runs"
	// Faults is 1 for a run that failed, or a call that ended in 5xx.
	Faults = "Faults"
	// OldestMessageAge is how long, in seconds, the oldest unclaimed message has been visible; 0 if there is none. The
	// leader writes it.
	OldestMessageAge = "OldestMessageAge"
	// SubscriptionErrors is the number of subscriptions that have a problem of the severity error. The leader writes it
	// only if there are any.
	SubscriptionErrors = "SubscriptionErrors"
	// Promoted, Changed and Deleted count messages that the leader promoted, segments that it split or merged, and
	// objects that the compactor deleted.
	Promoted = "Promoted"
	Changed  = "Changed"
	Deleted  = "Deleted"
	// Scheduled counts the messages that schedules appended.
	Scheduled = "Scheduled"
	// HotSegments is the number of segments whose load is nearly all on one slot, which cannot be split. The leader writes
	// it.
	HotSegments = "HotSegments"
	// DeadLetters counts messages moved to a dead-letter topic. Its Function dimension is always consume, whichever
	// function moved them, so that one alarm covers them all.
	DeadLetters = "DeadLetters"
	// DroppedMessages counts messages that retention dropped, DroppedUnread those of them that a subscription had not
	// finished, once for each such subscription. The compactor writes them.
	DroppedMessages = "DroppedMessages"
	DroppedUnread   = "DroppedUnread"
)

// The metrics of API requests, under Table and Function, in addition to Faults.
const (
	calls    = "Calls"
	refused  = "Refused"
	duration = "Duration"
	received = "Received"
	sent     = "Sent"
)

// The units.
const (
	count        = "Count"
	seconds      = "Seconds"
	milliseconds = "Milliseconds"
	bytes        = "Bytes"
)

// definition declares a metric's name and unit. The value is a top-level field of the line.
type definition struct {
	Name string `json:"Name"`
	Unit string `json:"Unit"`
}

type directive struct {
	Namespace  string       `json:"Namespace"`
	Dimensions [][]string   `json:"Dimensions"`
	Metrics    []definition `json:"Metrics"`
}

type header struct {
	Timestamp         int64       `json:"Timestamp"`
	CloudWatchMetrics []directive `json:"CloudWatchMetrics"`
}

func headerOf(at time.Time, dimensions [][]string, metrics []definition) header {
	return header{at.UnixMilli(), []directive{{Namespace: Namespace, Dimensions: dimensions, Metrics: metrics}}}
}

// Call is one completed API request.
type Call struct {
	At              time.Time
	Table, Function string
	// Route is the method and the path pattern. Code is the error code, if any.
	Route, Code string
	Status      int
	// EntryFault reports that an entry in a 200 response failed with a server-side error.
	EntryFault     bool
	Duration       time.Duration
	Received, Sent int64
}

type callLine struct {
	Meta     header  `json:"_aws"`
	Table    string  `json:"Table"`
	Function string  `json:"Function"`
	Route    string  `json:"Route"`
	Status   int     `json:"Status"`
	Code     string  `json:"Code,omitempty"`
	Calls    int     `json:"Calls"`
	Faults   int     `json:"Faults"`
	Refused  int     `json:"Refused"`
	Duration float64 `json:"Duration"`
	Received int64   `json:"Received"`
	Sent     int64   `json:"Sent"`
}

const (
	firstClientError = 400
	firstServerError = 500
)

// Faulted reports whether the request, or one of its entries, failed with a server-side error.
func (c Call) Faulted() bool { return c.Status >= firstServerError || c.EntryFault }

// Succeeded reports whether the request had neither a client error nor a server-side one.
func (c Call) Succeeded() bool { return c.Status < firstClientError && !c.EntryFault }

// Line returns the call's log line, including the newline.
func (c Call) Line() []byte {
	line := callLine{
		Meta: headerOf(c.At, [][]string{{Table, Function}}, []definition{
			{calls, count},
			{Faults, count},
			{refused, count},
			{duration, milliseconds},
			{received, bytes},
			{sent, bytes},
		}),
		Table: c.Table, Function: c.Function, Route: c.Route, Status: c.Status, Code: c.Code, Calls: 1,
		Duration: float64(c.Duration.Microseconds()) / float64(time.Millisecond/time.Microsecond),
		Received: c.Received, Sent: c.Sent,
	}
	switch {
	case c.Faulted():
		line.Faults = 1
	case !c.Succeeded():
		line.Refused = 1
	}
	return encode(line)
}

// Run is one scheduled run.
type Run struct {
	At              time.Time
	Table, Function string
	Failed          bool
	// Part marks a partial run, or one started by a producer waking the leader. It does not count in Runs, which
	// monitors the schedule.
	Part bool
	// What names the metric, such as Promoted or Deleted, and Done is its value.
	What string
	Done int
	// Age is OldestMessageAge, if HasAge.
	Age    time.Duration
	HasAge bool
	// Hot is HotSegments, if HasHot.
	Hot    int
	HasHot bool
}

// Line returns the run's log line, including the newline.
func (r Run) Line() []byte {
	metrics := []definition{{Faults, count}, {r.What, count}}
	line := map[string]any{Table: r.Table, Function: r.Function, Faults: 0, r.What: r.Done}
	if !r.Part {
		metrics = append(metrics, definition{Runs, count})
		line[Runs] = 1
	}
	if r.Failed {
		line[Faults] = 1
	}
	if r.HasAge {
		metrics = append(metrics, definition{OldestMessageAge, seconds})
		line[OldestMessageAge] = r.Age.Seconds()
	}
	if r.HasHot {
		metrics = append(metrics, definition{HotSegments, count})
		line[HotSegments] = r.Hot
	}
	line["_aws"] = headerOf(r.At, [][]string{{Table, Function}}, metrics)
	return encode(line)
}

// SparseLine is Line without Runs and without the metrics that are 0, because CloudWatch bills a metric for each hour
// in which it is written. It returns nil if no metric is left.
func (r Run) SparseLine() []byte {
	var metrics []definition
	line := map[string]any{Table: r.Table, Function: r.Function}
	add := func(name, unit string, value float64) {
		if value > 0 {
			metrics, line[name] = append(metrics, definition{name, unit}), value
		}
	}
	if r.Failed {
		add(Faults, count, 1)
	}
	add(r.What, count, float64(r.Done))
	add(OldestMessageAge, seconds, r.Age.Seconds())
	add(HotSegments, count, float64(r.Hot))
	if metrics == nil {
		return nil
	}
	line["_aws"] = headerOf(r.At, [][]string{{Table, Function}}, metrics)
	return encode(line)
}

// Age returns the log line that reports how long the oldest unclaimed message of a subscription, given as
// TOPIC/SUBSCRIPTION, has been visible.
func Age(at time.Time, table, subscription string, age time.Duration) []byte {
	return encode(map[string]any{
		"_aws": headerOf(at, [][]string{{Table, Subscription}}, []definition{{OldestMessageAge, seconds}}),
		Table:  table, Subscription: subscription, OldestMessageAge: age.Seconds(),
	})
}

func encode(line any) []byte {
	data, err := json.Marshal(line)
	if err != nil {
		return nil // unreachable: a line holds only numbers and strings
	}
	return append(data, '\n')
}
