"""An idempotent producer that batches messages."""

import json
import os
import time
from base64 import b64encode
from concurrent.futures import Future
from itertools import accumulate
from threading import Condition, Thread
from typing import NamedTuple, Self, TypedDict, Unpack
from uuid import uuid4

from .client import Client, Json, SpillwayError, route, transfer

BATCH_MESSAGES, BATCH_BYTES = 10_000, 4 << 20  # a batch must fit into one Lambda request
INLINE_BYTES, BUFFER_BYTES = 1 << 20, 32 << 20


class Options(TypedDict, total=False):
    headers: dict[str, str]
    delay: float
    ttl: float
    dedup_id: str


class Sent(TypedDict, total=False):
    """The result of sending one message."""

    id: str
    delayed_id: str
    duplicate: bool
    warnings: list[str]


class Pending(NamedTuple):
    entry: Json
    upload: bytes
    size: int
    future: Future[Sent]


class Producer:
    """Sends messages in batches, one batch at a time, so that each key stays in order and retries add no duplicates."""

    def __init__(self, client: Client, topic: str, *, linger: float = 0.005) -> None:
        self._client, self._path, self._linger = client, route(topic), linger
        self._id, self._sequence = uuid4().hex, 0
        self._changed = Condition()  # guards the fields below
        self._queue: list[Pending] = []
        self._buffered = 0  # bytes queued or in flight; the sender thread runs while this is above 0
        self._failure: Exception | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.flush()

    def send(self, body: str | bytes, *, key: str | bytes = b"", **options: Unpack[Options]) -> Future[Sent]:
        """Queues a message and returns a future of its result. Blocks while the buffer is full."""
        body, key = (v.encode() if isinstance(v, str) else v for v in (body, key))
        inline, upload = (body, b"") if len(body) <= INLINE_BYTES else (b"", body)
        encoded = {f"{name}_base64": b64encode(v).decode() for name, v in [("key", key), ("body", inline)] if v}
        text = json.dumps({**options, **encoded})  # also copies the headers, which the caller may change later
        escapes = text.count('"') + text.count("\\")  # API Gateway escapes the request again for Lambda
        pending = Pending(json.loads(text), upload, len(text) + escapes + len(upload), Future())
        pending.future.set_running_or_notify_cancel()
        with self._changed:
            self._changed.wait_for(lambda: self._buffered < BUFFER_BYTES)
            if not self._buffered:
                Thread(target=self._drain, daemon=False).start()
            self._queue.append(pending)
            self._buffered += pending.size
        return pending.future

    def flush(self) -> None:
        """Waits for all messages, and raises the first failure since the last flush."""
        with self._changed:
            self._changed.wait_for(lambda: not self._buffered)
            failure, self._failure = self._failure, None
        if failure:
            raise failure

    def _drain(self) -> None:
        time.sleep(self._linger)
        while True:
            with self._changed:
                # A message that needs an upload is sent on its own, so it counts as a full batch.
                totals = accumulate(BATCH_BYTES if p.upload else p.size for p in self._queue[:BATCH_MESSAGES])
                count = max(1, sum(total <= BATCH_BYTES for total in totals))
                batch, self._queue = self._queue[:count], self._queue[count:]
            for pending, outcome in zip(batch, self._send_batch(batch), strict=True):
                if isinstance(outcome, Exception):
                    self._failure = self._failure or outcome
                    pending.future.set_exception(outcome)
                else:
                    pending.future.set_result(outcome)
            with self._changed:
                self._buffered -= sum(pending.size for pending in batch)
                self._changed.notify_all()
                if not self._buffered:
                    return

    def _send_batch(self, batch: list[Pending]) -> list[Sent | Exception]:
        self._sequence += 1
        # Forked processes need separate IDs, or the server would mistake one's requests for retries of another's.
        producer = {"id": f"{self._id}-{os.getpid()}", "sequence": self._sequence}
        try:
            kind, entries = "messages", [pending.entry for pending in batch]
            if batch[0].upload:
                kind, entries = "references", [entries[0] | self._client.retry(lambda: self._upload(batch[0].upload))]
            results = self._client.call("POST", f"{self._path}/{kind}", {kind: entries, "producer": producer})
            return [SpillwayError(r["error"]) if "error" in r else r for r in results["results"]]
        except Exception as error:
            return [error] * len(batch)

    def _upload(self, body: bytes) -> Json:
        response = self._client.call_once("POST", f"{self._path}/uploads", {"objects": [{"size": len(body)}]})
        if "error" in (upload := response["uploads"][0]):
            raise SpillwayError(upload["error"])
        transfer(upload["method"], upload["url"], upload.get("headers", {}), body)
        return {"object": upload["object"], "format": "payload"}
