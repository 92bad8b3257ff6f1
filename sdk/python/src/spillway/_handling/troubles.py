"""Failures that may be the worker's own trouble, and not their job's: a temporary folder, or a process pool."""

import gc
import math
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import BrokenExecutor, Executor
from weakref import WeakKeyDictionary

from ..errors import TemporaryFolderError
from .deliveries import Delivery

STILL_RUNNING = "message %s is given back, because the handler of its earlier delivery has not returned"
GIVE_BACK_DELAY = 3  # of a job that would meet the same trouble if it came back at once
MAX_CROWDED_JOBS = 1000  # that are remembered; other workers may have finished them
_known_broken: WeakKeyDictionary[Executor, float] = WeakKeyDictionary()  # with the time when that was first seen
_unknown_pool: dict[str, float] = {}  # a dict, so that only one thread can take its entry


def causes(error: BaseException, *, also_suppressed: bool) -> Iterator[BaseException]:
    """Yields an error, those that it wraps, and the members of groups. `raise ... from None` suppresses a cause."""
    pending, seen = [error], set[int]()
    while pending:
        error = pending.pop()
        if id(error) in seen:
            continue
        seen.add(id(error))
        yield error
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions
        context = error.__context__ if also_suppressed or not error.__suppress_context__ else None
        pending += [cause for cause in (error.__cause__, context) if cause is not None]


class FolderTroubles:
    """Decides whether the temporary folder is to blame for a failure. A worker has one."""

    def __init__(self) -> None:
        self._crowded_alone: set[str] = set()  # the messages whose latest attempt was crowded without any other job

    def find(self, message_id: str, error: BaseException, *, is_alone: bool) -> TemporaryFolderError | None:
        """Returns the error because of which the attempt must not count, if any."""
        was_crowded_alone = message_id in self._crowded_alone
        self._crowded_alone.discard(message_id)
        found = next((e for e in causes(error, also_suppressed=True) if isinstance(e, TemporaryFolderError)), None)
        if not found or found.verdict == "never_fits":
            return None
        if found.verdict == "crowded" and is_alone:
            if was_crowded_alone:  # no other job will make room
                return None
            if len(self._crowded_alone) >= MAX_CROWDED_JOBS:
                self._crowded_alone.clear()
            self._crowded_alone.add(message_id)
            gc.collect()  # the tracebacks of failed jobs keep their messages, and so their files
        return found


def broken_pools(error: BaseException) -> list[BrokenExecutor]:
    return [cause for cause in causes(error, also_suppressed=False) if isinstance(cause, BrokenExecutor)]


def note_broken_pools(error: BaseException) -> None:
    """Records which pools are broken, if a handler's error says that any is.

    The error of a future does not lead to its pool, which is taken to be the next one that refuses work. If that is
    wrong, one job keeps an attempt, and only after another has failed.
    """
    for cause in causes(error, also_suppressed=True):
        if not isinstance(cause, BrokenExecutor):
            continue
        pool = refusing_pool(cause)
        if pool is None:
            _unknown_pool["broken_at"] = time.monotonic()
        elif pool not in _known_broken:
            _known_broken[pool] = _unknown_pool.pop("broken_at", time.monotonic())


def broke_before(errors: list[BrokenExecutor], delivery: Delivery) -> bool:
    """Returns whether a job has only been refused by pools that were known to be broken before its handler started.

    A refusal alone proves nothing, however soon it comes: the first part of a job can break a pool while its later
    parts are submitted. In doubt the job counts, or it could end worker after worker.
    """
    pools = map(refusing_pool, errors)
    return all(pool is not None and _known_broken.get(pool, math.inf) < delivery.started_at for pool in pools)


def refusing_pool(error: BrokenExecutor) -> Executor | None:
    """Returns the pool whose `submit` has raised the error. Work that a pool has accepted fails in its future."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    pool = frames[-1].f_locals.get("self") if frames and frames[-1].f_code.co_name == "submit" else None
    return pool if isinstance(pool, Executor) else None
