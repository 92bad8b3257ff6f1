"""Which of a producer's messages have finished, and which failures `flush` still has to report."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from threading import RLock

from .batches import Pending

# An error's traceback keeps its messages alive, and an application may never call `flush`.
TRACKED_BYTES, FAILURE_OVERHEAD = 32 << 20, 1024


@dataclass(eq=False)
class Flush:
    """A call of `flush`, which covers the messages with numbers below `end`."""

    end: int
    unfinished: int
    failure: Exception | None


class Ledger:
    """Messages are numbered from 0 in the order of `send`. Those of other keys may finish before an upload."""

    def __init__(self) -> None:
        self.queued = self.finished = 0  # the producer updates these counts under its own lock
        self._lock = RLock()  # guards the fields below
        self._flushes: set[Flush] = set()
        self._unreported: dict[int, tuple[Exception, int]] = {}  # by number, with the bytes that each keeps alive
        self._unreported_bytes = 0
        self._overflow: tuple[int, Exception] | None = None  # the latest failure that did not fit; a flush clears it

    def finish(self, batch: Sequence[Pending]) -> None:
        self.finished += len(batch)
        with self._lock:
            for flush in self._flushes:
                flush.unfinished -= sum([pending.number < flush.end for pending in batch])

    def fail(self, number: int, size: int, error: Exception) -> None:
        with self._lock:
            for flush in self._flushes:
                if number < flush.end:
                    flush.failure = flush.failure or error
            if self._unreported_bytes < TRACKED_BYTES:
                self._unreported[number] = error, size + FAILURE_OVERHEAD
                self._unreported_bytes += size + FAILURE_OVERHEAD
            else:
                self._overflow = number, error

    def mark_reported(self, number: int) -> None:
        """Records that the application has seen a message's failure."""
        with self._lock:
            _, size = self._unreported.pop(number, (None, 0))
            self._unreported_bytes -= size

    @contextmanager
    def flushing(self) -> Iterator[Flush]:
        """Yields a flush, to wait until none of its messages is unfinished, and then raises their first failure.

        If the wait is interrupted, the failures remain for the next flush.
        """
        with self._lock:
            flush = Flush(self.queued, self.queued - self.finished, self._first_unreported())
            self._flushes.add(flush)
        try:
            yield flush
        finally:
            with self._lock:
                self._flushes.remove(flush)
        if flush.failure:
            self._mark_reported_below(flush.end)
            raise flush.failure

    def _first_unreported(self) -> Exception | None:
        overflow = self._overflow[1] if self._overflow else None
        return next((error for error, _ in self._unreported.values()), overflow)

    def _mark_reported_below(self, end: int) -> None:
        with self._lock:
            for number in [number for number in self._unreported if number < end]:
                self.mark_reported(number)
            if self._overflow and self._overflow[0] < end:
                self._overflow = None
