"""Reading a body while it is being downloaded."""

import asyncio
import io
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from threading import RLock
from typing import Any, BinaryIO, Self

from .._runtime import Wait, run_blocking, start_thread, wait_blocking, wait_in_loop, wake
from .downloads import RANGE_BYTES, Range, RemoteBody, checksum_error
from .transfer_slots import MAX_PARALLEL
from .transfers import SINGLE_REQUEST_BYTES

READ_BYTES = 1 << 20
READ_AHEAD_STEP = 1 << 20
MAX_READ_AHEAD = MAX_PARALLEL * RANGE_BYTES


class Stream:
    """Downloads ranges ahead of one reader, beginning with its first read.

    A range is requested only when all of it fits into the read-ahead. No connection therefore waits for the reader,
    which may pause for any time. The read-ahead grows only while the reader is faster than the download.
    """

    def __init__(self, body: RemoteBody) -> None:
        self._body, self._transfer = body, body.new_transfer()
        self._outcome: Future[None] | None = None
        self._lock = RLock()  # guards the fields below; the garbage collector may close a stream in any thread
        self.position = 0
        self._chunks: dict[int, bytes] = {}  # by position
        self._read_ahead = SINGLE_REQUEST_BYTES
        self._arrived: Future[None] = Future()  # wakes the reader
        self._room: Future[None] = Future()  # wakes the download, once the read-ahead includes _needed_end
        self._needed_end = 0

    async def read(self, limit: int, wait_for: Wait) -> bytes:
        """Returns up to `limit` bytes, and none only at the end of a verified body."""
        if not self._outcome:
            self._outcome = start_thread(self._download)
            self._outcome.add_done_callback(lambda _: self._wake_reader())
        while True:
            with self._lock:
                is_finished = self._outcome.done()
                if is_finished:
                    self._outcome.result()
                data = self._take(limit, is_verified=is_finished)
                if not data and is_finished and self.position < self._body.size:
                    self._transfer.raise_if_stopped()  # `close` has dropped the rest
                if not data and not is_finished:
                    self._read_ahead = min(self._read_ahead + READ_AHEAD_STEP, MAX_READ_AHEAD)
                    self._arrived = Future()
                if self._needed_end <= self.position + self._read_ahead:
                    wake(self._room)
                if data or is_finished or not limit:
                    return data
            await wait_for(self._arrived, None)

    def _take(self, limit: int, *, is_verified: bool) -> bytes:
        taken = []
        while limit and (chunk := self._chunks.get(self.position)):
            if self.position + len(chunk) == self._body.size and not is_verified:
                break  # a reader that knows the size would not ask again, and so would miss the error
            del self._chunks[self.position]
            if len(chunk) > limit:
                self._chunks[self.position + limit] = chunk[limit:]
                chunk = chunk[:limit]
            taken.append(chunk)
            self.position += len(chunk)
            limit -= len(chunk)
        return b"".join(taken)

    def close(self) -> None:
        self._transfer.cancel()
        with self._lock:
            self._chunks.clear()

    def _wake_reader(self) -> None:
        with self._lock:
            wake(self._arrived)

    def _download(self) -> None:
        if not self._body.fetch(self._transfer, self._ranges(), self._write):
            raise checksum_error()

    def _ranges(self) -> Iterator[Range]:
        for piece in self._body.ranges():
            with self._lock:
                self._needed_end, self._room = piece.end, Future()
                has_room = piece.end <= self.position + self._read_ahead
            if not has_room:
                self._transfer.wait_for_any([self._room])
            yield piece

    def _write(self, position: int, data: bytes) -> None:
        with self._lock:
            self._chunks[position] = data
            if position == self.position:
                wake(self._arrived)


class StreamReader(io.RawIOBase):
    """A Stream as a file. The download's threads do not refer to it, so dropping it closes the stream."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream

    def readable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._stream.position

    def readinto(self, buffer: Any, /) -> int:  # noqa: ANN401
        data = run_blocking(self._stream.read(len(buffer), wait_blocking))
        buffer[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        buffer = io.BytesIO()
        while data := run_blocking(self._stream.read(READ_BYTES, wait_blocking)):
            buffer.write(data)
        return buffer.getvalue()

    def close(self) -> None:
        self._stream.close()
        super().close()


class AsyncReader:
    """A body for asyncio, from `Message.aopen`. `async for` yields it in chunks."""

    def __init__(self, source: Stream | BinaryIO) -> None:
        self._source = source
        self._is_closed = False

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        self.close()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while chunk := await self._read_some(READ_BYTES):
            yield chunk

    async def read(self, size: int = -1) -> bytes:
        """Returns `size` bytes, or fewer at the end of the body. By default it returns all that are left."""
        buffer = io.BytesIO()
        while size < 0 or buffer.tell() < size:
            chunk = await self._read_some(READ_BYTES if size < 0 else min(size - buffer.tell(), READ_BYTES))
            if not chunk:
                break
            buffer.write(chunk)
        return buffer.getvalue()

    def close(self) -> None:
        """Ends the download."""
        self._is_closed = True
        self._source.close()

    async def _read_some(self, limit: int) -> bytes:
        if self._is_closed:
            raise ValueError("the reader is closed")
        source = self._source
        if isinstance(source, io.BytesIO):
            return source.read(limit)
        if isinstance(source, Stream):
            await asyncio.sleep(0)  # a full read-ahead would otherwise keep the loop from its other tasks
            return await source.read(limit, wait_in_loop)
        outcome = start_thread(lambda: source.read(limit))
        await wait_in_loop(outcome, None)
        return outcome.result()
