"""The events by which a handler learns that it is cancelled, or that its worker is stopping."""

from contextvars import ContextVar
from threading import Event
from typing import Protocol

from .._runtime import Signal
from ..errors import new_error


class Flag(Event):
    """An event that is true only while it is set. A plain Event is always true."""

    def __bool__(self) -> bool:
        return self.is_set()


class Stopping(Flag):
    """All messages of a worker share it."""

    _is_announced = False

    def announce(self) -> None:
        """Takes no lock, because a signal handler may call it. Threads that wait already wake up only after `set`."""
        self._is_announced = True

    def is_set(self) -> bool:
        return self._is_announced or super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        return self._is_announced or super().wait(timeout)


class Cancellation(Flag):
    """An event that records whether anybody has seen it set. A handler that has not cannot have given up early."""

    was_seen = False

    def __init__(self) -> None:
        super().__init__()
        self.waits: set[Signal] = set()  # end the handler's waits for other jobs

    def is_set(self) -> bool:
        return self._record(super().is_set())

    def wait(self, timeout: float | None = None) -> bool:
        return self._record(super().wait(timeout))

    def end_waits(self) -> None:
        """Call it after `set`, and after cancelling the handler's task, which should see that first."""
        for signal in self.waits.copy():
            signal.set()

    def _record(self, is_set: bool) -> bool:
        if is_set:
            self.was_seen = True
        return is_set


class Cancellable(Protocol):
    @property
    def cancelled(self) -> Cancellation: ...


handled_message: ContextVar[Cancellable | None] = ContextVar("spillway_handled_message", default=None)


async def wait_unless_cancelled(signal: Signal, timeout: float) -> None:
    """Waits for a signal. Inside a handler, it raises as soon as that handler is cancelled."""
    message = handled_message.get()
    if not message:
        await signal.wait(timeout)
        return
    cancelled = message.cancelled
    cancelled.waits.add(signal)  # before the check, so that no cancellation goes unnoticed
    try:
        if not cancelled:
            await signal.wait(timeout)
    finally:
        cancelled.waits.discard(signal)
    if cancelled:  # the code is not `job_cancelled`, because the job that the handler waits for goes on
        raise new_error("canceled", "the wait has ended, because the handler that waits was told to give up")
