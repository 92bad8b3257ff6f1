"""Spans and metrics, if the application uses OpenTelemetry."""

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any

from .._api.base import BaseClient
from .._handling.deliveries import Delivery
from .._handling.outcomes import is_dead_letter, is_failure
from .._handling.received import Message
from .._http.urls import split_url
from ..errors import SpillwayError
from .metrics import instruments
from .trace_context import context_headers, handled, inherited_headers, propagator, tracer

if TYPE_CHECKING:
    from opentelemetry.context import Context
    from opentelemetry.trace import Link, Span, Tracer

OPERATION_TYPES = {"send": "send", "claim": "receive", "process": "process", "ack": "settle", "release": "settle"}
MAX_LINKS = 128  # OpenTelemetry's default limit for a span
DEAD_LETTER = "messaging.spillway.dead_letter"  # an attribute of the attempt that makes a message a dead letter


class Telemetry:
    """Reports the operations of one producer or consumer according to OpenTelemetry's messaging conventions."""

    def __init__(self, client: BaseClient, topic: str, subscription: str | None = None) -> None:
        self._client, self._topic, self._subscription = client, topic, subscription
        self._instruments = instruments()  # looked up again for each claim, which is cheaper than for each message

    def start_send(self) -> tuple[Span | None, dict[str, str]]:
        """Returns the span of a message that is about to be sent, if any, and the headers that carry the context."""
        if not (active := tracer()):
            return None, inherited_headers()
        from opentelemetry.trace import SpanKind, set_span_in_context

        span = active.start_span(f"send {self._topic}", kind=SpanKind.PRODUCER, attributes=self._attributes("send"))
        return span, context_headers(set_span_in_context(span))

    def sent(self, outcomes: Sequence[object], duration: float) -> None:
        """Records a batch."""
        if meters := instruments():
            counts = Counter(outcome if isinstance(outcome, Exception) else None for outcome in outcomes)
            for error, count in counts.items():
                meters.sent.add(count, self._attributes("send", error))
            meters.operation_duration.record(duration, self._attributes("send", next(filter(None, counts), None)))

    def claimed(self, count: int, duration: float, error: Exception | None) -> None:
        self._instruments = meters = instruments()
        if meters:
            attributes = self._attributes("claim", error)
            meters.operation_duration.record(duration, attributes)
            if count:
                meters.consumed.add(count, attributes)

    def processing(self, message: Message, name: str) -> AbstractContextManager[None] | None:
        """Returns a scope in which the message's context is the current one, or None if there is nothing to report."""
        active = tracer()
        if not active and not self._instruments and "traceparent" not in message.headers:
            return None
        return self._process_scope(active, message, name)

    @contextmanager
    def _process_scope(self, active: Tracer | None, message: Message, name: str) -> Iterator[None]:
        token = handled.set(message.headers)
        started, failure = time.monotonic(), None
        try:
            with self._process_span(active, message, name) if active else nullcontext():
                yield
        except BaseException as error:
            failure = error if is_failure(error) and not message.job_cancelled else None
            raise
        finally:
            handled.reset(token)
            if meters := self._instruments:
                attributes = self._attributes("process", failure)
                if failure and is_dead_letter(failure, message.last_attempt and not message._stopping):
                    attributes[DEAD_LETTER] = True
                meters.process_duration.record(time.monotonic() - started, attributes)

    @contextmanager
    def _process_span(self, active: Tracer, message: Message, name: str) -> Iterator[None]:
        from opentelemetry.context import Context, attach, detach
        from opentelemetry.trace import SpanKind, set_span_in_context

        parent = propagator().extract(message.headers, Context())
        attributes = self._attributes("process") | {"messaging.message.id": name}
        span = active.start_span(f"process {self._topic}", parent, SpanKind.CONSUMER, attributes, links_to([parent]))
        token = attach(set_span_in_context(span, parent))  # the parent's context has the baggage
        try:
            yield
        except BaseException as error:
            if is_failure(error) and not message.job_cancelled:
                record_failure(span, error)
                if is_dead_letter(error, message.last_attempt and not message._stopping):
                    span.set_attribute(DEAD_LETTER, True)
            raise
        finally:
            detach(token)
            span.end()

    def settled(self, action: str, deliveries: list[Delivery], duration: float | None, error: Exception | None) -> None:
        """Records an ack or a release that has just ended. Acks that a claim has carried have no duration."""
        if self._instruments and duration is not None:
            self._instruments.operation_duration.record(duration, self._attributes(action, error))
        active = tracer()
        if not active:
            return
        from opentelemetry.context import Context
        from opentelemetry.trace import SpanKind

        attributes = self._attributes(action)
        if len(deliveries) == 1:
            attributes["messaging.message.id"] = deliveries[0].name
        else:
            attributes["messaging.batch.message_count"] = len(deliveries)
        extract = propagator().extract
        links = links_to([extract(delivery.entry.get("headers", {}), Context()) for delivery in deliveries[:MAX_LINKS]])
        started = time.time_ns() - int((duration or 0) * 1e9)
        span = active.start_span(f"{action} {self._topic}", Context(), SpanKind.CLIENT, attributes, links, started)
        if error:
            record_failure(span, error)
        span.end()

    def _attributes(self, operation: str, error: BaseException | None = None) -> dict[str, str | int]:
        server, _ = split_url(self._client._endpoints.current)
        attributes: dict[str, str | int] = {
            "messaging.system": "spillway",
            "messaging.destination.name": self._topic,
            "messaging.operation.name": operation,
            "messaging.operation.type": OPERATION_TYPES[operation],
            "server.address": server.host,
            "server.port": server.port or (443 if server.scheme == "https" else 80),
        }
        if self._subscription:
            attributes["messaging.destination.subscription.name"] = self._subscription
        if error:
            attributes["error.type"] = error_type(error)
        return attributes


def end_send(span: Span, outcome: Mapping[str, Any] | BaseException) -> None:
    if isinstance(outcome, BaseException):
        record_failure(span, outcome)
    elif message_id := outcome.get("id") or outcome.get("delayed_id"):
        span.set_attribute("messaging.message.id", message_id)
    span.end()


def record_failure(span: Span, error: BaseException) -> None:
    """Records only the kind of the error, because its text may quote the message."""
    from opentelemetry.trace import StatusCode

    span.set_attribute("error.type", error_type(error))
    span.set_status(StatusCode.ERROR)


def error_type(error: BaseException) -> str:
    return error.code if isinstance(error, SpillwayError) else type(error).__name__


def links_to(contexts: list[Context]) -> list[Link]:
    from opentelemetry.trace import Link, get_current_span

    senders = [get_current_span(context).get_span_context() for context in contexts]
    return [Link(sender) for sender in senders if sender.is_valid]
