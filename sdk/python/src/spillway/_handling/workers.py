"""Where a consumer's handlers run: in threads, or in the tasks of an event loop."""

import asyncio
import contextvars
import queue
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import suppress
from threading import Semaphore, Thread
from typing import Any, Protocol

from .._runtime import Work, run_blocking, start_thread

Worker = Callable[[asyncio.Task[None] | None], Work[None]]  # receives the task that runs it, with asyncio


class StoppedError(Exception):
    """The consumer stopped before the work was done."""


class StillRunningError(Exception):
    """A message has been delivered again while the handler of its earlier delivery runs."""


async def pause(seconds: float, *, in_loop: bool) -> None:
    if in_loop:
        await asyncio.sleep(seconds)
    else:
        time.sleep(seconds)


class Workers(Protocol):
    """Any thread may call these methods, except for `unless_stopped`, which workers call."""

    def start(self, worker: Worker) -> None: ...

    async def unless_stopped[T](self, work: Work[T]) -> T:
        """Returns the result of `work`, or raises StoppedError after `stop` even if a request hangs."""

    def stop(self) -> None:
        """Is called once, after the last `start`. Running workers continue."""

    def can_run(self) -> bool:
        """Returns False if the event loop has been closed."""


class ThreadWorkers:
    """A pool of daemon threads.

    ThreadPoolExecutor refuses work once the main thread has ended, and a hung handler would keep its process alive.
    """

    def __init__(self, limit: int) -> None:
        self._limit, self._threads = limit, 0
        self._queue: queue.SimpleQueue[Worker | None] = queue.SimpleQueue()  # looked up late, as in `new_lock`
        self._idle = Semaphore(0)
        self._stopped: Future[None] = Future()

    def start(self, worker: Worker) -> None:
        self._queue.put(worker)
        if self._threads == self._limit:
            return
        found_idle_thread = self._idle.acquire(blocking=False)
        if not found_idle_thread:
            Thread(target=self._serve, name=f"spillway-handler_{self._threads}", daemon=True).start()
            self._threads += 1

    def _serve(self) -> None:
        while worker := self._queue.get():
            run_blocking(worker(None))
            self._idle.release()

    async def unless_stopped[T](self, work: Work[T]) -> T:
        outcome = start_thread(lambda: run_blocking(work))
        either: list[Future[Any]] = [outcome, self._stopped]
        wait(either, return_when=FIRST_COMPLETED)
        if not outcome.done():
            raise StoppedError
        return outcome.result()

    def stop(self) -> None:
        self._stopped.set_result(None)
        for _ in range(self._threads):
            self._queue.put(None)

    def can_run(self) -> bool:
        return True


class TaskWorkers:
    """Starts tasks in the event loop and the context in which it was created."""

    def __init__(self) -> None:
        self._loop, self._context = asyncio.get_running_loop(), contextvars.copy_context()
        self._tasks: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references
        self._stopped: asyncio.Future[None] = self._loop.create_future()

    def start(self, worker: Worker) -> None:
        self._loop.call_soon_threadsafe(self._create_task, worker, context=self._context)

    def _create_task(self, worker: Worker) -> None:
        async def work() -> None:
            await worker(asyncio.current_task())

        task = self._loop.create_task(work())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def unless_stopped[T](self, work: Work[T]) -> T:
        task = asyncio.create_task(work)
        either: list[asyncio.Future[Any]] = [task, self._stopped]
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if not task.done():
                raise StoppedError
            return task.result()
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def stop(self) -> None:
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._stopped.set_result, None)

    def can_run(self) -> bool:
        return not self._loop.is_closed()
