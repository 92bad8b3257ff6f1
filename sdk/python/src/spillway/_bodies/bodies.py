"""Keeping a downloaded body in memory or in a file."""

import io
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO
from uuid import uuid4

from .._runtime import Wait, new_lock
from .downloads import RemoteBody
from .temporary_files import Usage, close_with, diagnosing, new_file, writer, writing
from .transfers import Transfer

MEMORY_BYTES = 8 << 20  # a larger download goes to a temporary file


class Spool:
    """A body in a temporary file, which is closed when the message and its readers are gone."""

    def __init__(self, file: BinaryIO, usage: Usage) -> None:
        self._size, self._file = usage.size, file
        self._lock = new_lock()  # guards the file's position
        close_with(self, file, usage)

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
        if body.size <= MEMORY_BYTES:
            return download_to_memory(body, transfer)
        with diagnosing(body.size) as usage, new_file() as file:
            download_to_file(body, transfer, file)
        return Spool(file, usage)

    return await transfer.perform(run, wait_for)


def download_to_memory(body: RemoteBody, transfer: Transfer) -> bytes:
    buffer = io.BytesIO()
    body.download(transfer, writer(buffer))
    return buffer.getvalue()


def download_to_file(body: RemoteBody, transfer: Transfer, file: BinaryIO) -> None:
    """The file is a temporary one."""
    write = writer(file)

    def write_temporary(position: int, data: bytes) -> None:
        with writing():
            write(position, data)

    body.download(transfer, write_temporary)


@contextmanager
def replacing(path: Path) -> Iterator[BinaryIO]:
    """Yields a new file, which gets the name `path` only when it is complete."""
    partial = path.with_name(f".spillway-{uuid4().hex}.partial")
    try:
        with open(partial, "xb") as file:
            yield file
            file.flush()
            # The message is acknowledged next, and a crash must not leave a part under the name.
            os.fsync(file.fileno())
        os.replace(partial, path)
    finally:
        partial.unlink(missing_ok=True)
