"""Threads that stay for a moment after their work, because waking one is faster than starting another."""

import os
import threading
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context

# After a longer pause, starting a thread adds less than a percent. The end of the process may wait this long.
SPARE_SECONDS = 0.05
Function = Callable[[], object]


class Spare:
    """One wait of the current thread for work. No step takes a lock, so an interrupted caller leaves nothing stuck."""

    def __init__(self) -> None:
        self.thread = threading.current_thread()
        self._decision: dict[str, Function | None] = {}  # `setdefault` is atomic, so the first decision holds
        self._undecided = threading.Lock()  # looked up late, as in `new_lock`
        self._undecided.acquire()

    def offer(self, function: Function | None) -> bool:
        """Returns False if the thread has stopped waiting. None ends it. Only one caller may make an offer."""
        is_accepted = self._decision.setdefault("next", function) is function
        self._undecided.release()
        return is_accepted

    def wait(self) -> Function | None:
        self._undecided.acquire(timeout=SPARE_SECONDS)
        return self._decision.setdefault("next", None)


spares: defaultdict[tuple[str, bool], deque[Spare]] = defaultdict(deque)  # by the threads' name and daemon flag


def run_in_thread(function: Function, name: str, *, daemon: bool) -> None:
    """Calls a function at once in another thread and an empty context, or itself if no thread can start.

    It prefers the thread that has worked last, so that those of a past burst end.
    """
    waiting = spares[name, daemon]
    with suppress(IndexError):
        while not waiting.pop().offer(function):
            pass
        return
    try:
        threading.Thread(target=serve, args=([function], waiting), name=name, daemon=daemon).start()
    except RuntimeError:
        function()


def serve(first: list[Function], waiting: deque[Spare]) -> None:
    """The first function comes in a list, because a Thread keeps its arguments alive."""
    function: Function | None = first.pop()
    while function:
        Context().run(function)
        waiting.append(spare := Spare())
        function = spare.wait()
    with suppress(ValueError):  # a caller has taken it
        waiting.remove(spare)


def end_spares() -> None:
    """Runs before a fork, about which Python warns if the process has other threads."""
    for waiting in list(spares.values()):
        with suppress(IndexError):
            while spare := waiting.pop():
                spare.offer(None)
                spare.thread.join(SPARE_SECONDS)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=end_spares, after_in_child=spares.clear)
