"""The tests' uses of real time, which ruff refuses elsewhere.

A test must pass although any thread or process stalls for several seconds at any point. So it waits for events, and
moves a Clock to make the SDK's time pass.
"""

import asyncio
import time
import unittest
from collections.abc import Awaitable, Callable, Iterator
from types import SimpleNamespace
from unittest.mock import patch

from patience import HANG, lengthen_limits

TICK = 0.005  # between the SDK's checks of an injected clock


def be_patient(test: unittest.TestCase) -> None:
    """Lengthens the SDK's time limits until the end of a test."""
    lengthen_limits(lambda *replacement: test.enterContext(patch.object(*replacement)))


def keep_request_timeouts(test: unittest.TestCase) -> None:
    """Lets requests time out as the SDK has asked, despite `be_patient`."""
    test.enterContext(patch("patience.MIN_REQUEST_TIMEOUT", 0))


def shorten_backoff(test: unittest.TestCase) -> None:
    """Keeps the delay between the attempts of a request from growing."""
    test.enterContext(patch("spillway._api.base.random", SimpleNamespace(uniform=lambda *_: 0.01)))


class Clock:
    """Replaces the module `time` in modules of the SDK. The server's clock is not affected.

    A clock that is not frozen also follows real time, so a test must stay far from each limit that must not expire.
    """

    sleep = staticmethod(time.sleep)

    def __init__(self, test: unittest.TestCase, *modules: str, frozen: bool = False) -> None:
        self._frozen_at = round(real_time()) if frozen else None  # whole seconds add up exactly
        self._skipped: list[float] = []
        for module in modules:
            test.enterContext(patch(f"spillway.{module}.time", self))

    def monotonic(self) -> float:
        return (real_time() if self._frozen_at is None else self._frozen_at) + sum(self._skipped)

    def advance(self, seconds: float) -> None:
        """Any thread may call it."""
        self._skipped.append(seconds)


def consumer_clock(test: unittest.TestCase, *, frozen: bool = False) -> Clock:
    """Injects a clock into consumers. If it is frozen, they skip the brief waits that would never end."""
    dispatch, claims = "spillway._consuming.dispatch", "spillway._consuming.claims"
    test.enterContext(patch(f"{dispatch}.MAX_CHECK_INTERVAL", TICK))
    test.enterContext(patch(f"{claims}.MAX_EXTEND_TICK", TICK))
    if frozen:
        test.enterContext(patch(f"{dispatch}.CLAIM_LINGER", 0))
        test.enterContext(patch.multiple(claims, ACK_WAIT_BUSY=0, FAILURE_GRACE=0))
    return Clock(test, *(f"_consuming.{name}" for name in ("dispatch", "claims", "settler", "pool")), frozen=frozen)


def real_time() -> float:
    """Serves only for lower bounds, which a stall cannot violate."""
    return time.monotonic()


def poll_intervals() -> Iterator[float]:
    """They grow, so that a long wait leaves the CPU to what it waits for."""
    deadline, interval = real_time() + HANG, 0.001
    while real_time() < deadline:
        yield interval
        interval = min(interval * 1.3, 0.05)
    raise TimeoutError(f"the condition is still false after {HANG} s")


async def until(condition: Callable[[], object]) -> None:
    intervals = poll_intervals()
    while not condition():
        await asyncio.sleep(next(intervals))


def block_until(condition: Callable[[], object]) -> None:
    intervals = poll_intervals()
    while not condition():
        time.sleep(next(intervals))


async def eventually[T](request: Callable[[], Awaitable[T]], accept: Callable[[T], object] = bool) -> T:
    """Repeats a request until its result is accepted, and returns that."""
    intervals = poll_intervals()
    while not accept(result := await request()):
        await asyncio.sleep(max(next(intervals), 0.01))
    return result


async def unless_hung[T](work: Awaitable[T]) -> T:
    return await asyncio.wait_for(work, HANG)


async def hang() -> None:
    """Waits for its cancellation."""
    await asyncio.sleep(HANG)


async def next_tick[T](value: T = None) -> T:
    """Yields to the event loop once. It turns a lambda into an async handler."""
    return await asyncio.sleep(0, value)


async def give_faults_time(seconds: float = 0.05) -> None:
    """Lets faulty code do what has no event because it must not happen. The test must pass for any duration."""
    await asyncio.sleep(seconds)


def block_for_faults(seconds: float = 0.05) -> None:
    """Works like `give_faults_time`, without yielding."""
    time.sleep(seconds)
