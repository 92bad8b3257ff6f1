"""Writing temporary files, and telling a body that is too large from a temporary folder that is crowded or unusable."""

import errno
import os
import shutil
import tempfile
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from .._runtime import new_lock
from ..errors import TemporaryFolderError, Verdict
from .temporary import chosen_folder

COPY_BYTES = 1 << 20
MIN_ROOM_SHARE = 0.1  # of a file system; with less room, it is full, and the body is not to blame


class Usage:
    """The bytes of one temporary body. They count from before its file exists, until the space is free again."""

    def __init__(self, size: int) -> None:
        self.size = size
        _usages.add(self)

    def end(self) -> None:
        _usages.discard(self)


_usages: set[Usage] = set()  # of this process; finalizers change it, so it has no lock
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_usages.clear)


class WriteError(Exception):
    """Carries the OSError of a temporary file past code that has OSErrors of its own, such as a download."""

    def __init__(self, error: OSError, *, is_creating: bool) -> None:
        self.error, self.is_creating = error, is_creating


@contextmanager
def writing(*, is_creating: bool = False) -> Iterator[None]:
    """Marks a block whose OSErrors are those of the temporary folder. It must run within `diagnosing`."""
    try:
        yield
    except OSError as error:
        raise WriteError(error, is_creating=is_creating) from None


@contextmanager
def diagnosing(size: int) -> Iterator[Usage]:
    """Raises TemporaryFolderError if the block cannot write its file. The block removes that file if it fails.

    Otherwise, the caller ends the usage when it has removed the file.
    """
    usage = Usage(size)
    try:
        yield usage
    except BaseException as failure:
        usage.end()
        if isinstance(failure, WriteError):
            raise diagnose(failure, usage.size) from failure.error
        raise


def diagnose(failure: WriteError, size: int) -> TemporaryFolderError:
    error, folder = failure.error, chosen_folder() or "/tmp"
    verdict: Verdict = "never_fits" if error.errno == errno.EFBIG else "unusable"
    cause = error.strerror or str(error)
    if error.errno == errno.ENOSPC:
        with suppress(OSError):
            own = own_bytes()
            capacity, _, free = shutil.disk_usage(folder)
            own = max(own, own_bytes())  # a file that appears or disappears meanwhile must not look like another's
            # If even an empty file cannot be created, free bytes are of no use.
            verdict = verdict_for(size, capacity, 0 if failure.is_creating else free, own)
            cause = f"{free} of {capacity} bytes are free"
    problem = "is unusable" if verdict == "unusable" else f"has no room for {size} bytes"
    diagnosis = TemporaryFolderError(f"the temporary folder {folder} {problem} ({cause}): set TMPDIR to another one")
    diagnosis.folder, diagnosis.verdict, diagnosis.errno = folder, verdict, error.errno
    return diagnosis


def own_bytes() -> int:
    return sum(usage.size for usage in _usages.copy())


def verdict_for(size: int, capacity: int, free: int, own: int) -> Verdict:
    """The SDKs share the test vectors in sdk/testdata/temporary-space.json."""
    room = free + own
    if size > capacity:
        return "never_fits"
    if size <= room:
        return "crowded"
    return "unusable" if room < capacity * MIN_ROOM_SHARE else "never_fits"


def anonymous_file() -> BinaryIO:
    """Returns a temporary file that even a killed process does not leave behind. On Linux it can get a name later."""
    with suppress(AttributeError, OSError):
        flags: int = getattr(os, "O_TMPFILE")  # noqa: B009 - other systems lack it
        return open(os.open(chosen_folder() or tempfile.gettempdir(), flags | os.O_RDWR, 0o600), "r+b")
    return tempfile.TemporaryFile(dir=chosen_folder())


@contextmanager
def new_file(path: Path | None = None) -> Iterator[BinaryIO]:
    """Yields an anonymous file, or one at `path`. It is flushed at the end, and closed only after a failure."""
    with writing(is_creating=True):
        file = path.open("x+b") if path else anonymous_file()
    try:
        yield file
        with writing():
            file.flush()
    except BaseException:
        with suppress(OSError):  # it tries to flush again
            file.close()
        raise


def writer(file: BinaryIO) -> Callable[[int, bytes], None]:
    """Returns a function with which several threads write at positions of a file."""
    lock = new_lock()

    def write(position: int, data: bytes) -> None:
        with lock:
            file.seek(position)
            file.write(data)

    return write


def close_with(owner: object, file: BinaryIO, usage: Usage) -> None:
    """Closes a file when its owner is gone."""

    def close() -> None:
        file.close()
        usage.end()

    weakref.finalize(owner, close)


@contextmanager
def temporary_copy(stream: BinaryIO, check: Callable[[], object]) -> Iterator[BinaryIO]:
    """Yields a file with the rest of a stream, positioned at its start. `check` may raise to end the copying."""
    with diagnosing(1) as usage, new_file() as file:
        while chunk := stream.read(COPY_BYTES):
            check()
            usage.size = file.tell() + len(chunk)  # the whole size is unknown, so this is the least that it needs
            with writing():
                file.write(chunk)
    try:
        with file:
            file.seek(0)
            yield file
    finally:
        usage.end()
