"""The current trace context, and the message headers that carry it."""

import sys
from collections.abc import Mapping
from contextvars import ContextVar
from functools import cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from opentelemetry.context import Context
    from opentelemetry.propagators.textmap import TextMapPropagator
    from opentelemetry.trace import Tracer, TracerProvider

MAX_HEADERS, MAX_HEADERS_BYTES = 64, 16 << 10
TRACE_HEADERS = ("traceparent", "tracestate")
handled: ContextVar[Mapping[str, str] | None] = ContextVar("spillway_handled_headers", default=None)


def tracer() -> Tracer | None:
    """Returns a tracer if a provider is registered. The SDK never imports OpenTelemetry before the application does."""
    module = sys.modules.get("opentelemetry.trace")
    get_provider = module and getattr(module, "get_tracer_provider", None)  # it is missing during the import
    return tracer_of(get_provider()) if get_provider else None


@cache
def tracer_of(provider: TracerProvider) -> Tracer | None:
    from opentelemetry.trace import NoOpTracerProvider, ProxyTracerProvider

    return None if isinstance(provider, ProxyTracerProvider | NoOpTracerProvider) else provider.get_tracer("spillway")


def propagator() -> TextMapPropagator:
    """Returns the application's propagator, or that of W3C trace context if it has none."""
    from opentelemetry.propagate import get_global_textmap
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    configured = get_global_textmap()
    return configured if configured.fields else TraceContextTextMapPropagator()


def context_headers(context: Context | None = None) -> dict[str, str]:
    """Returns the headers that carry a context, by default the current one."""
    headers: dict[str, str] = {}
    if tracer():
        propagator().inject(headers, context)
    return headers or inherited_headers()


def inherited_headers() -> dict[str, str]:
    """Returns the trace context of the message that is being handled."""
    parent = handled.get()
    if not parent or "traceparent" not in parent:
        return {}
    return {name: parent[name] for name in TRACE_HEADERS if name in parent}


def with_context(
    headers: dict[str, str], context: dict[str, str], reserved: int = 0, reserved_bytes: int = 0
) -> dict[str, str]:
    """Adds the trace context, unless the caller has set one or the server would then reject the headers.

    The reserve is for headers that the server adds.
    """
    if "traceparent" in headers:
        return headers
    without_baggage = {name: value for name, value in context.items() if name != "baggage"}
    for merged in (context | headers, without_baggage | headers):
        size = len("".join(f"{name}{value}" for name, value in merged.items()).encode(errors="replace"))
        if len(merged) + reserved <= MAX_HEADERS and size + reserved_bytes <= MAX_HEADERS_BYTES:
            return merged
    return headers
