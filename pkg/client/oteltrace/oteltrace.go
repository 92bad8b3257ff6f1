// Package oteltrace traces the Go SDK with OpenTelemetry:
//
//	c, err := client.New(endpoint, client.Options{Tracer: oteltrace.New(nil)})
//
// Each message that the client sends gets a producer span "send TOPIC", which ends when the message is durable or has
// failed. Each call of a Consumer's handler gets a consumer span "process TOPIC", which is a child of the producer span
// and is current in the handler's context. Each request that settles messages gets a client span "ack TOPIC" or
// "release TOPIC". Attributes follow OpenTelemetry's conventions for messaging, and so do the metrics
// messaging.client.sent.messages, messaging.client.consumed.messages, messaging.client.operation.duration and
// messaging.process.duration.
//
// The context always travels in the message headers "traceparent" and "tracestate". The global propagator adds its own
// headers, such as "baggage". This is a package of its own so that programs without tracing do not link OpenTelemetry.
package oteltrace

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"strconv"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/spillway-mq/spillway/pkg/client"
)

const (
	scope = "github.com/spillway-mq/spillway/pkg/client/oteltrace"

	keyMessageID    = attribute.Key("messaging.message.id")
	keySubscription = attribute.Key("messaging.destination.subscription.name")
	keyErrorType    = attribute.Key("error.type")
)

// New returns a value for client.Options.Tracer. If provider is nil, the global provider is used. Metrics go to the global
// meter provider.
func New(provider trace.TracerProvider) client.Tracer { return NewWithMetrics(provider, nil) }

// NewWithMetrics is New with a meter provider. For a nil argument, the global provider is used.
func NewWithMetrics(traces trace.TracerProvider, metrics metric.MeterProvider) client.Tracer {
	if traces == nil {
		traces = otel.GetTracerProvider()
	}
	if metrics == nil {
		metrics = otel.GetMeterProvider()
	}
	return &tracer{spans: traces.Tracer(scope), instruments: newInstruments(metrics.Meter(scope))}
}

type tracer struct {
	instruments
	spans    trace.Tracer
	endpoint func() url.URL // nil if another Tracer wraps this one
}

// WithEndpoint implements client.RequestTracer.
func (t *tracer) WithEndpoint(endpoint func() url.URL) client.RequestTracer {
	return &tracer{instruments: t.instruments, spans: t.spans, endpoint: endpoint}
}

// StartSend implements client.Tracer.
func (t *tracer) StartSend(ctx context.Context, topic string) (client.TraceContext, func(client.Result)) {
	headers, end := t.StartSendWithHeaders(ctx, topic)
	return client.TraceContext{Parent: headers["traceparent"], State: headers["tracestate"]}, end
}

// StartSendWithHeaders implements client.RequestTracer.
func (t *tracer) StartSendWithHeaders(ctx context.Context, topic string) (map[string]string, func(client.Result)) {
	began, common := time.Now(), t.attributes("send", "send", topic, "")
	ctx, span := t.spans.Start(ctx, "send "+topic, trace.WithSpanKind(trace.SpanKindProducer), trace.WithAttributes(common...))
	headers := propagation.MapCarrier{}
	propagator().Inject(ctx, headers)
	return headers, func(r client.Result) {
		switch {
		case r.Err != nil:
		case r.ID != client.MessageID{}:
			span.SetAttributes(keyMessageID.String(r.ID.String()))
		default:
			span.SetAttributes(keyMessageID.String(r.Delayed.String()))
		}
		endSpan(span, r.Err)
		labels := metricAttributes(common, r.Err)
		t.sent.Add(ctx, 1, labels)
		t.operationDuration.Record(ctx, time.Since(began).Seconds(), labels)
	}
}

// ResultHeaders implements client.ResultTracer.
func (t *tracer) ResultHeaders(ctx context.Context) map[string]string {
	headers := propagation.MapCarrier{}
	propagator().Inject(ctx, headers)
	return headers
}

// TraceHandler implements client.Tracer.
func (t *tracer) TraceHandler(topic, subscription string, next client.Handler) client.Handler {
	return func(ctx context.Context, m *client.Received) error {
		began, common := time.Now(), t.attributes("process", "process", topic, subscription)
		// A message without a valid context starts a trace of its own, instead of joining the one around Consumer.Run.
		ctx = trace.ContextWithSpanContext(ctx, trace.SpanContext{})
		ctx = propagator().Extract(ctx, propagation.MapCarrier(m.Headers()))
		ctx, span := t.spans.Start(ctx, "process "+topic, trace.WithSpanKind(trace.SpanKindConsumer), linkTo(ctx),
			trace.WithAttributes(common...), trace.WithAttributes(keyMessageID.String(m.ID.String())))
		err := next(ctx, m)
		failure := err
		if client.IsPostponed(err) || m.Cancelled() {
			failure = nil
		}
		// A shutdown cancels ctx without another cause, and does not count the attempt.
		if m.DeadLetters(err) && (!errors.Is(context.Cause(ctx), context.Canceled) || errors.As(err, new(*client.DeadLetterError))) {
			deadLetter := attribute.Bool("messaging.spillway.dead_letter", true)
			span.SetAttributes(deadLetter)
			common = append(common, deadLetter)
		}
		endSpan(span, failure)
		t.processDuration.Record(ctx, time.Since(began).Seconds(), metricAttributes(common, failure))
		return err
	}
}

// StartRequest implements client.RequestTracer.
func (t *tracer) StartRequest(ctx context.Context, operation, topic, subscription string) func(int, error) {
	began := time.Now()
	if operation == "claim" { // no span, because an idle consumer would record one for each poll
		return func(messages int, err error) {
			labels := metricAttributes(t.attributes(operation, "receive", topic, subscription), err)
			t.consumed.Add(ctx, int64(messages), labels)
			t.operationDuration.Record(ctx, time.Since(began).Seconds(), labels)
		}
	}
	// The span is a root, because one request settles the messages of many traces.
	common := t.attributes(operation, "settle", topic, subscription)
	ctx, span := t.spans.Start(ctx, operation+" "+topic, trace.WithSpanKind(trace.SpanKindClient), trace.WithNewRoot(), linkTo(ctx),
		trace.WithAttributes(common...))
	return func(messages int, err error) {
		span.SetAttributes(attribute.Int("messaging.batch.message_count", messages))
		endSpan(span, err)
		t.operationDuration.Record(ctx, time.Since(began).Seconds(), metricAttributes(common, err))
	}
}

// propagator includes the W3C trace context in any case, because triggers and the other SDKs rely on it.
func propagator() propagation.TextMapPropagator {
	return propagation.NewCompositeTextMapPropagator(otel.GetTextMapPropagator(), propagation.TraceContext{})
}

// linkTo links a new span to the span of ctx, if there is one.
func linkTo(ctx context.Context) trace.SpanStartOption {
	if link := trace.LinkFromContext(ctx); link.SpanContext.IsValid() {
		return trace.WithLinks(link)
	}
	return trace.WithLinks()
}

// attributes returns the attributes that the span and the metrics of an operation share.
func (t *tracer) attributes(name, operationType, topic, subscription string) []attribute.KeyValue {
	out := []attribute.KeyValue{
		attribute.String("messaging.system", "spillway"),
		attribute.String("messaging.destination.name", topic),
		attribute.String("messaging.operation.name", name),
		attribute.String("messaging.operation.type", operationType),
	}
	if subscription != "" {
		out = append(out, keySubscription.String(subscription))
	}
	if t.endpoint != nil {
		server := t.endpoint()
		out = append(out, attribute.String("server.address", server.Hostname()), attribute.Int("server.port", portOf(server)))
	}
	return out
}

func portOf(server url.URL) int {
	if port, err := strconv.Atoi(server.Port()); err == nil {
		return port
	}
	if server.Scheme == "https" {
		return 443
	}
	return 80
}

func metricAttributes(common []attribute.KeyValue, err error) metric.MeasurementOption {
	if err != nil {
		common = append(common, keyErrorType.String(errorType(err)))
	}
	return metric.WithAttributes(common...)
}

// endSpan leaves out the text of the error, which may quote the message's body.
func endSpan(span trace.Span, err error) {
	if err != nil {
		span.SetAttributes(keyErrorType.String(errorType(err)))
		span.SetStatus(codes.Error, "")
	}
	span.End()
}

// errorType returns the value of the attribute error.type, which must have few distinct values.
func errorType(err error) string {
	if errors.Is(err, client.ErrHandlerTimeout) {
		return "timeout"
	}
	if api, ok := errors.AsType[*client.APIError](err); ok && api.Code != "" {
		return string(api.Code)
	}
	return cmp.Or(client.ErrorType(err), "_OTHER")
}
