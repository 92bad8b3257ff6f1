"""What a failure means for its message and for the consumer: whether it counts, and whether the consumer goes on."""

import asyncio
import signal
from collections.abc import Callable
from typing import NamedTuple

from .._api.base import log
from .._handling.attempts import Backoff, report_failure
from .._handling.deliveries import Delivery
from .._handling.outcomes import INTERRUPTED, UNHANDLED, NotRunError, Release, is_request
from .._handling.troubles import GIVE_BACK_DELAY, STILL_RUNNING, FolderTroubles, broke_before, broken_pools
from .._handling.workers import StillRunningError, StoppedError
from ..errors import BrokenPoolError


class Decision(NamedTuple):
    release: Release
    fatal: BaseException | None = None  # ends the consumer
    blames_job: bool = False  # a job has caused that end, which therefore excuses no other


class Failures:
    """Decides for one subscription. Any worker may call it."""

    def __init__(self, path: str, backoff: Backoff, stack_traces: bool, stop_starting: Callable[[], None]) -> None:
        self._stop_starting = stop_starting
        self._path, self._backoff, self._stack_traces = path, backoff, stack_traces
        self._folder = FolderTroubles()
        self.has_run_a_handler = False

    def decide(
        self, delivery: Delivery, error: BaseException, *, is_alone: bool, is_excusing: bool, is_aborted: bool
    ) -> Decision:
        """Also logs why the message is not acknowledged."""
        if isinstance(error, StoppedError):
            return Decision(UNHANDLED)
        if isinstance(error, StillRunningError):
            log.warning(STILL_RUNNING, delivery.name)
            return Decision(Release(GIVE_BACK_DELAY))
        if isinstance(error, NotRunError) and not self.has_run_a_handler:  # every message would fail the same way
            return Decision(INTERRUPTED, error)
        if trouble := self._folder.find(delivery.entry["id"], error, is_alone=is_alone):
            if trouble.verdict == "unusable":
                return Decision(INTERRUPTED, trouble)
            log.warning("message %s is given back until other jobs have made room: %s", delivery.name, trouble)
            return Decision(Release(GIVE_BACK_DELAY))
        # The signal that has stopped the consumer may have killed the processes of its pool too.
        if not is_excusing and (broken := broken_pools(error)):
            return self._after_broken_pool(delivery, error, broke_before(broken, delivery))
        release = self._release(delivery, error, is_excusing=is_excusing, is_aborted=is_aborted)
        return Decision(release)

    def after_interrupt(self, delivery: Delivery, error: BaseException, *, is_excusing: bool) -> Decision:
        """Decides on an error that ends the consumer: a KeyboardInterrupt in an event loop, or a fault of the SDK."""
        if not delivery.started_at or isinstance(error, asyncio.CancelledError):
            return Decision(UNHANDLED, error)
        if is_excusing or (isinstance(error, KeyboardInterrupt) and signals_interrupt()):
            return Decision(INTERRUPTED, error)
        return Decision(Release(None, type(error).__name__), error, blames_job=True)

    def after_refusal(self, delivery: Delivery, error: BaseException, *, is_excusing: bool) -> Release:
        """Fails a message whose result the server has refused."""
        return report_failure(delivery, error, self._path, self._backoff, stack_traces=False, is_excused=is_excusing)

    def _release(self, delivery: Delivery, error: BaseException, *, is_excusing: bool, is_aborted: bool) -> Release:
        if delivery.job_cancelled:
            return UNHANDLED
        if is_aborted and not delivery.timeout_error and not is_request(error):
            return INTERRUPTED if delivery.started_at else UNHANDLED
        if delivery.lost:
            log.warning("message %s was abandoned, because its claim was lost", delivery.name)
            return UNHANDLED
        is_excused = is_excusing and not delivery.is_to_blame
        return report_failure(delivery, error, self._path, self._backoff, self._stack_traces, is_excused=is_excused)

    def _after_broken_pool(self, delivery: Delivery, error: BaseException, is_innocent: bool) -> Decision:
        """Any of the running jobs may have crashed the pool, so their claims expire, as if the process had crashed.

        The server then has the last attempt of each run alone, and only the culprit fails that.
        """
        self._stop_starting()  # at once, because logging the failure takes time
        fatal = BrokenPoolError(
            f"a pool of processes or threads is broken, as the handler of message {delivery.name} has found. "
            "The consumer has stopped, because every further job would fail: restart it with a new pool"
        )
        fatal.__cause__ = error
        if is_innocent:
            return Decision(UNHANDLED, fatal, blames_job=True)
        release = self._release(delivery, error, is_excusing=False, is_aborted=False)
        if release.counts and not release.dead_letter and not delivery.entry.get("last_attempt"):
            release = release._replace(expires=True)
        return Decision(release, fatal, blames_job=True)


def signals_interrupt() -> bool:
    """Returns whether a first signal raises KeyboardInterrupt. With `asyncio.run` or `stop_on_signals`, none does."""
    return signal.default_int_handler in map(signal.getsignal, (signal.SIGINT, signal.SIGTERM))
