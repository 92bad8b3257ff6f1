"""Running the handler for one record of a trigger's event, and cancelling it when its time ends."""

import asyncio
import math
import os
import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from .._bodies.bodies import download
from .._bodies.downloads import Origin, RemoteBody
from .._handling.attempts import Invoke, NewEncoder, call_handler
from .._handling.cancellation import Stopping
from .._handling.deliveries import Delivery
from .._handling.outcomes import DownloadUnavailableError, completed, is_request
from .._handling.received import Message, receive
from .._handling.workers import StoppedError
from .._jobs.jobs import StartedJob
from .._runtime import Wait, new_lock, start_or_call, start_thread, wait_blocking, wait_in_loop
from .._telemetry.tracing import Telemetry
from .._values.encoding import bytes_of
from ..errors import SpillwayError
from .events import Record

MAX_CHECK_INTERVAL = 0.25
MAX_MARGIN, MARGIN_SHARE = 5, 0.2  # of a function's time, for cancelling its handler and reporting that
SET_ADDRESS = "Spillway's address: pass the option client, or set SPILLWAY_ENDPOINT"


class Deadline(NamedTuple):
    """The monotonic times at the end of a function's invocation. A webhook has none."""

    cancel_at: float = math.inf
    abandon_at: float = math.inf  # a job is then released, although its handler has not returned
    ends: float = math.inf

    @classmethod
    def after(cls, seconds: float) -> Deadline:
        ends, margin = time.monotonic() + seconds, min(seconds * MARGIN_SHARE, MAX_MARGIN)
        return cls(ends - margin, ends - margin * 2 / 3, ends)


class HandlerCall:
    """The handler runs in the thread or task that calls `run`. Any thread may call the other methods."""

    def __init__(self, record: Record, deadline: Deadline, stopping: Stopping) -> None:
        key = bytes_of(record.entry, "key") if record.is_ordered else b""
        self.delivery = Delivery(record.entry, key, time.monotonic(), math.inf, None, record.features)
        self.record = record
        self.job: StartedJob | None = None
        self.on_overdue: Callable[[BaseException], object] | None = None  # called once, at `deadline.abandon_at`
        self._deadline, self._stopping = deadline, stopping
        self._stopped = False
        self._lock = new_lock()  # guards the cancellation

    async def run(
        self,
        origin: Origin,
        invoke: Invoke,
        telemetry: Telemetry,
        new_encoder: NewEncoder,
        *,
        in_loop: bool,
        lazy: bool,
    ) -> BaseException | None:
        """Returns the error that prevents the message's ack, if any. It is StoppedError after a stop."""
        delivery, wait_for = self.delivery, wait_in_loop if in_loop else wait_blocking
        delivery.task = asyncio.current_task() if in_loop else None
        if delivery.job_cancelled:
            return StoppedError()
        try:
            message = await receive(origin, delivery.entry, lazy=True, wait_for=wait_for)
        except Exception as failure:
            is_outage = isinstance(failure, SpillwayError) and failure.retryable
            return DownloadUnavailableError(failure) if is_outage else failure
        message.topic, message.subscription = self.record.topic, self.record.subscription
        message._job, message._stopping = self.job, self._stopping
        invoke = partial(self._invoke, invoke, wait_for, lazy)
        delivery.started_at = time.monotonic()
        error = await call_handler(delivery, message, invoke, telemetry, new_encoder)
        # A cancelled handler may have returned without doing its work.
        was_interrupted = delivery.cancelled_at is not None or isinstance(error, StoppedError | asyncio.CancelledError)
        is_decided = delivery.timeout_error or (error is not None and is_request(error))
        return StoppedError() if self._stopped and was_interrupted and not is_decided else error

    async def _invoke(self, invoke: Invoke, wait_for: Wait, lazy: bool, message: Message) -> object:
        """The download is a part of the call, so that a cancellation ends it too."""
        try:
            self._raise_if_ended()
            if not lazy and isinstance(remote := message._content, RemoteBody):
                message._content = await download(remote, wait_for)
                self._raise_if_ended()
            return await completed(await invoke(message))
        except asyncio.CancelledError:
            task = self.delivery.task
            if task and task.cancelling() and self.delivery.cancelled_at is None:  # the event loop is shutting down
                self._stopped = True
            raise

    def _raise_if_ended(self) -> None:
        if self._stopped or self.delivery.job_cancelled:
            raise StoppedError
        if error := self.delivery.timeout_error or self._timeout_error(time.monotonic()):
            raise error

    def needs_checks(self) -> bool:
        return self.job is not None or self.delivery.reporter is not None or self._deadline.cancel_at < math.inf

    def cancel_job(self) -> None:
        """Cancels the handler, or keeps it from starting, because the server has said that its job is cancelled."""
        with self._lock:
            self.delivery.job_cancelled = True
            self.delivery.cancel(time.monotonic())

    def stop(self) -> None:
        """Cancels the handler, or keeps it from starting, through no fault of the message."""
        with self._lock:
            self._stopped = True
            self.delivery.cancel(time.monotonic())

    def check(self, now: float) -> float:
        """Cancels the handler if its job is cancelled or its time has ended. Returns when the next check is due."""
        if self.delivery.job_cancelled:
            self.cancel_job()
        if not self.delivery.timeout_error and not self._stopped:
            error = self._timeout_error(now)
            if not error:
                return min(self._deadline.cancel_at, self._claim_ends())
            with self._lock:
                self.delivery.is_to_blame = not self._stopping
                self.delivery.timeout_error = error
                self.delivery.cancel(now)
        if not self.on_overdue or not self.delivery.timeout_error:
            return math.inf
        if now < self._deadline.abandon_at:
            return self._deadline.abandon_at
        on_overdue, self.on_overdue = self.on_overdue, None
        start_or_call(partial(on_overdue, self.delivery.timeout_error))
        return math.inf

    def _timeout_error(self, now: float) -> TimeoutError | None:
        if now >= self._deadline.cancel_at:
            return TimeoutError("the handler did not finish before the function's timeout")
        if now >= self._claim_ends():
            return TimeoutError("the handler did not finish before the job's claim ended")
        return None

    def _claim_ends(self) -> float:
        if not self.job or self.job.handed_off:  # whoever has the job now may have extended it
            return math.inf
        return -math.inf if self.job.lost else self.job.claim_ends


class Watchdog:
    """Checks the running calls from one thread, which exists only while there are any."""

    def __init__(self) -> None:
        self._lock = new_lock()  # guards the fields below
        self._calls: set[HandlerCall] = set()
        self._process: int | None = None  # in which the thread runs; a forked process needs its own

    def add(self, call: HandlerCall) -> None:
        with self._lock:
            needs_thread = self._process != os.getpid()
            if needs_thread:
                self._calls, self._process = set(), os.getpid()
            self._calls.add(call)
        if needs_thread:
            try:
                start_thread(self._watch)
            except RuntimeError:  # the next call tries again
                self._process = None
                raise

    def remove(self, call: HandlerCall) -> None:
        with self._lock:
            self._calls.discard(call)

    def _watch(self) -> None:
        while calls := self._calls_or_end():
            now = time.monotonic()
            due = min(call.check(now) for call in calls)
            time.sleep(min(max(due - time.monotonic(), 0), MAX_CHECK_INTERVAL))

    def _calls_or_end(self) -> list[HandlerCall]:
        with self._lock:
            if not self._calls:
                self._process = None
            return list(self._calls)
