"""Claimed messages, and the queue in which they wait for a handler."""

import asyncio
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from .._bodies.downloads import RemoteBody
from ..types import Json
from .cancellation import Cancellation
from .received import Message, job_id_of

if TYPE_CHECKING:
    from .results import EncodedResult, ResultEncoder

OVERDUE_GRACE = 5  # how long a cancelled handler may take to return, before it counts as hung
RESULTS, JOBS, CANCEL_POLL = "results", "jobs", "cancel-poll"  # the features that the server announces


def name_of(entry: Json, features: frozenset[str]) -> str:
    """Returns the ID for logs and traces. Outside a job queue, a job's ID may name a message of another topic."""
    return job_id_of(entry) if JOBS in features else str(entry["id"])


class Reports(Protocol):
    """What a job's handler and its settlement need from a Reporter, whose module imports this one."""

    def report(self, delivery: Delivery, value: bytes) -> None: ...

    def hurry(self) -> None: ...

    def flush(self, deliveries: Iterable[Delivery], cutoff: float) -> None: ...


@dataclass(slots=True, eq=False)
class Delivery:
    """One claim of one message. All times are monotonic."""

    entry: Json
    key: bytes  # empty unless the subscription is ordered
    claimed_at: float
    claim_ends: float
    expires: float | None  # when the message's time to live ends
    features: frozenset[str] = frozenset()
    reporter: Reports | None = None  # set in a job queue
    progress: bytes | None = None  # the latest value as JSON, until the server has stored it
    job_cancelled: bool = False  # the server has said so; the claim is kept until the handler has returned
    download: RemoteBody | None = None  # set while a consumer downloads the body for the handler
    lost: bool = False
    extension_failed: bool = False  # the latest extension has failed while the claim was still valid
    settled: bool = False  # its ack or release has been queued
    succeeded: bool = False  # that was an ack
    excused: bool | None = False  # whether the server would not count its expiry; None after a request has failed
    started_at: float = 0  # when the handler started
    cancelled_at: float | None = None
    cancellation: Cancellation | None = None  # set when the handler is cancelled
    timeout_error: TimeoutError | None = None
    is_to_blame: bool = False  # no stop excuses its failure, because it has exceeded its timeout before that
    is_past_grace: bool = False  # its handler ignores its timeout
    was_reported_overdue: bool = False
    message: Message | None = None  # set while the handler runs
    task: asyncio.Task[None] | None = None  # the task that runs the handler, with asyncio
    encoder: ResultEncoder | None = None  # set once the handler has returned a Result
    result: EncodedResult | None = None

    @property
    def name(self) -> str:
        return name_of(self.entry, self.features)

    @property
    def runs_alone(self) -> bool:
        return bool(self.entry.get("run_alone"))

    @property
    def last_progress(self) -> bytes | None:
        """The value that has to travel with the ack."""
        return None if self.job_cancelled else self.progress

    def follows(self, claimed_before: Delivery) -> bool:
        """Returns whether this message comes after one of its key. An earlier one returns if its ack came too late.

        A key moves on to another segment only when its messages in the previous one have ended.
        """
        segment, _, offset = self.entry["id"].rpartition("-")
        other_segment, _, other_offset = claimed_before.entry["id"].rpartition("-")
        return bool(segment != other_segment or int(offset) > int(other_offset))

    def has_seen_cancellation(self) -> bool:
        return self.cancellation is not None and self.cancellation.was_seen

    def is_overdue(self) -> bool:
        """Returns whether the handler should have returned. That of a cancelled job may run to its normal end."""
        return self.cancelled_at is not None and (not self.job_cancelled or self.lost or bool(self.timeout_error))

    def is_hung(self, now: float) -> bool:
        """Returns whether the handler ignores its cancellation."""
        return self.message is not None and self.is_overdue() and now - (self.cancelled_at or now) >= OVERDUE_GRACE

    def cancel(self, now: float) -> None:
        """Cancels the running handler, at most once. Only the supervisor's thread calls it."""
        message = self.message
        if self.job_cancelled:
            if message:
                message.job_cancelled = True
            elif download := self.download:
                download.cancel_transfers()
        if not message or self.cancelled_at is not None:
            return
        self.cancelled_at = now
        message._timeout_error = self.timeout_error
        self.cancellation = cancellation = message.cancelled
        cancellation.set()
        if self.encoder:
            self.encoder.cancel()
        if self.task:
            with suppress(RuntimeError):  # the event loop is closed
                self.task.get_loop().call_soon_threadsafe(self._cancel_task)
        elif message._remote:
            if message._remote.has_transfers():  # a thread that waits for the body gets an error
                cancellation.was_seen = True
            message._remote.cancel_transfers()
        cancellation.end_waits()

    def _cancel_task(self) -> None:
        if self.task and self.message:  # otherwise the task has continued with another message
            self.message.cancelled.was_seen = True
            self.task.cancel()


class WaitingQueue:
    """The deliveries that have not started. At most one of each key is ready or running; the others follow it.

    The caller does the locking.
    """

    def __init__(self) -> None:
        self.ready: deque[Delivery] = deque()  # these wait only for a slot
        self._followers: dict[bytes, deque[Delivery]] = {}  # has an entry for each key that is ready or running

    def __len__(self) -> int:
        return len(self.ready) + sum(map(len, self._followers.copy().values()))  # `health` calls this without a lock

    def add(self, deliveries: list[Delivery]) -> None:
        for delivery in deliveries:
            if delivery.key in self._followers:
                self._followers[delivery.key].append(delivery)
                continue
            self.ready.append(delivery)
            if delivery.key:
                self._followers[delivery.key] = deque()

    def followers(self, key: bytes) -> Sequence[Delivery]:
        return self._followers.get(key, ())

    def advance(self, key: bytes) -> Delivery | None:
        """Returns the next delivery of a key whose handler has finished, or frees the key."""
        if self._followers[key]:
            return self._followers[key].popleft()
        del self._followers[key]
        return None

    def remove_followers(self, key: bytes) -> list[Delivery]:
        """Removes the deliveries that wait behind a running handler, which keeps its key."""
        if not key:
            return []
        removed = list(self._followers[key])
        self._followers[key].clear()
        return removed

    def free_key(self, running: Delivery) -> list[Delivery]:
        """Takes the key from a running handler whose message has ended, and removes its followers."""
        followers = self._followers.pop(running.key)
        running.key = b""
        return list(followers)

    def remove_ready(self, keep: int = 0) -> list[Delivery]:
        """Removes the ready deliveries after the first `keep`, with their followers."""
        removed = [self.ready.pop() for _ in range(len(self.ready) - keep)][::-1]
        return removed + [follower for first in removed for follower in self._followers.pop(first.key, ())]
