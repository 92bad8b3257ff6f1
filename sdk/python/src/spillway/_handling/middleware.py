"""Calling a handler through its middleware."""

import inspect
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial

from .._runtime import Work
from .outcomes import NotRunError, completed, reject_unfinished
from .received import Message
from .results import Result

Handler = Callable[[Message], object]
Middleware = Callable[[Message, Handler], object]
AsyncHandler = Callable[[Message], Awaitable[object]]
AsyncMiddleware = Callable[[Message, AsyncHandler], Awaitable[object]]

# These are warnings at run time, because a plain function that returns an awaitable is a valid async handler.
SYNCHRONOUS_HANDLER = (
    "the handler of an AsyncConsumer is synchronous, so it blocks the event loop and cannot be cancelled: "
    "define it with async def, or use Consumer"
)
SYNCHRONOUS_MIDDLEWARE = (
    "a middleware of an AsyncConsumer is synchronous, so it returns before the handler runs: "
    "define it with async def, and await next(message)"
)


@dataclass
class InnerResult:
    """What a middleware's latest call of `next` has returned."""

    value: object = None

    def unless_replaced(self, returned: object) -> object:
        """Keeps what the middleware has not passed on, because it may know nothing about results.

        Only another Result replaces a Result.
        """
        is_kept = returned is None or (isinstance(self.value, Result) and not isinstance(returned, Result))
        return self.value if is_kept else returned


@dataclass
class Chain:
    """A synchronous handler and its middleware."""

    handler: Handler
    middleware: Sequence[Middleware]

    async def invoke(self, message: Message) -> object:
        return self._invoke(0, message, message)

    def _call_next(self, layer: int, received: Message, inner: InnerResult, message: Message) -> object:
        """Reports a timeout to the middleware, which may have replaced the received message with another."""
        received._raise_if_timed_out()
        try:
            inner.value = None
            inner.value = self._invoke(layer, received, message)
            return inner.value
        finally:
            received._raise_if_timed_out()

    def _invoke(self, layer: int, received: Message, message: Message) -> object:
        if layer == len(self.middleware):
            return resolved(self.handler(message))
        inner = InnerResult()
        returned = self.middleware[layer](message, partial(self._call_next, layer + 1, received, inner))
        return inner.unless_replaced(resolved(returned))


def resolved(returned: object) -> object:
    """Waits for a future that a synchronous handler or middleware has returned."""
    if returned is not None:
        while isinstance(returned, Future):
            returned = returned.result()
        reject_unfinished(returned)
    return returned


@dataclass
class AsyncChain:
    """An async handler and its middleware."""

    handler: AsyncHandler
    middleware: Sequence[AsyncMiddleware]
    warn: Callable[[str], object]

    def invoke(self, message: Message) -> Work[object]:
        return self._invoke(0, message, message)

    async def _call_next(self, layer: int, received: Message, inner: InnerResult, message: Message) -> object:
        """Reports a timeout to the middleware as TimeoutError instead of CancelledError."""
        received._raise_if_timed_out()
        try:
            inner.value = None
            inner.value = await self._invoke(layer, received, message)
            return inner.value
        finally:
            received._raise_if_timed_out()

    async def _invoke(self, layer: int, received: Message, message: Message) -> object:
        if layer == len(self.middleware):
            result: object = self.handler(message)
            if not inspect.isawaitable(result) and not isinstance(result, Future):
                reject_unfinished(result)
                self.warn(SYNCHRONOUS_HANDLER)
            return await completed(result)
        calls: list[Work[object]] = []
        inner = InnerResult()

        def call_next(passed: Message) -> Work[object]:
            calls.append(self._call_next(layer + 1, received, inner, passed))
            return calls[-1]

        result = self.middleware[layer](message, call_next)
        if calls:  # an async function would not have started yet
            self.warn(SYNCHRONOUS_MIDDLEWARE)
        result = await completed(result)
        if unfinished := [call for call in calls if inspect.getcoroutinestate(call) != inspect.CORO_CLOSED]:
            for call in unfinished:
                if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
                    call.close()
            raise NotRunError("a middleware returned before the handler had finished: await next(message)")
        return inner.unless_replaced(result)
