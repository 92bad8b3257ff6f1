"""Ending a request from another thread or task."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager


class AbortedError(Exception):
    """The Abort of a request was set."""


class Abort:
    """Ends a request whose response is no longer needed. Any thread may call `set`, which takes no lock."""

    def __init__(self) -> None:
        self._is_set = False
        self._interrupt: Callable[[], None] | None = None

    def set(self) -> None:
        self._is_set = True
        if interrupt := self._interrupt:
            interrupt()

    def raise_if_set(self) -> None:
        if self._is_set:
            raise AbortedError

    @contextmanager
    def watching(self, interrupt: Callable[[], None]) -> Iterator[None]:
        """Raises AbortedError even if the block has succeeded, because `interrupt` may yet hit its connection."""
        self._interrupt = interrupt
        try:
            self.raise_if_set()
            yield
        except Exception:
            self.raise_if_set()
            raise
        finally:
            self._interrupt = None
        self.raise_if_set()
