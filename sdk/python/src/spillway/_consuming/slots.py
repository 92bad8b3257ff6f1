"""Which subscription gets the next of the slots that they share. Callers pass in the time and do the locking."""

import math
from collections.abc import Sequence, Sized
from dataclasses import dataclass

# How long free slots stay reserved for a claim: normally, and at most if the previous claim was slow but successful.
MIN_RESERVATION, MAX_RESERVATION = 1.0, 5.0
PARTIAL_CLAIM_VALIDITY = 0.1  # after this time without an open poll, a backlog may have arrived unnoticed
RATE_WINDOW = 0.5


@dataclass(eq=False)
class Share:
    """The state of one subscription in a SlotScheduler."""

    weight: int | None
    max_slots: int
    busy: int = 0  # the slots that it occupies
    ready: Sized = ()  # its messages that wait only for a slot
    virtual_time: float = 0  # advances by 1/weight with each start; the lowest goes first
    backlog_from: float = -math.inf  # from this time on, the server is assumed to have more messages
    reserved_until: float | None = None  # set while free slots wait for its claim
    _claim_duration: float = 0
    _starts: float = 0
    _started_at: float = -math.inf

    def has_backlog(self, now: float) -> bool:
        return now >= self.backlog_from

    def clear_backlog(self) -> None:
        self.backlog_from, self.reserved_until = math.inf, None

    def assume_backlog_by(self, latest: float) -> None:
        self.backlog_from = min(self.backlog_from, latest)

    def reserve(self, now: float) -> None:
        self.reserved_until = now + max(MIN_RESERVATION, min(2 * self._claim_duration, MAX_RESERVATION))

    def record_claim(self, now: float, *, is_full: bool, duration: float) -> None:
        """Records a claim that has found messages. `duration` is 0 for a long poll."""
        self.backlog_from = now if is_full else now + PARTIAL_CLAIM_VALIDITY
        self.reserved_until, self._claim_duration = None, duration

    def record_start(self, now: float) -> None:
        self._starts, self._started_at = self.recent_starts(now) + 1, now
        if self.weight:
            self.virtual_time += 1 / self.weight

    def recent_starts(self, now: float) -> float:
        """Returns a moving average of the starts in RATE_WINDOW."""
        return self._starts * math.exp((self._started_at - now) / RATE_WINDOW)


class SlotScheduler:
    """Assigns slots in strict order, or by stride scheduling if there are weights.

    A subscription with a backlog on the server competes even while it has no message here. The slots that it wins are
    reserved until its claim returns, because the others would otherwise take them during every round trip.
    """

    def __init__(self, concurrency: int, sources: Sequence[tuple[int | None, int | None]]) -> None:
        """Each source is a weight and a limit of slots, both optional."""
        self.free = concurrency
        self.shares = [Share(weight, min(limit or concurrency, concurrency)) for weight, limit in sources]

    def free_for(self, share: Share) -> int:
        """Returns how many of the free slots a subscription may take."""
        return min(self.free, share.max_slots - share.busy)

    def next(self, now: float) -> Share | None:
        """Returns the subscription that may start a message now."""
        candidates = self._candidates(now) if self.free else []
        for index, share in enumerate(candidates):
            if share.ready:
                return share if self._has_turn(share, candidates[:index]) else None
        return None

    def acquire(self, share: Share, now: float) -> None:
        """Takes a slot for the result of `next`."""
        self.free -= 1
        if share.weight:
            earliest = self._candidates(now)[0].virtual_time
            for other in self.shares:  # idle subscriptions accumulate no credit
                other.virtual_time = max(other.virtual_time, earliest)
        share.busy += 1
        share.record_start(now)

    def release(self, share: Share) -> None:
        share.busy -= 1
        self.free += 1

    def update_reservations(self, now: float) -> list[Share]:
        """Begins and ends reservations, and returns the subscriptions that may have to claim as a result."""
        changed = []
        for share in self.shares:
            if share.ready:
                share.reserved_until = None
            elif share.reserved_until is not None and now >= share.reserved_until:
                share.clear_backlog()
                changed.append(share)
        candidates = self._candidates(now) if self.free else []
        for index, share in enumerate(candidates):
            if not share.ready and share.reserved_until is None and self._has_turn(share, candidates[:index]):
                share.reserve(now)
                changed.append(share)
        return changed

    def claim_limit(self, share: Share, now: float) -> int:
        """Returns a subscription's part of the free slots, plus as many messages as it has started recently."""
        others = sum(other.weight or 0 for other in self._candidates(now) if other is not share)
        fraction = share.weight / (share.weight + others) if share.weight else 1
        return min(math.ceil(self.free * fraction), self.free_for(share)) + int(share.recent_starts(now))

    def _candidates(self, now: float) -> list[Share]:
        """The sort is stable, so without weights the order is that of the list."""
        competing = (s for s in self.shares if s.busy < s.max_slots and (s.ready or s.has_backlog(now)))
        return sorted(competing, key=lambda s: s.virtual_time)

    def _has_turn(self, share: Share, ahead: list[Share]) -> bool:
        """Returns whether a slot remains after all starts that are due before the subscription's next one."""
        due = 0
        for other in ahead:
            if not other.weight:
                return False
            due += min(int((share.virtual_time - other.virtual_time) * other.weight) + 1, self.free_for(other))
        return due < self.free
