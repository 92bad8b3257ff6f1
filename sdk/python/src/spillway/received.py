"""Received messages."""

import io
import json
from datetime import datetime
from functools import cached_property
from threading import Event
from typing import Any, BinaryIO

from .base import BaseClient
from .bodies import Spool, download
from .encoding import bytes_of
from .errors import api_error
from .runtime import run_blocking
from .types import Json


class Message:
    """A received message. A large body that was delivered by reference is kept in a temporary file."""

    topic: str = ""
    subscription: str = ""
    """Where a consumer has claimed the message. Both are empty for a message from `read`."""
    _timeout_error: TimeoutError | None = None  # set when the handler has exceeded its timeout

    def __init__(self, client: BaseClient, entry: Json) -> None:
        self._fill(entry, run_blocking(content_of(client, entry)))

    def _fill(self, entry: Json, content: bytes | Spool) -> None:
        self._content = content
        self.id: str = entry["id"]
        self.key = bytes_of(entry, "key") if "key" in entry or "key_base64" in entry else b""
        self.size = len(content)
        self.headers: dict[str, str] = entry.get("headers", {})
        self.dedup_id: str | None = entry.get("dedup_id")
        self.attempt: int = entry.get("attempt", 0)
        self.created_at = datetime.fromisoformat(entry["created_at"])
        if isinstance(content, bytes):
            self.body = content

    def __repr__(self) -> str:
        """Leaves out the body, the key and the headers, because a repr often reaches a log."""
        return f"Message(id={self.id!r}, size={self.size}, attempt={self.attempt})"

    def _raise_if_timed_out(self) -> None:
        if self._timeout_error:
            raise self._timeout_error

    @cached_property
    def body(self) -> bytes:
        """The whole body in memory. `open` reads a large one in constant memory instead."""
        with self.open() as file:
            return file.read()

    def json(self) -> Any:  # noqa: ANN401
        """Decodes the body as JSON. Raises ValueError if it is not."""
        return json.loads(self.body)

    def open(self) -> BinaryIO:
        """Returns the body as a seekable binary file. Reading it does not use the network."""
        return io.BytesIO(self._content) if isinstance(self._content, bytes) else self._content.open()

    @property
    def cancelled(self) -> Event:
        """Is set when the handler should give up, because its timeout has passed or the claim is lost."""
        event: Event = vars(self).get("_cancelled") or vars(self).setdefault("_cancelled", Event())
        return event

    def __getstate__(self) -> Json:
        """Leaves out the file and the event, so that a handler can pass the message to another process."""
        return {name: value for name, value in vars(self).items() if name != "_cancelled"} | {"_content": self.body}


def receive_inline(entry: Json) -> Message | None:
    """Constructs a Message whose body is in the entry as text. This common case needs no coroutine."""
    text: str | None = entry.get("body")
    if not text:
        return None
    message = Message.__new__(Message)
    message._fill(entry, text.encode())
    return message


async def receive(client: BaseClient, entry: Json) -> Message:
    """Constructs a Message without blocking an event loop."""
    message = Message.__new__(Message)
    message._fill(entry, await content_of(client, entry))
    return message


async def content_of(client: BaseClient, entry: Json) -> bytes | Spool:
    if "error" in entry:
        raise api_error(entry["error"])
    return await download(client, entry["reference"]) if "reference" in entry else bytes_of(entry, "body")


def unix_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()
