"""The threads that an async handler leaves running, because cancelling `asyncio.to_thread` only ends the wait."""

import asyncio
import traceback
from contextlib import suppress
from contextvars import Context

from .troubles import causes

POLL_INTERVAL = 0.05


async def wait_for_threads(error: BaseException) -> None:
    """Waits for the calls of `to_thread` that a handler's error has interrupted, or until the task is cancelled again.

    The standard library offers no handle of such a call, but runs it in a context of its own.
    """
    contexts = [
        value
        for cause in causes(error, also_suppressed=True)
        if isinstance(cause, asyncio.CancelledError)
        for frame, _ in traceback.walk_tb(cause.__traceback__)
        if frame.f_code is asyncio.to_thread.__code__
        for value in frame.f_locals.values()
        if isinstance(value, Context)
    ]
    with suppress(asyncio.CancelledError):
        while contexts:
            await asyncio.sleep(POLL_INTERVAL)  # first, because a thread may be just starting
            contexts = [context for context in contexts if is_entered(context)]


def is_entered(context: Context) -> bool:
    try:
        context.run(int)
    except RuntimeError:
        return True
    return False
