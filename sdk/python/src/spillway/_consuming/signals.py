"""Stopping consumers on a signal, without passing the signal handlers on to forked processes.

`multiprocessing.Pool` ends its children with SIGTERM and then waits for them. A child that had inherited a handler
which only stops a consumer would never end.
"""

import os
import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Protocol

from .health import Health

SignalHandler = Callable[[int, FrameType | None], object] | int | None


class Stoppable(Protocol):
    def stop(self) -> None: ...

    def health(self) -> Health: ...

    def _abandon(self) -> None: ...


class StopSignals:
    """The signal handlers of the process, which all its consumers share."""

    def __init__(self) -> None:
        self._consumers: dict[int, list[Stoppable]] = {}  # by signal
        self._previous: dict[int, SignalHandler] = {}
        self._was_interrupted = False
        self._masks: dict[int, set[int | signal.Signals]] = {}  # of the threads that are forking

    def add(self, consumer: Stoppable, number: int) -> None:
        others = [other for other in self._consumers.get(number, []) if other.health().state != "stopped"]
        if not self._is_installed(number):
            self._previous[number] = signal.signal(number, self._handle)
        self._consumers[number] = [*others, consumer]
        self._was_interrupted = False

    def _is_installed(self, number: int) -> bool:
        return signal.getsignal(number) == self._handle

    def _handle(self, number: int, frame: FrameType | None) -> None:
        previous = self._previous.get(number)
        running = [c for c in self._consumers.get(number, []) if c.health().state not in ("stopped", "failed")]
        for consumer in running:
            consumer.stop()
        if not running and self._is_installed(number):  # the process must not ignore the signal from now on
            signal.signal(number, signal.SIG_DFL if previous is None else previous)
            signal.raise_signal(number)
        elif number == signal.SIGINT and self._was_interrupted:
            for consumer in running:
                consumer._abandon()
            (previous if callable(previous) else signal.default_int_handler)(number, frame)
        else:
            self._was_interrupted |= number == signal.SIGINT
            if callable(previous) and not is_default(previous):
                previous(number, frame)

    def before_fork(self) -> None:
        """Blocks the signals, because Python discards one that reaches the child before its handlers are reset."""
        if numbers := list(self._previous):
            self._masks[threading.get_ident()] = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)

    def after_fork_in_parent(self) -> None:
        if (mask := self._masks.pop(threading.get_ident(), None)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def after_fork_in_child(self) -> None:
        for number in filter(self._is_installed, self._previous):
            signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
        mask = self._masks.get(threading.get_ident())
        self._consumers, self._previous, self._masks = {}, {}, {}
        if mask is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def is_default(handler: object) -> bool:
    """Returns whether Python or `asyncio.run` has installed a handler, which would interrupt the running jobs."""
    function = getattr(handler, "func", None)  # asyncio's is a partial
    return handler is signal.default_int_handler or getattr(function, "__module__", "") == "asyncio.runners"


stop_signals = StopSignals()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=stop_signals.before_fork,
        after_in_parent=stop_signals.after_fork_in_parent,
        after_in_child=stop_signals.after_fork_in_child,
    )
