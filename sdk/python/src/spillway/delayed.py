"""Reading, replacing and cancelling messages that are not due yet."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, cast
from urllib.parse import quote
from uuid import uuid4

from .base import BaseClient, escape, route
from .batches import encode_fields, inline_entry, report_warnings
from .encoding import bytes_of, validate_key, validate_options, validate_text, wrong_type
from .errors import SpillwayError, api_error
from .tracing import Telemetry, end_send
from .types import Json, ReplaceResult


@dataclass(frozen=True)
class DelayedMessage:
    """A message that is not due yet. Its repr leaves out the content, because a repr often reaches a log."""

    delayed_id: str
    name: str | None = field(repr=False)
    """The message's `dedup_id`."""
    key: bytes = field(repr=False)
    body: bytes = field(repr=False)
    """It is empty if the body is larger than 8 MiB."""
    size: int
    headers: dict[str, str] = field(repr=False)
    created_at: datetime
    visible_at: datetime
    """When the message becomes due."""
    expires_at: datetime | None

    def json(self) -> Any:  # noqa: ANN401
        """Decodes the body as JSON. Raises ValueError if it is not."""
        return json.loads(self.body)


def delayed_message(entry: Json) -> DelayedMessage:
    if "error" in entry:
        raise api_error(entry["error"])
    return DelayedMessage(
        delayed_id=entry["delayed_id"],
        name=entry.get("dedup_id"),
        key=bytes_of(entry, "key"),
        body=bytes_of(entry, "body"),
        size=entry["size"],
        headers=entry.get("headers", {}),
        created_at=datetime.fromisoformat(entry["created_at"]),
        visible_at=datetime.fromisoformat(entry["visible_at"]),
        expires_at=datetime.fromisoformat(entry["expires_at"]) if "expires_at" in entry else None,
    )


def delayed_route(topic: str, delayed_id: str) -> str:
    return f"{route(topic)}/delayed/{escape('delayed message', delayed_id)}"


def named_route(topic: str, name: str) -> str:
    validate_text("name", name)
    return f"{route(topic)}/named?name={quote(name, safe='')}"


async def replace_named(
    client: BaseClient, topic: str, name: str, body: str | bytes, key: str | bytes, options: Json
) -> ReplaceResult:
    if not isinstance(body, str | bytes | bytearray | memoryview):
        raise wrong_type("body", "a str or bytes, such as the result of json.dumps", body)
    content = body.encode() if isinstance(body, str) else bytes(body)
    key_bytes = validate_key(key)
    options = {option: value for option, value in options.items() if value is not None}
    validate_options(options)
    telemetry, started = Telemetry(client, topic), time.monotonic()
    span, context = telemetry.start_send()

    def record(outcome: Json | Exception) -> None:
        if span:
            end_send(span, outcome)
        telemetry.sent([outcome], time.monotonic() - started)

    try:
        message = inline_entry(encode_fields(key_bytes, options, context), content)
        # Without the key, a retry would schedule the message again if the first attempt's has become due.
        headers = {"Idempotency-Key": uuid4().hex}
        with explain_missing_route():
            result = await client._call("PUT", named_route(topic, name), message, headers=headers)
    except Exception as error:
        record(error)
        raise
    record(result)
    report_warnings(client, topic, result.get("warnings", []))
    return cast(ReplaceResult, result)


async def cancel(client: BaseClient, path: str) -> bool:
    """Cancels a delayed message, and returns whether it was waiting."""
    try:
        # With the key, a retry gets the first attempt's result, and does not cancel a newer message of the same name.
        await client._call("DELETE", path, headers={"Idempotency-Key": uuid4().hex})
    except SpillwayError as error:
        if error.code in ("delayed_not_found", "already_promoted"):
            return False
        raise
    return True


@contextmanager
def explain_missing_route() -> Iterator[None]:
    """Explains the error of a server or gateway that lacks the routes of named messages."""
    try:
        yield
    except SpillwayError as error:
        if str(error).startswith(("route_not_found", "http_error: status 404")):
            error.args[0]["message"] += "; the server is too old for named messages, or the endpoint is wrong"
        raise
