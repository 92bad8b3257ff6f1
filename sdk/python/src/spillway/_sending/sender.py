"""What Producer and AsyncProducer share: uploading large bodies, and sending messages in idempotent batches."""

import json
import time
from binascii import a2b_base64, b2a_base64
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any

from .._api.base import BaseClient, History, route
from .._bodies.sources import INLINE_BYTES, Source, known_size
from .._bodies.transfers import Transfer
from .._bodies.uploads import UploadRoute, upload
from .._runtime import new_lock, start_or_call, wake
from .._telemetry import tracing
from .._values.encoding import encode_json
from .._values.times import to_seconds
from ..errors import SEQUENCE_OUT_OF_ORDER, SpillwayError, TooLargeError, api_error
from ..types import Json
from .batches import Large, Outcome, Pending, Sent, inline_entry, reference_fields, report_warnings
from .key_rule import key_in_body
from .sequences import Sequences

BATCH_MESSAGES, BATCH_BYTES = 10_000, 4 << 20  # a batch must fit into one Lambda request
BATCH_REFERENCES = 100
PARALLEL_UPLOADS = 4
OUTCOME_UNKNOWN = {
    "code": "outcome_unknown",
    "message": "an attempt may have stored the message, and a copy of this process has since used the producer's ID",
    "retryable": False,
}
ANY_KEY = b""  # stands for the key of every message while the topic may derive keys


@dataclass
class MessageRoute(UploadRoute):
    """Lets the server refuse a message before its body is uploaded, and learns the topic's `partition_key`."""

    message: Json
    key_rule: str = ""

    def call(self, transfer: Transfer, step: Json) -> Json:
        if "objects" not in step and "start" not in step:
            return super().call(transfer, step)
        response = super().call(transfer, step | {"message": self.message})
        self.key_rule = response.get("partition_key", "")
        return response


class Uploader:
    """Uploads the bodies of a producer in threads, a few at a time, and starts them in order."""

    def __init__(self, client: BaseClient, topic_path: str) -> None:
        self._client, self._path = client, f"{topic_path}/uploads"
        self._lock = new_lock()  # guards the fields below
        self._waiting: deque[tuple[Pending, Large, Future[None]]] = deque()
        self._running: set[Transfer] = set()
        self._thread_count = 0

    def submit(self, pending: Pending, large: Large) -> Future[None]:
        """Returns a future that is done when the message's entry is complete."""
        outcome: Future[None] = Future()
        with self._lock:
            self._waiting.append((pending, large, outcome))
            if self._thread_count == PARALLEL_UPLOADS:
                return outcome
            self._thread_count += 1
        start_or_call(self._work)
        return outcome

    def cancel(self) -> None:
        with self._lock:
            self._waiting.clear()
            for transfer in self._running:
                transfer.cancel()

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._thread_count -= 1
                    return
                pending, large, outcome = self._waiting.popleft()
                transfer = Transfer(self._client)
                self._running.add(transfer)
            try:
                self._upload(transfer, pending, large)
            except Exception as error:
                outcome.set_exception(error)
            else:
                outcome.set_result(None)
            with self._lock:
                self._running.remove(transfer)

    def _upload(self, transfer: Transfer, pending: Pending, large: Large) -> None:
        uploads = MessageRoute(self._path, json.loads(pending.entry) | {"key_derived": isinstance(large.body, bytes)})
        with Source(large.body, transfer) as source:
            if not isinstance(large.body, bytes) and source.size <= INLINE_BYTES:  # a stream that turned out short
                set_inline(pending, source)
                return
            uploaded = upload(transfer, uploads, source, large.content_type, pending.progress)
        derived = b""
        if isinstance(large.body, bytes) and not pending.key and uploads.key_rule.startswith("$"):
            key = key_in_body(uploads.key_rule, large.body)
            derived = b'"key_derived":true,"key_base64":"%b"' % b2a_base64(key, newline=False)
        fields = filter(None, [pending.entry[1:-1], derived, reference_fields(uploaded)])
        pending.set_entry(b"{%b}" % b",".join(fields), is_reference=True)


def set_inline(pending: Pending, source: Source) -> None:
    if pending.progress:
        pending.progress.start(source.size)
    pending.set_entry(inline_entry(pending.entry[1:-1], source.read()))


def read_small_file(pending: Pending) -> bool:
    """Puts a file into its message's entry, unless it has grown too large meanwhile. It blocks, and may be repeated."""
    if large := pending.large:
        with Source(large.body) as source:
            if source.size <= INLINE_BYTES:
                set_inline(pending, source)
                pending.large = None
    return not pending.large


def refused_as_behind(results: list[Json], history: History) -> list[int]:
    """Returns the indexes of the messages that the server has refused because it has seen a later sequence."""
    # If the server has refused a retry as a whole, the results are those of the attempt before.
    was_retry_refused = history.failure is not None and history.failure.code == SEQUENCE_OUT_OF_ORDER
    errors = [(index, result["error"]) for index, result in enumerate(results) if "error" in result]
    return [i for i, e in errors if e["code"] == SEQUENCE_OUT_OF_ORDER or (was_retry_refused and e.get("retryable"))]


class Sender:
    """Sends queued messages one batch at a time, so that each key stays in order and retries add no duplicates.

    A message moves from `_queue` to `_ready`, and from there into a batch. While its body or an earlier one of its key
    is being uploaded, it waits in `_held` between the two. Any thread may call `add`; the rest has one caller.
    """

    def __init__(self, client: BaseClient, topic: str, linger: float | timedelta | None) -> None:
        self._client, self._topic, self._path, self._linger = client, topic, route(topic), to_seconds(linger)
        self._queue: deque[Pending] = deque()
        self._held: dict[bytes | int, deque[Pending]] = {}  # by `_key_of`
        self._has_explicit_keys: bool | None = None  # None until the topic has been read
        self._ready: deque[Pending] = deque()
        self._in_flight: list[Pending] = []  # stays set if the request is interrupted
        self._uploader = Uploader(client, self._path)
        self._file_lock = new_lock()
        self._uploaded: deque[bytes | int] = deque()  # the keys in `_held` whose uploads have ended
        self._idle: Future[None] | None = None  # set while nothing can be sent
        self._sequences = Sequences()
        self._batch_bytes = BATCH_BYTES  # lowered when a request turns out to be too large
        self.telemetry = tracing.Telemetry(client, topic)

    def add(self, pending: Pending) -> None:
        self._queue.append(pending)
        if idle := self._idle:
            wake(idle)

    def abandon(self) -> list[Pending]:
        """Cancels the uploads, and returns all messages without a result."""
        self._uploader.cancel()
        held = [pending for line in self._held.values() for pending in line]
        return sorted([*self._in_flight, *self._ready, *held, *self._queue], key=lambda pending: pending.number)

    async def send_next(self, buffered: int, *, may_linger: bool = True) -> tuple[list[Pending], list[Outcome]]:
        """Sends a batch, possibly an empty one, out of the `buffered` bytes of unsent messages.

        If the call is cancelled, the next one repeats its request, which adds no duplicates.
        """
        is_resumed = bool(self._in_flight)
        if not is_resumed:
            await self._wait_until_ready()
            first = self._ready[0]
            linger = self._client._linger if self._linger is None else self._linger
            remaining = first.queued_at + linger - time.monotonic() if may_linger else 0
            if remaining > 0 and buffered < self._batch_bytes and not first.large and not first.is_reference:
                await self._client._runtime.sleep(remaining)
                await self._admit()
            self._in_flight = self._take()
            self._sequences.advance()
        batch = self._in_flight
        started = time.monotonic()
        try:
            results = await self._send(batch, is_resumed=is_resumed)
            if results is None:
                self._in_flight = []
                return [], []
            if None in results:
                batch = self._put_back(batch, results)
            outcomes = [self._outcome(result) for result in results if result is not None]
        except Exception as error:
            outcomes = [error] * len(batch)
        self._in_flight = []
        if not batch:
            return [], []
        for pending, outcome in zip(batch, outcomes, strict=True):
            if pending.span:
                tracing.end_send(pending.span, outcome)
            if pending.progress and not isinstance(outcome, Exception):
                pending.progress.finish()
        self.telemetry.sent(outcomes, time.monotonic() - started)
        return batch, outcomes

    def _put_back(self, batch: list[Pending], results: list[Json | None]) -> list[Pending]:
        """Makes the messages without a result the next to be sent, and returns the others."""
        pairs = list(zip(batch, results, strict=True))
        self._ready.extendleft([pending for pending, result in reversed(pairs) if result is None])
        return [pending for pending, result in pairs if result is not None]

    async def _wait_until_ready(self) -> None:
        await self._admit()
        while not self._ready:
            self._idle = Future()  # before the check, so that what arrives after the check finds it
            if not self._queue and not self._uploaded:
                await self._client._runtime.wait(self._idle, None)
            self._idle = None
            await self._admit()

    async def _admit(self) -> None:
        """Starts the uploads of new messages, and makes all messages ready that wait for no upload."""
        queue, held, ready = self._queue, self._held, self._ready
        for _ in range(len(queue)):
            large = queue[0].large
            if large and await self._needs_upload(large):
                self._start_upload(queue[0], large)
                held.setdefault(self._key_of(queue[0]), deque()).append(queue.popleft())
            elif held and (line := held.get(self._key_of(queue[0]))) is not None:
                line.append(queue.popleft())
            else:
                ready.append(queue.popleft())
        while self._uploaded:
            self._release(self._uploaded.popleft())
        if held and self._has_explicit_keys is None and len(held[ANY_KEY]) > 1:
            await self._separate_keys()

    def _key_of(self, pending: Pending) -> bytes | int:
        """Returns what messages share if they must stay in order."""
        return (pending.key or pending.number) if self._has_explicit_keys else ANY_KEY

    async def _separate_keys(self) -> None:
        """Lets messages pass the uploads of other keys, unless the topic derives keys, which only the server knows."""
        try:
            topic = await self._client._call("GET", self._path)
            self._has_explicit_keys = not topic["config"]["partition_key"]
        except SpillwayError, KeyError:  # keeping all messages in order is always safe
            self._has_explicit_keys = False
        for pending in self._held.pop(ANY_KEY):
            self._held.setdefault(self._key_of(pending), deque()).append(pending)
        for key in list(self._held):
            self._release(key)

    async def _needs_upload(self, large: Large) -> bool:
        if isinstance(large.body, bytes):
            return True
        size = await self._use_file(partial(known_size, large.body))
        return size is None or size > INLINE_BYTES

    async def _use_file[T](self, function: Callable[[], T]) -> T:
        """Makes a repeated call wait for a cancelled one, whose thread may still move the file's position."""

        def call() -> T:
            with self._file_lock:
                return function()

        return await self._client._runtime.offload(call)

    def _start_upload(self, pending: Pending, large: Large) -> None:
        def on_done(_: object) -> None:
            self._uploaded.append(self._key_of(pending))
            if idle := self._idle:
                wake(idle)

        large.upload = self._uploader.submit(pending, large)
        large.upload.add_done_callback(on_done)

    def _release(self, key: bytes | int) -> None:
        """Makes the messages of a key ready, up to its first unfinished upload."""
        line = self._held.get(key)
        while line:
            if (large := line[0].large) and large.upload:
                if not large.upload.done():
                    return
                if not large.upload.exception():
                    line[0].large = None
            self._ready.append(line.popleft())
        self._held.pop(key, None)

    def _take(self) -> list[Pending]:
        """Takes inline messages or references, whichever come first. They pass the other kind, except within a key."""
        ready = self._ready
        batch = [ready.popleft()]
        if batch[0].large:
            return batch
        is_reference = batch[0].is_reference
        limit = BATCH_REFERENCES if is_reference else BATCH_MESSAGES
        room = self._batch_bytes - batch[0].request_size
        passed: list[Pending] = []
        passed_keys: set[bytes | int] = set()
        while ready and len(batch) < limit and len(passed) < BATCH_MESSAGES:
            following = ready[0]
            is_other_kind = following.large or following.is_reference != is_reference
            if is_other_kind or (passed and self._key_of(following) in passed_keys):
                passed.append(ready.popleft())
                passed_keys.add(self._key_of(following))
                continue
            room -= following.request_size
            if room < 0:
                break
            batch.append(ready.popleft())
        ready.extendleft(reversed(passed))
        return batch

    async def _send(self, batch: list[Pending], *, is_resumed: bool) -> list[Json | None] | None:
        """Returns the results of `_produce`, or None after putting the messages back to be sent in another way."""
        first = batch[0]
        if large := first.large:
            if large.upload:
                large.upload.result()  # raises, because only a failed upload is still attached to its message
            if await self._use_file(partial(read_small_file, first)):
                self._ready.appendleft(first)
            else:
                self._upload_instead(first, large)
            return None
        if first.is_reference or first.request_size <= self._batch_bytes:
            try:
                kind = "references" if first.is_reference else "messages"
                return await self._produce(kind, [pending.entry for pending in batch], is_resumed=is_resumed)
            except TooLargeError:  # a proxy has a lower limit than the server
                if first.is_reference and len(batch) == 1:
                    raise
                self._batch_bytes = sum(pending.request_size for pending in batch) // 2
                if len(batch) > 1:
                    self._ready.extendleft(reversed(batch))
                    return None
        fields = json.loads(first.entry)
        body = fields.pop("body").encode() if "body" in fields else a2b_base64(fields.pop("body_base64"))
        first.set_entry(encode_json(fields))
        self._upload_instead(first, Large(body))
        return None

    def _upload_instead(self, pending: Pending, large: Large) -> None:
        """Starts the upload of a message that was ready, and holds back the later messages of its key again."""
        key = self._key_of(pending)
        later = [other for other in self._ready if self._key_of(other) == key]
        self._ready = deque(other for other in self._ready if self._key_of(other) != key)
        pending.large = large
        self._held[key] = deque([pending, *later, *self._held.get(key, ())])
        self._start_upload(pending, large)

    async def _produce(self, kind: str, entries: list[bytes], *, is_resumed: bool) -> list[Json | None]:
        """Returns the result of each message, or None for one that must be sent again under the producer's new ID."""
        request = b'{"%b":[%b],"producer":%b}' % (kind.encode(), b",".join(entries), self._sequences.encode())
        history = History()
        try:
            results: list[Any] = (await self._client._call("POST", f"{self._path}/{kind}", request, history=history))[
                "results"
            ]
        except SpillwayError as error:
            if error.code != SEQUENCE_OUT_OF_ORDER:
                raise
            results = [{"error": error.args[0]}] * len(entries)
        if len(results) != len(entries):
            raise ValueError(f"the response has {len(results)} results for {len(entries)} messages")
        if refused := refused_as_behind(results, history):
            self._sequences.abandon_id()
        for index in refused:
            if is_resumed or history.uncertain or index in history.uncertain_entries:
                results[index] = {"error": dict(OUTCOME_UNKNOWN)}
            elif not self._sequences.is_first:  # otherwise another new ID would not help
                results[index] = None
        return results

    def _outcome(self, result: Any) -> Outcome:  # noqa: ANN401
        if "error" in result:
            return api_error(result["error"])
        if "warnings" in result:
            report_warnings(self._client, self._topic, result["warnings"])
        sent: Sent = result
        return sent
