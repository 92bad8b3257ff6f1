"""The futures that producers return."""

import asyncio
from collections.abc import Callable, Generator
from concurrent.futures import Future
from datetime import timedelta
from typing import Any, ClassVar

from .._values.times import to_seconds
from .batches import Sent


class ObservedFailure:
    """Tells the producer when the application has seen the failure of a future, so that `flush` does not repeat it."""

    _on_observed: Callable[[], None] | None = None

    def _observe(self) -> None:
        if self._on_observed:
            self._on_observed()


class SendFuture(ObservedFailure, Future[Sent]):
    """The result of Producer.send. It is running from the start, and so cannot be cancelled.

    A Future is expensive to keep and to resolve, and most callers discard it and call `flush`. The producer therefore
    holds only a weak reference. A future with callbacks keeps itself alive until it is done.
    """

    _with_callbacks: ClassVar[set[Future[Sent]]] = set()

    def add_done_callback(self, fn: Callable[[Future[Sent]], object]) -> None:
        self._with_callbacks.add(self)
        super().add_done_callback(self._with_callbacks.discard)
        super().add_done_callback(fn)

    def _fail(self, error: Exception, on_observed: Callable[[], None]) -> None:
        self._on_observed = on_observed
        self.set_exception(error)

    def result(self, timeout: float | timedelta | None = None) -> Sent:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | timedelta | None = None) -> BaseException | None:
        error = super().exception(to_seconds(timeout))
        self._observe()
        return error

    def running(self) -> bool:
        return not self.done()

    def cancel(self) -> bool:
        return False

    def cancelled(self) -> bool:
        return False


class AsyncSendFuture(ObservedFailure, asyncio.Future[Sent]):
    """The result of AsyncProducer.send."""

    def _fail(self, error: Exception, on_observed: Callable[[], None]) -> None:
        self._on_observed = on_observed
        self.set_exception(error)
        super().exception()  # the producer logs the batch, so asyncio need not log each message

    def result(self) -> Sent:
        self._observe()
        return super().result()

    def exception(self) -> BaseException | None:
        self._observe()
        return super().exception()

    def __await__(self) -> Generator[Any, None, Sent]:
        try:
            return (yield from super().__await__())
        except Exception:  # asyncio's implementation in C raises without calling `result`
            self._observe()
            raise
