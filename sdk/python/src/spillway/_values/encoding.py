"""Validating a message's key and options, encoding values as JSON, and decoding keys and bodies."""

import dataclasses
import json
import math
import re
from base64 import b64decode
from collections.abc import Callable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from ..types import Json
from .pydantic_models import dump_model, is_model
from .times import format_time, to_seconds

JsonDefault = Callable[[Any], object]
CONTENT_TYPE = "content-type"  # the message header that holds the media type of the body
MAX_PROGRESS_BYTES = 1024
POSITION_FIELDS = ("at", "before", "start", "to")


def validate_key(key: object) -> bytes:
    if isinstance(key, str):
        return key.encode()
    if isinstance(key, bytes | bytearray | memoryview):
        return bytes(key)
    if key is None:
        return b""
    raise wrong_type("key", "a str or bytes", key)


def validate_body(body: object) -> bytes:
    if not isinstance(body, str | bytes | bytearray | memoryview):
        raise wrong_type("body", "a str or bytes, such as the result of json.dumps", body)
    return body.encode() if isinstance(body, str) else bytes(body)


def validate_options(options: Json) -> None:
    """Rejects what would make the server reject the whole batch, and converts durations and times in place.

    The server checks limits itself, because it reports them for each message.
    """
    for name, value in options.items():
        if name not in ("headers", "delay", "deliver_at", "ttl", "dedup_id", "key_base64"):
            known = "key, headers, delay, deliver_at, ttl, dedup_id, content_type and on_progress"
            raise TypeError(f"send has no option {name!r}: its options are {known}")
        if value is None:
            continue
        if name == "headers":
            validate_headers(value)
        elif name in ("delay", "ttl"):
            options[name] = validate_seconds(name, value)
        elif name == "deliver_at":
            options[name] = validate_time(name, value)
        else:
            validate_text(name, value)


def encode_options(options: Json) -> Json:
    """Validates the keyword arguments of a call, and returns those that are set as fields of the API."""
    fields = {name: value for name, value in options.items() if value is not None}
    validate_options(fields)
    return fields


def validate_content_type(value: object) -> None:
    """The type is also sent to the object store, as a header of HTTP."""
    if not isinstance(value, str):
        raise wrong_type("content_type", "a str", value)
    if not re.fullmatch(r"[\w!#$&^.+-]+/[\w!#$&^.+-]+( *;[ -~]*[!-~])?", value, re.ASCII):
        raise ValueError('content_type must be a media type, such as "video/mp4"')


def with_content_type(headers: dict[str, str] | None, content_type: str | None) -> dict[str, str] | None:
    """Adds the header for a content type, unless the caller has set it."""
    if content_type is None:
        return headers
    validate_content_type(content_type)
    validate_headers({} if headers is None else headers)
    return {CONTENT_TYPE: content_type} | (headers or {})


def validate_headers(headers: object) -> None:
    if not isinstance(headers, dict):
        raise wrong_type("headers", "a dict", headers)
    for name, value in headers.items():
        if not (isinstance(value, str) and value.isascii() and isinstance(name, str) and name.isascii()):
            validate_text("the name of a header", str(name))
            validate_text(f"header {name!r}", value)


def validate_text(name: str, value: object) -> None:
    if not isinstance(value, str):
        raise wrong_type(name, "a str", value)
    if not value.isascii():
        try:
            value.encode("utf-16", "surrogatepass").decode("utf-16")
        except UnicodeError:
            raise ValueError(f"{name} is not valid Unicode: it has an unpaired surrogate") from None


def validate_seconds(name: str, value: object) -> float:
    value = to_seconds(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise wrong_type(name, "a number of seconds or a timedelta", value)
    if not math.isfinite(value):
        raise ValueError(f"{name} must be finite")
    return value


def validate_time(name: str, value: object) -> str:
    """Returns a time in the format of RFC 3339."""
    if not isinstance(value, datetime):
        raise wrong_type(name, "a datetime", value)
    return format_time(name, value)


def encode_request(body: Json) -> bytes:
    """Encodes the body of a request to the API, with times and durations at any depth."""
    for name in POSITION_FIELDS:
        if name in body and isinstance(body[name], timedelta):  # the server would take its seconds for an offset
            raise wrong_type(name, "a position, such as datetime.now(UTC) - duration", body[name])
    return to_utf8(json.dumps(body, default=request_default, ensure_ascii=False))


def request_default(value: object) -> object:
    if isinstance(value, datetime):
        return format_time(f"the time {value}", value)
    if isinstance(value, timedelta):
        return to_seconds(value)
    if isinstance(value, Sequence) and not isinstance(value, bytes | bytearray | memoryview):
        return list(value)
    raise wrong_type("a value in a request", "a JSON value, a datetime or a timedelta", value)


def wrong_type(name: str, expected: str, value: object) -> TypeError:
    return TypeError(f"{name} must be {expected}, not {type(value).__name__}")


def json_default(value: Any) -> object:  # noqa: ANN401
    """Converts the common types that the json module does not support."""
    if is_model(value):
        return dump_model(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):  # as a JSON number, a Decimal would lose precision in most consumers
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, set | frozenset):
        return list(value)
    raise TypeError(f"{type(value).__name__} is not JSON serializable: convert it with send_json's option default")


def encode_json(value: object, default: JsonDefault | None = None) -> bytes:
    return to_utf8(dump_json(value, default))


def dump_json(value: object, default: JsonDefault | None = None) -> str:
    """Rejects NaN and infinity, which consumers in other languages cannot parse."""
    convert = default or json_default
    return json.dumps(value, separators=(",", ":"), allow_nan=False, default=convert, ensure_ascii=False)


def to_utf8(json_text: str) -> bytes:
    """Keeps a surrogate, which UTF-8 cannot hold, as an escape. Python's form of it is also that of JSON."""
    return json_text.encode(errors="backslashreplace")


def encode_progress(value: object) -> bytes:
    try:
        encoded = dump_json(value).encode()
    except UnicodeError:  # its text would quote the value
        raise ValueError("progress is not valid Unicode: it has an unpaired surrogate") from None
    if encoded == b"null":
        raise ValueError("progress must not be None")
    if len(encoded) > MAX_PROGRESS_BYTES:
        raise ValueError(f"progress has {len(encoded)} bytes as JSON, and may have {MAX_PROGRESS_BYTES}")
    return encoded


def bytes_of(entry: Json, name: str) -> bytes:
    text: str | None = entry.get(name)
    if text:
        return text.encode()
    encoded = entry.get(f"{name}_base64")
    return b64decode(encoded) if encoded else b""
