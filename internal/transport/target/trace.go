package target

import (
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/tracecontext"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

// SharedTrace returns the trace context of a call with these messages. It returns none unless they all have the same
// parent, because the work for the other messages would appear in a trace that did not cause it.
func SharedTrace(messages []trigger.Message) tracecontext.Context {
	var shared tracecontext.Context
	for i := range messages {
		attributes, _ := sqsmsg.Decode(messages[i].Headers, messages[i].Body) // large SQS attributes are not in the headers
		switch own := traceOf(attributes); {
		case own.Parent == "" || i > 0 && own.Parent != shared.Parent:
			return tracecontext.Context{}
		case i == 0:
			shared = own
		case own.State != shared.State:
			shared.State = ""
		}
	}
	return shared
}

// traceHeaders returns the headers of a message that continues a trace, or nil if there is none.
func traceHeaders(trace tracecontext.Context) map[string]string {
	if trace.Parent == "" {
		return nil
	}
	headers := map[string]string{tracecontext.HeaderParent: trace.Parent}
	if trace.State != "" {
		headers[tracecontext.HeaderState] = trace.State
	}
	return headers
}

func traceOf(attributes []sqsmsg.Attribute) tracecontext.Context {
	var parent, state string
	for _, a := range attributes {
		switch a.Name {
		case tracecontext.HeaderParent:
			parent = string(a.Value)
		case tracecontext.HeaderState:
			state = string(a.Value)
		}
	}
	return tracecontext.Parse(parent, state)
}
