"""Running a message alone in the process, because it may have killed the worker that had it before.

The server marks such a message with `run_alone` on its last delivery. If it kills this process too, no other message
may lose a delivery, and no other message may kill the process while it runs.
"""

import os
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from .._runtime import new_lock
from .deliveries import Delivery
from .workers import pause

ISOLATION_TICK = 0.02  # between the checks of a message that waits to be alone
# How many seconds a message waits for the handlers of unrelated consumers, and then keeps those consumers paused.
# Without a limit, a handler that waits for another consumer of its process would deadlock.
UNRELATED_LIMIT = 60
NOT_ISOLATED = (
    "not_isolated: message %s may have crashed a worker, but cannot run alone: other consumers are still busy "
    "after %g s"
)
RUNS_ALONE = (
    "message %s (%s) may have crashed a worker: its last attempt runs alone, so it waits for the running handlers of "
    "this process, and pauses the others"
)


class Member(NamedTuple):
    """A dispatcher or a webhook. It claims and starts no other message while its family is paused."""

    family: object
    """Is the same for members that share their slots."""
    make_way: Callable[[Delivery], bool]
    """Gives back the messages that have not started. Returns whether a crash would now affect only the given one."""
    wake: Callable[[], None] = lambda: None
    """Is called when a turn has ended. It must take no lock."""


@dataclass
class Turn:
    """The time in which one message waits to be alone, and then runs."""

    family: object
    pauses_all_until: float | None = None  # None while it waits for the handlers of its own family
    has_started: bool = False

    def pauses_all(self) -> bool:
        return self.pauses_all_until is not None and time.monotonic() < self.pauses_all_until


class Isolation:
    """Records which messages run alone, or wait to. A family has at most one turn."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._lock = new_lock()  # guards the changes of the turns; members may hold their own locks meanwhile
        self._turns: dict[Delivery, Turn] = {}
        self.members: set[Member] = set()

    def is_paused(self, family: object) -> bool:
        return any(turn.family is family or turn.pauses_all() for turn in self._turns.copy().values())

    def has_turn(self, delivery: Delivery) -> bool:
        return delivery in self._turns

    def excludes(self, delivery: Delivery, family: object) -> bool:
        return not self.has_turn(delivery) and (delivery.runs_alone or self.is_paused(family))

    def acquire(self, delivery: Delivery, family: object) -> bool:
        """Returns False if another message has come first."""
        with self._lock:
            if self.is_paused(family):
                return False
            self._turns[delivery] = Turn(family)
            return True

    def release(self, delivery: Delivery) -> None:
        with self._lock:
            if not self._turns.pop(delivery, None):
                return
        for member in self.members.copy():
            member.wake()

    def release_if_hung(self, now: float) -> None:
        """A handler that never returns must not keep its consumer from working."""
        for delivery in self._turns.copy():
            if delivery.is_hung(now):
                self.release(delivery)

    def try_start(self, delivery: Delivery, warn: Callable[[str], None]) -> bool:
        """Returns whether the message can start now. If it has lost its turn, it must be given back.

        The caller must not hold a member's lock.
        """
        if not (turn := self._turns.get(delivery)):
            return False
        if turn.pauses_all_until is None:
            # Unrelated consumers keep working until the family's own handlers, which have no limit, have finished.
            family = [member for member in self.members.copy() if member.family is turn.family]
            if not make_way(family, delivery) or not self._pause_all(delivery, starts=False):
                return False
        is_alone = make_way(self.members.copy(), delivery)
        if turn.pauses_all():
            return is_alone and self.start(delivery)
        with self._lock:
            turn.has_started = self.has_turn(delivery)
        if turn.has_started:
            warn(NOT_ISOLATED % (delivery.name, UNRELATED_LIMIT))
        return turn.has_started

    def start(self, delivery: Delivery) -> bool:
        """Ends the wait of a message. Returns False if it has lost its turn."""
        return self._pause_all(delivery, starts=True)

    def _pause_all(self, delivery: Delivery, *, starts: bool) -> bool:
        with self._lock:
            if not (turn := self._turns.get(delivery)):
                return False
            turn.pauses_all_until, turn.has_started = time.monotonic() + UNRELATED_LIMIT, starts
            # A message that waits for a turn of its own would lose its last delivery if this one crashes.
            self._turns = {key: other for key, other in self._turns.items() if other is turn or other.has_started}
            return True


def make_way(members: Iterable[Member], delivery: Delivery) -> bool:
    results = [member.make_way(delivery) for member in members]  # each one must be asked
    return all(results)


async def wait_a_tick(*, in_loop: bool) -> None:
    await pause(ISOLATION_TICK, in_loop=in_loop)


isolation = Isolation()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=isolation.reset)
