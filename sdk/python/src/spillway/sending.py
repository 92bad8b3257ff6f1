"""Sending a single message without a producer: under a name, or as a reference to an uploaded body."""

import io
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from typing import TypedDict, cast
from uuid import uuid4

from .base import BaseClient, route
from .batches import Body, Sent, encode_fields, report_warnings, validate_file
from .bodies import File, Source, upload
from .encoding import encode_json, encode_options, validate_body, validate_key, wrong_type
from .errors import api_error
from .tracing import Telemetry, end_send
from .types import Json


class UploadedObject(TypedDict):
    """A body in the object store that is not a message yet. It can be passed to another process as JSON."""

    name: str
    size: int


async def send_one(
    client: BaseClient, topic: str, key: str | bytes, options: Json, request: Callable[[bytes], Awaitable[Json]]
) -> Json:
    """Validates and traces a message. `request` gets the members of its JSON object, and returns its result."""
    key_bytes = validate_key(key)
    options = encode_options(options)
    telemetry, started = Telemetry(client, topic), time.monotonic()
    span, context = telemetry.start_send()

    def record(outcome: Json | Exception) -> None:
        if span:
            end_send(span, outcome)
        telemetry.sent([outcome], time.monotonic() - started)

    try:
        result = await request(encode_fields(key_bytes, options, context))
    except Exception as error:
        record(error)
        raise
    record(result)
    report_warnings(client, topic, result.get("warnings", []))
    return result


async def upload_object(client: BaseClient, topic: str, body: Body) -> UploadedObject:
    path = route(topic)
    in_memory = isinstance(body, str | bytes | bytearray | memoryview)
    file = io.BytesIO(validate_body(body)) if in_memory else validate_file(cast(File, body))
    with ExitStack() as cleanup:
        source = await client._runtime.offload(lambda: Source(file, cleanup))
        return {"name": (await upload(client, path, source))["object"], "size": source.size}


async def submit_reference(
    client: BaseClient, topic: str, uploaded: UploadedObject, key: str | bytes, options: Json
) -> Sent:
    if not isinstance(uploaded, dict) or not uploaded.keys() >= {"name", "size"}:
        raise wrong_type("uploaded", "the result of upload, with its name and size", uploaded)
    reference = encode_json({"object": uploaded["name"], "size": uploaded["size"], "format": "payload"})[1:-1]

    async def request(fields: bytes) -> Json:
        body = b'{"references":[{%b}]}' % b",".join(filter(None, [fields, reference]))
        headers = {"Idempotency-Key": uuid4().hex}  # without it, a retry would store the message again
        response = await client._call("POST", f"{route(topic)}/references", body, headers=headers)
        result: Json = response["results"][0]
        if "error" in result:
            raise api_error(result["error"])
        return result

    return cast(Sent, await send_one(client, topic, key, options, request))
