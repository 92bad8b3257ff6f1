"""A consumer's acks with a result or progress. No claim carries them, and they may wait for the result topic."""

import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import NamedTuple

from .._api.base import backoff_delays, log, names_in
from .._consuming.health import RequestStatus
from .._runtime import Wakeup, new_lock
from ..errors import RESULT_TOPIC_UNAVAILABLE, SpillwayError, TooLargeError, is_permanent
from .deliveries import Delivery

ENDED_CODES = ("claim_lost", "result_unconfirmed")
LOST_CODES = (*ENDED_CODES, "message_not_found", "segment_not_found", "subscription_not_found", "topic_not_found")
REQUEST_BYTES = 4 << 20  # a request, or the response to a trigger, must fit into Lambda's limit
PROGRESS_OVERHEAD = 256  # covers the field names and the receipts of a value
MAX_UPLOADED_RESULTS = 100  # in one request
# A consumer claims no messages while this many results, or this many bytes, are not yet stored.
MAX_UNSENT, MAX_UNSENT_BYTES = 2000, 16 << 20
Errors = dict[Delivery, SpillwayError]


class Unsent(NamedTuple):
    delivery: Delivery
    queued_at: float
    stored: Future[bool] | None


class ResultAcks:
    """Sends results in batches from the thread that runs `loop`. Their claims stay held, and so are extended.

    `send` acknowledges deliveries with retries, and returns the errors that remain. `finish` gets each delivery with
    its error, if any, once the ack is not attempted again. `on_change` is called after each batch.
    """

    def __init__(
        self,
        path: str,
        status: RequestStatus,
        linger: Callable[[], float],
        send: Callable[[list[Delivery]], Errors],
        finish: Callable[[Delivery, SpillwayError | None], None],
        on_change: Callable[[], None],
    ) -> None:
        self._path, self._status, self._linger = path, status, linger
        self._send, self._finish, self._on_change = send, finish, on_change
        self._wakeup = Wakeup()
        self._is_due = self._is_stopping = self._is_closed = self._has_warned = False
        self._blocked: list[Unsent] = []  # these wait for the result topic
        self._lock = new_lock()  # guards the fields below
        self._queue: list[Unsent] = []
        self._count = self._bytes = 0  # of all results that are queued, in flight or blocked
        self._late: set[Delivery] = set()  # those of them whose claims had already ended

    def add(self, delivery: Delivery, stored: Future[bool] | None = None) -> None:
        """Queues an ack. With `stored`, it is sent at once, and the future then says whether it has succeeded."""
        with self._lock:
            self._queue.append(Unsent(delivery, time.monotonic(), stored))
            self._count += 1
            self._bytes += result_size(delivery)
            if delivery.lost:
                self._late.add(delivery)
            is_first = len(self._queue) == 1
        if self._is_closed:
            self._abandon([])
        elif stored or delivery.lost or self._bytes >= REQUEST_BYTES or self._count >= MAX_UNSENT:
            self.flush()
        elif is_first:
            self._wakeup.set()

    def has_queued(self) -> bool:
        return bool(self._queue)

    def has_late(self) -> bool:
        return bool(self._late)

    def is_backed_up(self) -> bool:
        return bool(self._blocked) or self._count >= MAX_UNSENT or self._bytes >= MAX_UNSENT_BYTES

    def flush(self) -> None:
        if self._queue:
            self._is_due = True
            self._wakeup.set()

    def stop(self) -> None:
        """Gives each result one more attempt, instead of waiting for the result topic."""
        self._is_stopping = True
        self._wakeup.set()

    def close(self) -> None:
        self._is_closed = True
        self._wakeup.set()

    def report_blocked(self, error: SpillwayError) -> None:
        """Warns once, until the result topic has accepted a result again."""
        if not self._has_warned:
            self._has_warned = True
            warn_blocked(self._path, error)

    def loop(self) -> None:
        delays, retry_at = backoff_delays(), 0.0
        while not self._is_closed:
            if not self._queue and not self._blocked:
                self._wakeup.wait()
                continue
            due_at = retry_at if self._blocked else self._due_at()
            if not self._is_stopping and time.monotonic() < due_at:
                self._wakeup.wait(due_at - time.monotonic())
                continue
            if error := self._send_batch():
                retry_at = time.monotonic() + error.retry_after + next(delays)
            else:
                delays = backoff_delays()
            self._on_change()
        self._abandon(self._blocked)

    def _due_at(self) -> float:
        return 0 if self._is_due else self._queue[0].queued_at + self._linger()

    def _send_batch(self) -> SpillwayError | None:
        """Returns the error for which results have to wait, if any."""
        self._is_due = False
        batch = self._blocked + self._take()
        errors = self._send([unsent.delivery for unsent in batch])
        if self._is_closed:
            self._blocked = batch
            return None
        blocked: list[Unsent] = []
        for unsent in batch:
            error = errors.get(unsent.delivery)
            if error and error.code == RESULT_TOPIC_UNAVAILABLE and not self._is_stopping:
                blocked.append(unsent)
            else:
                self._end(unsent, error)
        self._blocked = blocked
        if not blocked:
            self._has_warned = False
            self._status.clear("result")
            return None
        error = errors[blocked[0].delivery]
        self._status.fail("result", error)
        self.report_blocked(error)
        return error

    def _take(self) -> list[Unsent]:
        with self._lock:
            taken, self._queue = self._queue, []
        return taken

    def _end(self, unsent: Unsent, error: SpillwayError | None) -> None:
        with self._lock:
            self._late.discard(unsent.delivery)
            self._count -= 1
            self._bytes -= result_size(unsent.delivery)
        self._finish(unsent.delivery, error)
        if unsent.stored:
            unsent.stored.set_result(error is None)

    def _abandon(self, blocked: list[Unsent]) -> None:
        """Frees the workers that wait for an ack which will not be sent any more."""
        for unsent in blocked + self._take():
            if unsent.stored:
                unsent.stored.set_result(False)


def result_size(delivery: Delivery) -> int:
    return delivery.result.size if delivery.result else 0


def ack_size(delivery: Delivery) -> int:
    progress = delivery.last_progress
    # API Gateway encodes a request again for Lambda, which at most doubles JSON.
    return result_size(delivery) + (PROGRESS_OVERHEAD + 2 * len(progress) if progress else 0)


def split_by_size(deliveries: list[Delivery], max_bytes: int) -> list[list[Delivery]]:
    """Splits acks into requests whose results and progress are within the limits. A single one may be larger."""
    requests: list[list[Delivery]] = [[]]
    size = uploaded = 0
    for delivery in deliveries:
        if added := ack_size(delivery):
            is_uploaded = bool(delivery.result and delivery.result.is_uploaded)
            fits = size + added <= max_bytes and uploaded + is_uploaded <= MAX_UPLOADED_RESULTS
            if requests[-1] and not fits:
                requests.append([])
                size = uploaded = 0
            size += added
            uploaded += is_uploaded
        requests[-1].append(delivery)
    return requests


def is_refusal(error: SpillwayError) -> bool:
    """Returns whether an ack has failed because its result will never be accepted, which fails the message."""
    return isinstance(error, TooLargeError) or (is_permanent(error) and error.code not in LOST_CODES)


def warn_blocked(path: str, error: SpillwayError) -> None:
    log.warning("%s: finished jobs keep their claims until their results can be stored: %s", names_in(path), error)
