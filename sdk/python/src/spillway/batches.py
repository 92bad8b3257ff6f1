"""What Producer and AsyncProducer share: encoding messages, and sending them in idempotent batches."""

import io
import json
import os
import time
from binascii import a2b_base64, b2a_base64
from collections import deque
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, TypedDict
from uuid import uuid4

from . import tracing
from .base import BaseClient, route
from .bodies import File, Source, upload
from .encoding import encode_json, validate_key, validate_options
from .errors import TooLargeError, api_error
from .times import to_seconds
from .types import Json

if TYPE_CHECKING:
    from opentelemetry.trace import Span

BATCH_MESSAGES, BATCH_BYTES = 10_000, 4 << 20  # a batch must fit into one Lambda request
INLINE_BYTES = 1 << 20
ENTRY_OVERHEAD = 16  # covers the comma after an entry, and the escaping of the quotes around its body
MAX_HEADERS, MAX_HEADERS_BYTES = 64, 16 << 10
UNESCAPED = bytes(set(range(32, 127)) - set(b'"\\<>&'))  # a gateway's JSON encoder may also escape <, > and &
WARNINGS = {
    "delay_ignored": 'the message is delivered at once; to allow delays, call update_topic(topic, delays="allowed")',
    "dedup_ignored": "dedup_id has no effect, because the topic has no dedup_window",
    "expires_before_visible": "the message is never delivered, because its ttl ends before its delay",
}
Body = str | bytes | bytearray | memoryview | File


class Options(TypedDict, total=False):
    headers: dict[str, str]
    delay: float | timedelta
    deliver_at: datetime
    ttl: float | timedelta
    dedup_id: str


class Sent(TypedDict, total=False):
    """The result of sending one message. It has an `id`, or a `delayed_id` if the message is delayed."""

    id: str
    delayed_id: str
    created_at: str
    visible_at: str
    expires_at: str
    duplicate: bool
    warnings: list[str]


Outcome = Sent | Exception


@dataclass(slots=True)
class Pending:
    """A queued message."""

    entry: bytes  # the message as a JSON object, which lacks the body if `large_body` is set
    large_body: bytes | File | None  # a file, or a body that is too large for a batch
    size: int  # what the message adds to a request, or to the buffer if it is sent alone
    queued_at: float
    span: "Span | None"
    future: Any = None


def encode(telemetry: tracing.Telemetry, body: Body, key: str | bytes, options: Any) -> Pending:  # noqa: ANN401
    """Validates and encodes a message now, because the caller may change its fields later, and starts its span."""
    if isinstance(body, str):
        body = body.encode()
    elif not isinstance(body, bytes):
        body = bytes(body) if isinstance(body, bytearray | memoryview) else validate_file(body)
    if type(key) is not bytes:
        key = validate_key(key)
    if options:
        validate_options(options)
    span, context = telemetry.start_send()
    fields, overhead = b"", ENTRY_OVERHEAD
    if key or options or context:
        fields = encode_fields(key, options, context)
        overhead += fields.count(b'"') + fields.count(b"\\")  # API Gateway escapes these again for Lambda
    if isinstance(body, bytes) and len(body) <= INLINE_BYTES:
        entry = inline_entry(fields, body)
        return Pending(entry, None, len(entry) + overhead, time.monotonic(), span)
    size = len(fields) + overhead + (len(body) if isinstance(body, bytes) else INLINE_BYTES)
    return Pending(b"{%b}" % fields, body, size, time.monotonic(), span)


def encode_fields(key: bytes, options: Json, context: dict[str, str]) -> bytes:
    """Returns the members of a message's JSON object, except for the body."""
    if not options and not context:
        return b'"key_base64":"%b"' % b2a_base64(key, newline=False)
    if key:
        options["key_base64"] = b2a_base64(key, newline=False).decode()
    if context:
        options["headers"] = with_context(options.get("headers") or {}, context)
    return json.dumps(options)[1:-1].encode()


def with_context(headers: dict[str, str], context: dict[str, str]) -> dict[str, str]:
    """Adds the trace context, unless the caller has set one or the server would then reject the headers."""
    if "traceparent" in headers:
        return headers
    without_baggage = {name: value for name, value in context.items() if name != "baggage"}
    for merged in (context | headers, without_baggage | headers):
        size = len("".join(f"{name}{value}" for name, value in merged.items()).encode(errors="replace"))
        if len(merged) <= MAX_HEADERS and size <= MAX_HEADERS_BYTES:
            return merged
    return headers


def validate_file(body: File) -> File:
    if isinstance(body, io.TextIOBase):
        raise TypeError('a file must be opened in binary mode: open(path, "rb")')
    if not isinstance(body, os.PathLike) and not hasattr(body, "read"):
        kind = type(body).__name__
        raise TypeError(f"a body is a str, bytes, a Path or a binary file, not {kind}: use send_json to send JSON")
    return body


def inline_entry(fields: bytes, body: bytes) -> bytes:
    """Encodes a body as text if it needs no escaping. For other bodies, base64 is faster than JSON's escaping."""
    separator = b"," if fields else b""
    if b'"' not in body and body.isascii() and not body.translate(None, UNESCAPED):  # the cheap checks come first
        return b'{%b%b"body":"%b"}' % (fields, separator, body)
    return b'{%b%b"body_base64":"%b"}' % (fields, separator, b2a_base64(body, newline=False))


def report_warnings(client: BaseClient, topic: str, codes: list[str]) -> None:
    for code in codes:
        client._warn_once(f"topic {topic}: {code}: {WARNINGS.get(code, 'see the HTTP API')}")


class Sender:
    """Sends queued messages one batch at a time, so that each key stays in order and retries add no duplicates."""

    def __init__(self, client: BaseClient, topic: str, linger: float | timedelta | None) -> None:
        self.queue: deque[Pending] = deque()
        self.in_flight: list[Pending] = []  # stays set if the request is interrupted
        self._client, self._topic, self._path, self._linger = client, topic, route(topic), to_seconds(linger)
        self._id, self._sequence = uuid4().hex, 0
        self._batch_bytes = BATCH_BYTES  # lowered when a request turns out to be too large
        self.telemetry = tracing.Telemetry(client, topic)

    async def send_next(self, buffered: int) -> tuple[list[Pending], list[Outcome]]:
        """Sends a batch from the head of the queue, which holds `buffered` bytes. Callers may append meanwhile."""
        linger = self._client._linger if self._linger is None else self._linger
        remaining = self.queue[0].queued_at + linger - time.monotonic()
        if remaining > 0 and buffered < self._batch_bytes and self.queue[0].large_body is None:
            await self._client._runtime.sleep(remaining)
        self.in_flight = batch = self._take()
        started = time.monotonic()
        try:
            results = await self._send(batch)
            if results is None:
                self.queue.extendleft(reversed(batch))
                self.in_flight = []
                return [], []
            outcomes = [self._outcome(result) for _, result in zip(batch, results, strict=True)]
        except Exception as error:
            outcomes = [error] * len(batch)
        self.in_flight = []
        for pending, outcome in zip(batch, outcomes, strict=True):
            if pending.span:
                tracing.end_send(pending.span, outcome)
        self.telemetry.sent(outcomes, time.monotonic() - started)
        return batch, outcomes

    def _take(self) -> list[Pending]:
        queue = self.queue
        batch = [queue.popleft()]
        room = self._batch_bytes - batch[0].size if batch[0].large_body is None else 0
        for _ in range(min(len(queue), BATCH_MESSAGES - 1)):
            following = queue[0]
            room -= following.size
            if room < 0 or following.large_body is not None:
                break
            batch.append(queue.popleft())
        return batch

    async def _send(self, batch: list[Pending]) -> list[Json] | None:
        """Returns the result of each message, or None if the messages have to be sent in smaller batches."""
        first = batch[0]
        if first.large_body is not None:
            return await self._send_alone(first.entry[1:-1], first.large_body)
        if first.size <= self._batch_bytes:
            try:
                return await self._produce("messages", [pending.entry for pending in batch])
            except TooLargeError:  # a proxy has a lower limit than the server
                self._batch_bytes = sum(pending.size for pending in batch) // 2
                if len(batch) > 1:
                    return None
        fields = json.loads(first.entry)
        body = fields.pop("body").encode() if "body" in fields else a2b_base64(fields.pop("body_base64"))
        return await self._send_alone(json.dumps(fields)[1:-1].encode(), body)

    async def _send_alone(self, fields: bytes, body: bytes | File) -> list[Json]:
        """Uploads a body and sends a reference to it. A small file is sent inline instead, if the request fits."""
        runtime = self._client._runtime
        with ExitStack() as cleanup:
            source = await runtime.offload(
                lambda: Source(io.BytesIO(body) if isinstance(body, bytes) else body, cleanup)
            )
            if not isinstance(body, bytes) and source.size <= INLINE_BYTES:
                content = await runtime.offload(lambda: b"".join(source.chunks()))
                with suppress(TooLargeError):
                    return await self._produce("messages", [inline_entry(fields, content)])
            reference = await upload(self._client, self._path, source)
        return await self._produce("references", [encode_json(json.loads(b"{%b}" % fields) | reference)])

    async def _produce(self, kind: str, entries: list[bytes]) -> list[Json]:
        self._sequence += 1
        producer = encode_json({"id": self._id, "sequence": self._sequence})
        request = b'{"%b":[%b],"producer":%b}' % (kind.encode(), b",".join(entries), producer)
        results: list[Json] = (await self._client._call("POST", f"{self._path}/{kind}", request))["results"]
        return results

    def _outcome(self, result: Any) -> Outcome:  # noqa: ANN401
        if "error" in result:
            return api_error(result["error"])
        if "warnings" in result:
            report_warnings(self._client, self._topic, result["warnings"])
        sent: Sent = result
        return sent
