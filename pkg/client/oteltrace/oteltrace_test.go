package oteltrace_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"go.opentelemetry.io/otel/codes"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/client/oteltrace"
	"github.com/spillway-mq/spillway/pkg/spillwaytest"
)

// fixture is a server with the subscription orders/billing, and a client whose spans are recorded.
type fixture struct {
	*testing.T
	client, untraced *client.Client
	spans            *tracetest.SpanRecorder
	provider         trace.TracerProvider
	metrics          *sdkmetric.ManualReader
	port             string
}

func start(t *testing.T) fixture {
	t.Helper()
	t.Parallel()
	server, spans := spillwaytest.Start(t, "orders/billing"), tracetest.NewSpanRecorder()
	f := fixture{T: t, untraced: server.Client, spans: spans, provider: sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(spans))}
	f.metrics, f.port = sdkmetric.NewManualReader(), strings.TrimPrefix(server.URL, "http://127.0.0.1:")
	meters := sdkmetric.NewMeterProvider(sdkmetric.WithReader(f.metrics))
	var err error
	f.client, err = client.New(server.URL, client.Options{Tracer: oteltrace.NewWithMetrics(f.provider, meters)})
	f.check(err)
	t.Cleanup(f.client.Close)
	return f
}

func (f fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f fixture) consume(ctx context.Context, o client.ConsumerOptions, handler client.Handler) {
	f.Helper()
	consumer, err := client.NewConsumer(f.client, "orders", "billing", o)
	f.check(err)
	f.check(consumer.Run(ctx, handler))
}

// ended returns the producer and consumer spans that have ended, which must be n.
func (f fixture) ended(n int) []sdktrace.ReadOnlySpan {
	f.Helper()
	spans := slices.DeleteFunc(f.spans.Ended(), func(s sdktrace.ReadOnlySpan) bool { return s.SpanKind() == trace.SpanKindClient })
	if len(spans) != n {
		f.Fatalf("%d spans have ended, want %d", len(spans), n)
	}
	return spans
}

func attributes(span sdktrace.ReadOnlySpan) map[string]string {
	out := map[string]string{}
	for _, a := range span.Attributes() {
		out[string(a.Key)] = fmt.Sprint(a.Value.AsInterface())
	}
	return out
}

// senders returns a function for each way to send one message.
func senders() map[string]func(context.Context, fixture) {
	withProducer := func(send func(context.Context, *client.Producer) error) func(context.Context, fixture) {
		return func(ctx context.Context, f fixture) {
			p, err := client.NewProducer(f.client, "orders", client.ProducerOptions{})
			f.check(err)
			f.check(send(ctx, p))
			f.ended(1) // by the time that the result is known
			f.check(p.Close(ctx))
		}
	}
	return map[string]func(context.Context, fixture){
		"Produce": func(ctx context.Context, f fixture) {
			_, err := f.client.Produce(ctx, "orders", []client.Message{{}}, client.Guard{})
			f.check(err)
		},
		"Reference": func(ctx context.Context, f fixture) {
			object, err := f.client.Upload(ctx, "orders", strings.NewReader("body"), 4)
			f.check(err)
			_, err = f.client.Reference(ctx, "orders", []client.Reference{{Object: object}}, client.Guard{})
			f.check(err)
		},
		"SendSync": withProducer(func(ctx context.Context, p *client.Producer) error {
			_, err := p.SendSync(ctx, client.Message{})
			return err
		}),
		"SendFunc": withProducer(func(ctx context.Context, p *client.Producer) error {
			done := make(chan error, 1)
			if err := p.SendFunc(ctx, client.Message{}, func(r client.Result) { done <- r.Err }); err != nil {
				return err
			}
			return <-done
		}),
	}
}

func TestTraceFromProducerToHandler(t *testing.T) {
	for name, send := range senders() {
		t.Run(name, func(t *testing.T) {
			f := start(t)
			state, err := trace.ParseTraceState("vendor=1")
			f.check(err)
			caller := trace.NewSpanContext(trace.SpanContextConfig{
				TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}, TraceFlags: trace.FlagsSampled, TraceState: state,
			})
			send(trace.ContextWithSpanContext(t.Context(), caller), f)
			var id string
			var current trace.SpanContext
			f.consume(t.Context(), client.ConsumerOptions{Limit: 1}, func(ctx context.Context, m *client.Received) error {
				id, current = m.ID.String(), trace.SpanContextFromContext(ctx)
				return nil
			})

			spans := f.ended(2)
			producer, consumer := spans[0], spans[1]
			want := map[string]string{
				"messaging.system": "spillway", "messaging.destination.name": "orders", "messaging.message.id": id,
				"messaging.operation.name": "send", "messaging.operation.type": "send", "server.address": "127.0.0.1", "server.port": f.port,
			}
			checkSpan(t, producer, "send orders", trace.SpanKindProducer, caller, want)
			want["messaging.operation.name"], want["messaging.operation.type"] = "process", "process"
			want["messaging.destination.subscription.name"] = "billing"
			sent := producer.SpanContext().WithRemote(true)
			checkSpan(t, consumer, "process orders", trace.SpanKindConsumer, sent, want)
			if links := consumer.Links(); len(links) != 1 || !links[0].SpanContext.Equal(sent) {
				t.Errorf("got links %v, want the producer span", links)
			}
			if !current.Equal(consumer.SpanContext()) || current.TraceState().String() != "vendor=1" {
				t.Errorf("the handler's span is %v, want the consumer span with the caller's state", current)
			}
		})
	}
}

func checkSpan(
	t *testing.T, span sdktrace.ReadOnlySpan, name string, kind trace.SpanKind, parent trace.SpanContext, want map[string]string,
) {
	t.Helper()
	if span.Name() != name || span.SpanKind() != kind || !span.Parent().Equal(parent) || span.Status().Code != codes.Unset {
		t.Errorf("got %v span %q with parent %v and status %v, want %v span %q with parent %v",
			span.SpanKind(), span.Name(), span.Parent(), span.Status(), kind, name, parent)
	}
	if got := attributes(span); !maps.Equal(got, want) {
		t.Errorf("%s: got attributes %v, want %v", name, got, want)
	}
}

func TestFailures(t *testing.T) {
	f := start(t)
	if _, err := f.client.Produce(t.Context(), "missing", []client.Message{{}}, client.Guard{}); err == nil {
		t.Fatal("produced to a missing topic")
	}
	p, err := client.NewProducer(f.client, "orders", client.ProducerOptions{})
	f.check(err)
	f.check(p.Close(t.Context()))
	if _, err := p.Send(t.Context(), client.Message{}); !errors.Is(err, client.ErrClosed) {
		t.Fatalf("got %v, want ErrClosed", err)
	}
	_, err = f.untraced.Produce(t.Context(), "orders", []client.Message{{}}, client.Guard{})
	f.check(err)
	o := client.ConsumerOptions{Limit: 1, NoDefaultBackoff: true}
	f.consume(t.Context(), o, func(context.Context, *client.Received) error { return &fs.PathError{Err: errors.New("secret")} })
	f.consume(t.Context(), o, func(context.Context, *client.Received) error { panic("secret") })
	o.HandlerTimeout = time.Millisecond
	f.consume(t.Context(), o, func(ctx context.Context, _ *client.Received) error { <-ctx.Done(); return ctx.Err() })

	want := []string{"topic_not_found", "_OTHER", "*fs.PathError", "*client.PanicError", "timeout"}
	for i, span := range f.ended(len(want)) {
		if got := attributes(span)["error.type"]; got != want[i] || span.Status() != (sdktrace.Status{Code: codes.Error}) {
			t.Errorf("span %d: got error.type %q and status %v, want %q and an error without text", i, got, span.Status(), want[i])
		}
	}
}

// A message without a valid trace context starts a new trace, even if Run is called within a span.
func TestMessageWithoutTraceContext(t *testing.T) {
	f := start(t)
	messages := []client.Message{{}, {Headers: map[string]string{"traceparent": "junk"}}}
	_, err := f.untraced.Produce(t.Context(), "orders", messages, client.Guard{})
	f.check(err)
	ctx, around := f.provider.Tracer("test").Start(t.Context(), "main")
	defer around.End()
	f.consume(ctx, client.ConsumerOptions{Limit: 2}, func(context.Context, *client.Received) error { return nil })
	for _, span := range f.ended(2) {
		if span.Parent().IsValid() || len(span.Links()) > 0 {
			t.Errorf("got parent %v and links %v, want none", span.Parent(), span.Links())
		}
	}
}

// Each call has a new span, which must not make the server take a repeated request for a different one.
func TestGuardedRequestIsRepeatable(t *testing.T) {
	f := start(t)
	for range 2 {
		results, err := f.client.Produce(t.Context(), "orders", []client.Message{{Body: []byte("x")}}, client.Guard{IdempotencyKey: "k"})
		f.check(err)
		f.check(results[0].Err)
	}
	spans := f.ended(2)
	if first, second := attributes(spans[0]), attributes(spans[1]); !maps.Equal(first, second) {
		t.Errorf("got %v and then %v, want the same message", first, second)
	}
}

func TestResultContinuesTheSpanOfItsHandler(t *testing.T) {
	f := start(t)
	q, err := f.client.JobQueue(t.Context(), "videos", client.JobQueueConfig{})
	f.check(err)
	job, err := q.Submit(t.Context(), client.Message{})
	f.check(err)
	worker, err := q.Worker(func(ctx context.Context, _ *client.Received) (any, error) {
		span := trace.SpanContextFromContext(ctx)
		return fmt.Sprintf("00-%s-%s-01", span.TraceID(), span.SpanID()), nil
	}, client.ConsumerOptions{Limit: 1})
	f.check(err)
	f.check(worker.Run(t.Context()))
	result, err := job.Result(t.Context())
	f.check(err)
	if got := result.TraceContext().Parent; got != string(result.Body) {
		t.Errorf("got the traceparent %q, want %q", got, result.Body)
	}
}
