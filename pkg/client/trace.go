package client

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/url"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The message headers that carry a W3C trace context.
const (
	headerTraceParent = "traceparent"
	headerTraceState  = "tracestate"
)

// TraceContext holds the values of a message's "traceparent" and "tracestate" headers. Parent is empty if the message is
// not part of a trace.
type TraceContext struct{ Parent, State string }

// Tracer records spans for the messages that a Client sends and that its Consumers process. Package oteltrace has a
// Tracer for OpenTelemetry. A Tracer must be safe for concurrent use.
type Tracer interface {
	// StartSend starts the span of one message, and returns the trace context for its headers. end is called once, with
	// the message's result, and must not block.
	StartSend(ctx context.Context, topic string) (trace TraceContext, end func(Result))
	// TraceHandler returns a handler that calls next within a span.
	TraceHandler(topic, subscription string, next Handler) Handler
}

// RequestTracer is a Tracer that also observes claims, acks and releases, and propagates more than the trace context. A
// Client uses these methods if its Tracer has them.
type RequestTracer interface {
	Tracer
	// WithEndpoint returns the tracer for one Client. endpoint returns the address of the server that is currently in use.
	WithEndpoint(endpoint func() url.URL) RequestTracer
	// StartSendWithHeaders replaces StartSend. It returns a new map with all headers to propagate, such as "traceparent"
	// and "baggage".
	StartSendWithHeaders(ctx context.Context, topic string) (headers map[string]string, end func(Result))
	// StartRequest starts the operation "claim", "ack" or "release". end is called once, with the number of messages and
	// the first error, and must not block.
	StartRequest(ctx context.Context, operation, topic, subscription string) (end func(messages int, err error))
}

// ResultTracer is a Tracer whose spans continue in the results of jobs. With any other, a result gets the trace context of its job.
type ResultTracer interface {
	Tracer
	// ResultHeaders returns a new map with the headers to propagate. ctx is that of the handler.
	ResultHeaders(ctx context.Context) map[string]string
}

// traceResults must run within the span of the handler.
func traceResults(t ResultTracer, next Handler) Handler {
	return func(ctx context.Context, m *Received) error {
		err := next(ctx, m)
		if err == nil && m.Result() != nil {
			m.addResultHeaders(t.ResultHeaders(ctx))
		}
		return err
	}
}

// The room that a result's trace context leaves for the headers that the server adds.
const (
	serverResultHeaders     = 8
	serverResultHeaderBytes = 1 << 10
)

// addResultHeaders adds trace headers to the message's result, unless that has a traceparent or too little room.
func (m *Received) addResultHeaders(trace map[string]string) {
	result := *m.Result()
	if _, set := result.Headers[headerTraceParent]; set || len(trace) == 0 {
		return
	}
	maps.Copy(trace, result.Headers)
	if queue.ValidateEntries("headers", trace, queue.MaxHeaders-serverResultHeaders, queue.MaxHeadersBytes-serverResultHeaderBytes) == nil {
		result.Headers = trace
		m.setResult(&result)
	}
}

// startRequest calls RequestTracer.StartRequest if the client has such a tracer. end is never nil.
func (c *Client) startRequest(ctx context.Context, operation, topic, subscription string) (end func(messages int, err error)) {
	if t, ok := c.tracer.(RequestTracer); ok {
		return t.StartRequest(ctx, operation, topic, subscription)
	}
	return func(int, error) {}
}

// settleTraced is settle with a span.
func (c *Client) settleTraced(ctx context.Context, topic, subscription string, s settlement) ([]error, error) {
	end := c.startRequest(ctx, s.verb, topic, subscription)
	results, err := c.settle(ctx, topic, subscription, s)
	end(countMessages(s.receipts), cmp.Or(err, cmp.Or(results...)))
	return results, err
}

// claimTraced is claim with a measurement, and with a span for its acks.
func (c *Client) claimTraced(ctx context.Context, topic, subscription string, o ClaimOptions, retry RetryPolicy) ([]*Received, error) {
	endClaim := c.startRequest(ctx, "claim", topic, subscription)
	var failure error
	if o.Ack != nil && len(o.Ack.Receipts) > 0 {
		endAck := c.startRequest(ctx, "ack", topic, subscription)
		defer func() { endAck(countMessages(o.Ack.Receipts), cmp.Or(failure, cmp.Or(o.Ack.Results...))) }()
	}
	messages, err := c.claim(ctx, topic, subscription, o, retry)
	if !errors.Is(err, ErrEndOfTopic) {
		failure = err
	}
	for _, m := range messages {
		m.Topic, m.Subscription = topic, subscription
	}
	endClaim(len(messages), failure)
	return messages, err
}

func countMessages(receipts []Receipt) (n int) {
	for i := range receipts {
		n += int(receipts[i].Hi - receipts[i].Lo)
	}
	return n
}

// TraceContext returns the trace context in the message's headers.
func (m *Received) TraceContext() (trace TraceContext) {
	trace.Parent, _ = m.Header(headerTraceParent)
	if trace.Parent != "" {
		trace.State, _ = m.Header(headerTraceState)
	}
	return trace
}

// handledTraceKey is the context key for the TraceContext of the message that a handler is processing.
type handledTraceKey struct{}

// withHandledTrace returns a context whose sends inherit m's trace context, so that a trace continues through a service
// that has no Tracer.
func withHandledTrace(ctx context.Context, m *Received) context.Context {
	if trace := m.TraceContext(); trace.Parent != "" {
		return context.WithValue(ctx, handledTraceKey{}, trace)
	}
	return ctx
}

// tracing reports whether messages that are sent with ctx need startSend.
func (c *Client) tracing(ctx context.Context) bool {
	return c.tracer != nil || ctx.Value(handledTraceKey{}) != nil
}

// startSend starts the span of a message and adds the trace context to m. end is never nil.
//
// repeatable means that the caller may send the message again under the same Guard or producer ID. Its headers are then
// left alone, because the server recognizes a repeated request by its bytes.
func (c *Client) startSend(ctx context.Context, topic string, m *Message, repeatable bool) (end func(Result)) {
	var trace TraceContext
	end = func(Result) {}
	var others map[string]string
	switch t := c.tracer.(type) {
	case RequestTracer:
		others, end = t.StartSendWithHeaders(ctx, topic)
		trace = TraceContext{Parent: others[headerTraceParent], State: others[headerTraceState]}
		delete(others, headerTraceParent)
		delete(others, headerTraceState)
	case Tracer:
		trace, end = t.StartSend(ctx, topic)
	}
	if trace.Parent == "" {
		trace, _ = ctx.Value(handledTraceKey{}).(TraceContext)
	}
	if !repeatable {
		m.Headers = mergeHeaders(others, trace.addTo(m.Headers))
	}
	return end
}

// addTo returns a copy of headers with the trace context. It returns headers itself if the caller has set a traceparent,
// or if there is no room, because tracing must not make a send fail.
func (t TraceContext) addTo(headers map[string]string) map[string]string {
	if _, set := headers[headerTraceParent]; set || t.Parent == "" {
		return headers
	}
	out := make(map[string]string, len(headers)+2)
	out[headerTraceParent] = t.Parent
	if t.State != "" {
		out[headerTraceState] = t.State
	}
	return mergeHeaders(out, headers)
}

// mergeHeaders copies headers into added and returns the result, or returns headers if the result is not valid.
func mergeHeaders(added, headers map[string]string) map[string]string {
	if len(added) == 0 {
		return headers
	}
	maps.Copy(added, headers)
	if queue.ValidateHeaders("headers", added) != nil {
		return headers
	}
	return added
}

// produceTraced is Produce with a span and a trace context for each message.
func (c *Client) produceTraced(ctx context.Context, topic string, messages []Message, guard Guard) ([]Result, error) {
	traced, ends := make([]Message, len(messages)), make([]func(Result), len(messages))
	for i := range messages {
		traced[i] = messages[i]
		ends[i] = c.startSend(ctx, topic, &traced[i], guard.idempotent())
	}
	results, err := c.produce(ctx, topic, traced, guard)
	for i, end := range ends {
		if err != nil {
			end(Result{Err: err})
		} else {
			end(results[i])
		}
	}
	return results, err
}

// referenceTraced is Reference with a span and a trace context for each body. The messages of a batch are already
// encoded, and are not traced.
func (c *Client) referenceTraced(ctx context.Context, topic string, references []Reference, guard Guard) ([]ReferenceResult, error) {
	traced, ends := make([]Reference, len(references)), make(map[int]func(Result))
	for i := range references {
		traced[i] = references[i]
		if !traced[i].Batch {
			ends[i] = c.startSend(ctx, topic, &traced[i].Message, guard.idempotent())
		}
	}
	results, err := c.reference(ctx, topic, traced, guard)
	for i, end := range ends {
		if err != nil {
			end(Result{Err: err})
		} else {
			end(results[i].Results[0])
		}
	}
	return results, err
}

// sendTraced is Producer.enqueue with a span and a trace context.
func (p *Producer) sendTraced(ctx context.Context, m *Message, f *Future) error {
	end := p.client.startSend(ctx, p.topic, m, p.options.ID != "")
	done := f.done
	f.done = func(r Result) {
		end(r)
		if done != nil {
			done(r)
		}
	}
	err := p.enqueue(ctx, m, f)
	if err != nil {
		end(Result{Err: err})
	}
	return err
}
