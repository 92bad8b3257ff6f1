"""Reading a body that is to be uploaded, by position and in constant memory."""

import io
import os
import stat
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import IO, Any, Self

from .._runtime import new_lock
from .temporary_files import temporary_copy
from .transfers import SINGLE_REQUEST_BYTES, Transfer

INLINE_BYTES = 1 << 20  # a larger body is uploaded
CHUNK_BYTES = 256 << 10
File = os.PathLike[str] | IO[bytes] | io.BufferedIOBase | io.RawIOBase
Body = str | bytes | bytearray | memoryview | File


def is_body(value: object) -> bool:
    """Is stricter than `validate_file`, because objects such as HTTP responses have a `read` method too."""
    if type(value).__module__ == tempfile.__name__:  # a NamedTemporaryFile is only a wrapper around its `file`
        value = getattr(value, "file", value)
    return isinstance(value, str | bytes | bytearray | memoryview | os.PathLike | io.IOBase)


def validate_file(body: File) -> File:
    if isinstance(body, io.TextIOBase):
        raise TypeError('a file must be opened in binary mode: open(path, "rb")')
    if not isinstance(body, os.PathLike) and not hasattr(body, "read"):
        kind = type(body).__name__
        raise TypeError(f"a body is a str, bytes, a Path or a binary file, not {kind}: use send_json to send JSON")
    refuse_end_of_file(body)
    return body


def refuse_end_of_file(file: Any) -> None:  # noqa: ANN401
    """A file that has just been written or read would be sent as an empty body."""
    try:
        is_at_end = file.seekable() and file.tell() > 0 and remaining_size(file) == 0
    except AttributeError, OSError, ValueError:  # it is a Path or a stream, or reading it reports the error
        return
    if is_at_end:
        raise ValueError("the file is positioned at its end, so its body would be empty: call seek(0) first")


class Source:
    """A file from its current position to its end, which several threads can read. All methods block."""

    def __init__(self, body: bytes | File, transfer: Transfer | None = None) -> None:
        """A stream is copied to a temporary file first, unless `transfer` stops meanwhile."""
        self._lock = new_lock()  # guards the file's position, and the fields below
        self._is_closed = self._was_read = False
        with ExitStack() as cleanup:
            self._file: Any = io.BytesIO(body) if isinstance(body, bytes) else body
            if isinstance(body, os.PathLike):
                self._file = cleanup.enter_context(open(body, "rb"))
            if (size := remaining_size(self._file)) == 0:  # the position may have moved since `validate_file`
                refuse_end_of_file(self._file)
            # An upload needs the size in advance. Its parts are read in any order, for which a compressed file would
            # start from its beginning each time.
            if size is None or (size > SINGLE_REQUEST_BYTES and not has_random_access(self._file, size)):
                check = transfer.raise_if_stopped if transfer else lambda: None
                self._file = cleanup.enter_context(temporary_copy(self._file, check))
                size = os.fstat(self._file.fileno()).st_size
            self.size: int = size
            self._start: int = self._file.tell()
            self._modified_at = self._modification_time()
            self._cleanup = cleanup.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._is_closed = True  # the caller's file stays open, but an abandoned attempt must not move in it
            if self._was_read:  # parts are read in any order, so a second send would otherwise get an arbitrary rest
                with suppress(OSError, ValueError):
                    self._file.seek(self._start + self.size)
            self._cleanup.close()

    def chunks(self, start: int, end: int) -> Iterator[bytes]:
        while start < end:
            with self._lock:
                if self._is_closed:
                    raise ValueError("the upload has ended")
                self._was_read = True
                self._file.seek(self._start + start)
                chunk = self._file.read(min(end - start, CHUNK_BYTES))
            if not chunk:
                raise OSError("the file became shorter while it was being sent")
            start += len(chunk)
            yield chunk

    def read(self) -> bytes:
        return b"".join(self.chunks(0, self.size))

    def was_modified(self) -> bool:
        """Returns whether a body of several parts has been written to, which may also have only appended to it."""
        return self._modification_time() != self._modified_at

    def _modification_time(self) -> int | None:
        status = status_of(self._file) if self.size > SINGLE_REQUEST_BYTES else None
        return status.st_mtime_ns if status else None


def known_size(body: File) -> int | None:
    """Returns how many bytes a file has left, or None if only reading it would tell. It blocks."""
    with suppress(Exception):  # opening the file reports the error
        if not isinstance(body, os.PathLike):
            return remaining_size(body) if isinstance(body, io.BytesIO) or is_plain_file(body) else None
        status = os.stat(body)
        return status.st_size if stat.S_ISREG(status.st_mode) else None
    return None


def is_plain_file(file: object) -> bool:
    return isinstance(getattr(file, "raw", file), io.FileIO)


def remaining_size(file: Any) -> int | None:  # noqa: ANN401
    if not (hasattr(file, "seekable") and file.seekable()):
        return None
    start: int = file.tell()
    file.seek(0, os.SEEK_END)
    end: int = file.tell()
    file.seek(start)
    return max(0, end - start)


def has_random_access(file: Any, size: int) -> bool:  # noqa: ANN401
    if isinstance(file, io.BytesIO) or is_plain_file(file):
        return True
    status = status_of(file)  # a wrapper, such as a temporary file, has the length of the file under it
    return status is not None and status.st_size == file.tell() + size


def status_of(file: Any) -> os.stat_result | None:  # noqa: ANN401
    try:
        return os.fstat(file.fileno())
    except AttributeError, OSError:
        return None
