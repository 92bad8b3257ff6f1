// Trace context, first without a tracer provider and then with OpenTelemetry's SDK.
import assert from "node:assert/strict";
import { test } from "node:test";
import { type Attributes, context as contexts, type Meter, metrics, propagation, SpanKind, trace } from "@opentelemetry/api";
import { InMemorySpanExporter, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-base";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";
import { type Message, Postpone, read } from "spillway-mq";
import { collect, endpoint, setUp } from "./support.js";

const context = (digit: string) => ({ traceparent: `00-${digit.repeat(32)}-${digit.repeat(16)}-01`, tracestate: `a=${digit}` });

test("without OpenTelemetry, a message inherits the context of the handled one", async () => {
  const [source, target] = [await setUp(), await setUp()];
  source.producer.send("traced", { headers: context("1") });
  source.producer.send("untraced");
  await source.seal();
  const full = Object.fromEntries(Array.from({ length: 64 }, (_, i) => [`h${i}`, ""]));
  const handler = async ({ body }: Message): Promise<void> => {
    await target.producer.send(body);
    if (`${body}` === "traced") for (const headers of [context("2"), full]) await target.producer.send("own", { headers });
  };
  await source.consumer({ handler }).run();
  const messages = await collect(read(target.client, target.topic));
  assert.deepEqual(messages.map(({ headers }) => headers), [context("1"), context("2"), full, {}]);
});

/** Runs one job with the trace context "1", and returns the headers of its result. */
async function resultHeaders(handler: () => unknown): Promise<Record<string, string>> {
  const results = await setUp();
  const { producer, seal, consumer } = await setUp({ result_topic: results.topic });
  producer.send("job", { headers: context("1") });
  await seal();
  await consumer({ handler }).run();
  return (await collect(read(results.client, results.topic)))[0].headers;
}

test("without OpenTelemetry, a result inherits the context of its job", async () => {
  const { traceparent, tracestate } = await resultHeaders(() => "done");
  assert.deepEqual({ traceparent, tracestate }, context("1"));
});

test("a meter provider receives the messaging metrics, even without a tracer", async (t) => {
  const points: string[] = [];
  const create = (name: string) => {
    const record = (_value: number, attributes: Attributes): void => {
      const values = ["messaging.operation.name", "error.type", "messaging.message.id"].flatMap((key) => attributes[key] ?? []);
      points.push([name, ...values].join(" "));
    };
    return { add: record, record };
  };
  metrics.setGlobalMeterProvider({ getMeter: () => ({ createCounter: create, createHistogram: create }) as unknown as Meter });
  t.after(() => metrics.disable());
  const { producer, seal, consumer } = await setUp();
  producer.send("a");
  await seal();
  await consumer({ handler: ({ attempt }) => assert.equal(attempt, 2), default_backoff: false }).run();
  assert.deepEqual(points, [
    "messaging.client.sent.messages send",
    "messaging.client.operation.duration send",
    "messaging.client.consumed.messages process",
    "messaging.process.duration process AssertionError",
    "messaging.client.operation.duration release",
    "messaging.client.consumed.messages process",
    "messaging.process.duration process",
    "messaging.client.operation.duration ack",
  ]);
});

test("the duration of a failed last attempt is marked as a dead letter", async (t) => {
  const marks: unknown[] = [];
  const create = (name: string) => {
    const record = (_value: number, attributes: Attributes): void => {
      if (name === "messaging.process.duration") marks.push(attributes["messaging.spillway.dead_letter"]);
    };
    return { add: record, record };
  };
  metrics.setGlobalMeterProvider({ getMeter: () => ({ createCounter: create, createHistogram: create }) as unknown as Meter });
  t.after(() => metrics.disable());
  const { producer, seal, consumer } = await setUp({ max_deliveries: 2, dead_letter_topic: (await setUp()).topic });
  producer.send("a");
  await seal();
  await consumer({ handler: () => Promise.reject(marks.length === 1 ? new Postpone(0) : new Error("x")), default_backoff: false }).run();
  assert.deepEqual(marks, [undefined, undefined, true]);
});

test("a postponement uses no attempt, and is not reported as a failure", async (t) => {
  const errorTypes = new Set<unknown>();
  const record = (_value: number, attributes: Attributes): void => void errorTypes.add(attributes["error.type"]);
  const create = () => ({ add: record, record });
  metrics.setGlobalMeterProvider({ getMeter: () => ({ createCounter: create, createHistogram: create }) as unknown as Meter });
  t.after(() => metrics.disable());
  const { producer, seal, consumer, warnings } = await setUp();
  producer.send("a");
  await seal();
  const attempts: number[] = [];
  const handler = ({ attempt }: Message): void => {
    if (attempts.push(attempt) < 3) throw new Postpone(0.01);
  };
  await consumer({ handler, on_failure: (error) => warnings.push(error) }).run();
  assert.deepEqual([attempts, warnings, [...errorTypes]], [[1, 1, 1], [], [undefined]]);
});

test("with OpenTelemetry, sending and processing are spans of one trace", async () => {
  const exporter = new InMemorySpanExporter();
  new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
  const { topic, producer, seal, consumer } = await setUp();
  const { id } = await trace.getTracer("test").startActiveSpan("request", (span) => producer.send("a").finally(() => span.end()));
  await seal();
  await assert.rejects(producer.send("b"));
  let current: string | undefined;
  const handler = async ({ attempt }: Message): Promise<void> => {
    await Promise.resolve();
    if (attempt === 1) throw new TypeError("x");
    current = trace.getActiveSpan()?.spanContext().spanId;
  };
  await consumer({ handler, default_backoff: false }).run();

  // The second attempt can arrive before the response to the release, so that span has no fixed place among the others.
  const { others = [], releases = [] } = Object.groupBy(exporter.getFinishedSpans(), (span) =>
    span.name.startsWith("release") ? "releases" : "others",
  );
  const spans = [...others, ...releases];
  assert.deepEqual(spans.map((span) => [span.name, span.kind, span.attributes["error.type"]]), [
    [`send ${topic}`, SpanKind.PRODUCER, undefined],
    ["request", SpanKind.INTERNAL, undefined],
    [`send ${topic}`, SpanKind.PRODUCER, "topic_sealed"],
    [`process ${topic}`, SpanKind.CONSUMER, "TypeError"],
    [`process ${topic}`, SpanKind.CONSUMER, undefined],
    [`ack ${topic}`, SpanKind.CLIENT, undefined],
    [`release ${topic}`, SpanKind.CLIENT, undefined],
  ]);
  const [send, request, , , process, ack] = spans;
  assert.deepEqual([ack.attributes["messaging.operation.type"], ack.attributes["messaging.batch.message_count"]], ["settle", 1]);
  const [requestId, sendId, processId] = [request, send, process].map((span) => span.spanContext().spanId);
  const related = [send.parentSpanContext?.spanId, process.parentSpanContext?.spanId, process.links[0].context.spanId, current];
  assert.deepEqual(related, [requestId, sendId, sendId, processId]);
  assert.equal(process.spanContext().traceId, request.spanContext().traceId);
  assert.equal(send.attributes["messaging.message.id"], id);
  assert.deepEqual(process.attributes, {
    "messaging.system": "spillway",
    "messaging.destination.name": topic,
    "messaging.destination.subscription.name": "s",
    "messaging.operation.name": "process",
    "messaging.operation.type": "process",
    "messaging.message.id": id,
    "server.address": "127.0.0.1",
    "server.port": Number(new URL(endpoint).port),
  });
});

test("the global propagator carries baggage, and trace context needs no propagator", async () => {
  new NodeTracerProvider().register();
  const withBaggage = propagation.setBaggage(contexts.active(), propagation.createBaggage({ tenant: { value: "acme" } }));
  for (const tenant of ["acme", undefined]) {
    if (!tenant) propagation.disable();
    const { producer, seal, consumer } = await setUp();
    const span = trace.getTracer("test").startSpan("request");
    await contexts.with(trace.setSpan(withBaggage, span), () => producer.send("a"));
    await seal();
    const seen: unknown[] = [];
    const handler = (): void => {
      seen.push(propagation.getActiveBaggage()?.getEntry("tenant")?.value, trace.getActiveSpan()?.spanContext().traceId);
    };
    await consumer({ handler }).run();
    assert.deepEqual(seen, [tenant, span.spanContext().traceId]);
  }
});

test("with OpenTelemetry, a result continues the span of its handler", async () => {
  let spanId: string | undefined;
  const { traceparent } = await resultHeaders(() => (spanId = trace.getActiveSpan()?.spanContext().spanId));
  assert.equal(traceparent, `00-${"1".repeat(32)}-${spanId}-01`);
  assert.notEqual(spanId, "1".repeat(16));
});
