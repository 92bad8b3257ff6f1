"""Sharing a limited number of connections among the uploads or the downloads of a client."""

import os
from collections import Counter
from concurrent.futures import Future
from dataclasses import dataclass, field
from threading import Condition

MAX_PARALLEL = 12
Stopped = Future[BaseException]  # identifies a transfer, and gets the error that has stopped it


class TransferSlots:
    """Limits the attempts that run at once. A free slot goes to the transfer that has the fewest."""

    def __init__(self, *, one_guaranteed: bool = False, adaptive: bool = False) -> None:
        """With `one_guaranteed`, a transfer's only attempt runs even above the limit.

        With `adaptive`, the limit falls while attempts fail. A failed upload of a part starts again from its beginning,
        so a slow link that keeps breaking finishes parts only if few of them share it.
        """
        self._one_guaranteed, self._adaptive = one_guaranteed, adaptive
        self._changed = Condition()  # guards the fields below
        self._limit = MAX_PARALLEL
        self._running: Counter[Stopped] = Counter()
        self._waiting: dict[object, Stopped] = {}  # by ticket, in the order of arrival
        self._has_succeeded = False  # since the last failure

    def acquire(self, transfer: Stopped) -> None:
        """Waits for a slot, or raises the transfer's error. Whoever stops the transfer must call `wake`."""
        ticket = object()
        with self._changed:
            self._waiting[ticket] = transfer
            try:
                self._changed.wait_for(lambda: transfer.done() or self._may_start(ticket))
            finally:
                del self._waiting[ticket]
                self._changed.notify_all()
            if transfer.done():
                raise transfer.result()
            self._running[transfer] += 1

    def _may_start(self, ticket: object) -> bool:
        if self._one_guaranteed and not self._running[self._waiting[ticket]]:
            return True
        if self._running.total() >= self._limit:
            return False
        return ticket is min(self._waiting, key=lambda other: self._running[self._waiting[other]])

    def release(self, transfer: Stopped, *, succeeded: bool) -> None:
        with self._changed:
            self._running -= Counter([transfer])  # also removes a count of zero
            if succeeded:
                self._limit = min(self._limit + 1, MAX_PARALLEL)
                self._has_succeeded = True
            elif self._adaptive and not transfer.done():  # a cancellation says nothing about the link
                if not self._has_succeeded:
                    self._limit = max(self._limit // 2, 1)
                self._has_succeeded = False
            self._changed.notify_all()

    def wake(self) -> None:
        with self._changed:
            self._changed.notify_all()


@dataclass
class TransferState:
    """What the transfers of one client share within one process."""

    process: int = field(default_factory=os.getpid)
    uploads: TransferSlots = field(default_factory=lambda: TransferSlots(adaptive=True))
    downloads: TransferSlots = field(default_factory=lambda: TransferSlots(one_guaranteed=True))
    md5_required: bool = False  # the server has said that its object store may ignore CRCs
