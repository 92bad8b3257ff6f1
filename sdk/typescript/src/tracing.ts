// Trace context in message headers, and the spans for sending, processing and settling.
import type * as otel from "@opentelemetry/api";
import { Postpone } from "./outcomes.js";
import { platform, type Strings } from "./platform.js";
import { type Destination, isRegistered, openTelemetry, startOperation } from "./telemetry.js";

/** The span of one message that is being sent. */
export type SendSpan = { headers: Strings; end?: (id?: string, error?: unknown) => void };

const TRACEPARENT = /^(?!ff)[\da-f]{2}-([\da-f]{32})-([\da-f]{16})-([\da-f]{2})(?:-|$)/;

/** Starts the span of a message, and returns the trace headers to add to the caller's `headers`. */
export function traceSend(destination: Destination, headers: Strings): SendSpan | undefined {
  const api = openTelemetry();
  const inherited = headers.traceparent ? undefined : platform.handling?.getStore();
  if (!api) return inherited && { headers: inherited };
  const given = parseTraceparent(api, headers);
  const { span, end } = startOperation(api, "send", destination, { links: given && [{ context: given }] });
  return {
    headers: headers.traceparent ? {} : { ...inherited, ...inject(api, span) },
    end(id, error) {
      if (id) span.setAttribute("messaging.message.id", id);
      end(error);
    },
  };
}

/** Returns the trace headers of a message's result: those of its handler's span, or else those of the message, or else the current ones. */
export function traceResult({ traceparent, tracestate }: Strings = {}, handler?: otel.Span): Strings | undefined {
  const api = openTelemetry();
  const span = handler ?? (traceparent ? undefined : api?.trace.getActiveSpan());
  const injected = api && span && inject(api, span);
  if (injected?.traceparent) return injected;
  return traceparent ? { ...traceHeaders(traceparent, tracestate), ...injected } : platform.handling?.getStore();
}

/** Runs the handling of a message in the message's trace. */
export function traceProcess(
  destination: Destination,
  { id, headers = {} }: { id: string; headers?: Strings },
  work: (span?: otel.Span) => Promise<unknown>,
  becomesDeadLetter: (error: unknown) => boolean,
): Promise<unknown> {
  const api = openTelemetry();
  if (!api) return inheritContext(headers, work);
  const context = extract(api, headers);
  const sender = api.trace.getSpanContext(context);
  const options = { attributes: { "messaging.message.id": id }, links: sender?.isRemote ? [{ context: sender }] : [] };
  const { span, end } = startOperation(api, "process", destination, options, context);
  return api.context.with(api.trace.setSpan(context, span), async () => {
    try {
      await (isRegistered("trace") ? work(span) : inheritContext(headers, work));
      end();
    } catch (error) {
      end(error instanceof Postpone ? undefined : (error ?? null), becomesDeadLetter(error));
      throw error;
    }
  });
}

/** Starts the span of a request that settles `count` messages, and returns the function that ends it. */
export function traceSettle(destination: Destination, action: "ack" | "release", count: number): ((error?: unknown) => void) | undefined {
  const api = openTelemetry();
  // The messages of a request belong to different traces, so none of them is the parent.
  return api && startOperation(api, action, destination, { root: true, attributes: { "messaging.batch.message_count": count } }).end;
}

/** Without a tracer, makes the messages that `work` sends continue the trace of the handled message. */
function inheritContext({ traceparent, tracestate }: Strings, work: () => Promise<unknown>): Promise<unknown> {
  return traceparent && platform.handling ? platform.handling.run(traceHeaders(traceparent, tracestate), work) : work();
}

/** Returns the headers of the global propagator, and W3C trace context in any case, because triggers forward only that. */
function inject(api: typeof otel, span: otel.Span): Strings {
  const headers: Strings = {};
  api.propagation.inject(api.trace.setSpan(api.context.active(), span), headers);
  if (headers.traceparent || !api.isSpanContextValid(span.spanContext())) return headers;
  const { traceId, spanId, traceFlags, traceState } = span.spanContext();
  const traceparent = `00-${traceId}-${spanId}-${traceFlags.toString(16).padStart(2, "0")}`;
  return { ...headers, ...traceHeaders(traceparent, traceState?.serialize()) };
}

function extract(api: typeof otel, headers: Strings): otel.Context {
  const sender = parseTraceparent(api, headers);
  const context = sender ? api.trace.setSpanContext(api.context.active(), sender) : api.context.active();
  return api.propagation.extract(context, headers);
}

function parseTraceparent(api: typeof otel, { traceparent = "", tracestate }: Strings): otel.SpanContext | undefined {
  const [, traceId = "", spanId = "", flags = ""] = TRACEPARENT.exec(traceparent) ?? [];
  const traceState = tracestate ? api.createTraceState(tracestate) : undefined;
  const context = { traceId, spanId, traceFlags: parseInt(flags, 16), traceState, isRemote: true };
  return api.isSpanContextValid(context) ? context : undefined;
}

function traceHeaders(traceparent: string, tracestate?: string): Strings {
  return tracestate ? { traceparent, tracestate } : { traceparent };
}
