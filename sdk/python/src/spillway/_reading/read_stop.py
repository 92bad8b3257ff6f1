"""The requests and waits of a read, which another thread, a task or a signal handler can interrupt."""

import asyncio
import time
from abc import ABC, abstractmethod
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

from .._api.base import BaseClient
from .._runtime import Wakeup, Work, run_blocking, start_or_call, wait_in_loop
from ..errors import SpillwayError
from ..types import Json


class Stopped(asyncio.CancelledError):
    """Unwinds a read that was stopped. Like any cancellation, it also ends the download that it interrupts."""


class ReadStop(ABC):
    def __init__(self, client: BaseClient) -> None:
        self._client = client
        self._requested = False

    def request(self) -> None:
        self._requested = True
        self._interrupt()

    def raise_if_requested(self) -> None:
        if self._requested:
            raise Stopped

    async def call(self, method: str, path: str, body: Json | None = None) -> Json:
        """Sends a request with retries, or raises Stopped."""

        def before_retry(_: SpillwayError) -> None:
            self.raise_if_requested()

        self.raise_if_requested()
        return await self._run(self._client._call(method, path, body, before_retry))

    @abstractmethod
    async def wait(self, future: Future[Any], timeout: float | None) -> None:
        """Waits for a future, or raises Stopped."""

    @abstractmethod
    async def _run[T](self, work: Work[T]) -> T: ...

    @abstractmethod
    def _interrupt(self) -> None:
        """Ends the current wait. It takes no lock, because a signal handler may call it."""


class ThreadStop(ReadStop):
    def __init__(self, client: BaseClient) -> None:
        super().__init__(client)
        self._wakeup = Wakeup()

    async def wait(self, future: Future[Any], timeout: float | None) -> None:
        deadline = None if timeout is None else time.monotonic() + timeout
        future.add_done_callback(lambda _: self._wakeup.set())
        while not (self._requested or future.done()) and (deadline is None or time.monotonic() < deadline):
            self._wakeup.wait(None if deadline is None else deadline - time.monotonic())
        self.raise_if_requested()

    async def _run[T](self, work: Work[T]) -> T:
        # A blocking request cannot be interrupted, so it runs in a thread that the reader can abandon.
        outcome = start_or_call(lambda: run_blocking(work))
        await self.wait(outcome, None)
        return outcome.result()

    def _interrupt(self) -> None:
        self._wakeup.set()


class TaskStop(ReadStop):
    _task: asyncio.Task[Any] | None = None

    async def wait(self, future: Future[Any], timeout: float | None) -> None:
        await self._run(wait_in_loop(future, timeout))

    async def _run[T](self, work: Work[T]) -> T:
        task = asyncio.create_task(work)
        self._task = task
        if self._requested:
            task.cancel()
        try:
            return await task
        except asyncio.CancelledError:
            caller = asyncio.current_task()
            if not (caller and caller.cancelling()):  # a cancellation of the caller takes precedence
                self.raise_if_requested()
            raise
        finally:
            self._task = None

    def _interrupt(self) -> None:
        if task := self._task:
            with suppress(RuntimeError):  # the event loop is closed
                task.get_loop().call_soon_threadsafe(task.cancel)
