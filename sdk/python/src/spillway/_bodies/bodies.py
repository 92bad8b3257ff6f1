"""Keeping a downloaded body in memory or in a file."""

import io
import os
import tempfile
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO
from uuid import uuid4

from .._api.base import log
from .._runtime import Wait, new_lock
from .downloads import RemoteBody, Write
from .transfers import Transfer

MEMORY_BYTES = 8 << 20  # a larger download goes to a temporary file
COPY_BYTES = 1 << 20


class Spool:
    """A body in a temporary file, which is closed when the message and its readers are gone."""

    def __init__(self, size: int, file: BinaryIO) -> None:
        self._size, self._file = size, file
        self._lock = new_lock()  # guards the file's position
        weakref.finalize(self, file.close)

    def __len__(self) -> int:
        return self._size

    def read_at(self, position: int, count: int) -> bytes:
        with self._lock:
            self._file.seek(position)
            return self._file.read(count)

    def open(self) -> BinaryIO:
        return io.BufferedReader(SpoolReader(self))

    def link(self, path: Path) -> bool:
        """Gives a file from `anonymous_file` a name without copying it, if the system can."""
        with suppress(OSError, NotImplementedError):
            descriptor = self._file.fileno()
            # Only with a src_dir_fd, which an absolute path ignores, does Python follow the symbolic link.
            os.link(f"/proc/self/fd/{descriptor}", path, src_dir_fd=descriptor)
            return True
        return False


class SpoolReader(io.RawIOBase):
    """Reads a Spool from a position of its own."""

    def __init__(self, spool: Spool) -> None:
        self._spool, self._position = spool, 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        self._position = max(0, (0, self._position, len(self._spool))[whence] + offset)
        return self._position

    def readinto(self, buffer: Any, /) -> int:  # noqa: ANN401
        data = self._take(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        return self._take(max(0, len(self._spool) - self._position))

    def _take(self, count: int) -> bytes:
        data = self._spool.read_at(self._position, count)
        self._position += len(data)
        return data


async def download(body: RemoteBody, wait_for: Wait) -> bytes | Spool:
    """Downloads and verifies a whole body, so that it stays readable after its claim has ended."""
    transfer = body.new_transfer()

    def run() -> bytes | Spool:
        if body.size > MEMORY_BYTES:
            try:
                return download_to_spool(body, transfer.child(), anonymous_file())
            except OSError as error:
                log.warning("a large body is held in memory, because a temporary file cannot be written: %s", error)
        return download_to_memory(body, transfer)

    return await transfer.perform(run, wait_for)


def download_to_memory(body: RemoteBody, transfer: Transfer) -> bytes:
    buffer = io.BytesIO()
    body.download(transfer, writer(buffer))
    return buffer.getvalue()


def download_to_spool(body: RemoteBody, transfer: Transfer, file: BinaryIO) -> Spool:
    try:
        body.download(transfer, writer(file))
        file.flush()
    except BaseException:
        file.close()
        raise
    return Spool(body.size, file)


def writer(file: BinaryIO) -> Write:
    lock = new_lock()

    def write(position: int, data: bytes) -> None:
        with lock:
            file.seek(position)
            file.write(data)

    return write


def anonymous_file() -> BinaryIO:
    """Returns a temporary file that even a killed process does not leave behind. On Linux it can get a name later."""
    with suppress(AttributeError, OSError):
        flags: int = getattr(os, "O_TMPFILE")  # noqa: B009 - other systems lack it
        return open(os.open(tempfile.gettempdir(), flags | os.O_RDWR, 0o600), "r+b")
    return tempfile.TemporaryFile()


@contextmanager
def replacing(path: Path) -> Iterator[BinaryIO]:
    """Yields a new file, which gets the name `path` only when it is complete."""
    partial = path.with_name(f".spillway-{uuid4().hex}.partial")
    try:
        with open(partial, "xb") as file:
            yield file
            file.flush()
            os.fsync(
                file.fileno()
            )  # the message is acknowledged next, and a crash must not leave a part under the name
        os.replace(partial, path)
    finally:
        partial.unlink(missing_ok=True)
