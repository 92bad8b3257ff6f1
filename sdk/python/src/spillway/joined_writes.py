"""Sending a request's headers and body in one write, where httpcore makes two.

That saves system calls, at each of which a thread gives up the interpreter lock, and wakes the server only once.
"""

import ssl
from contextlib import suppress
from typing import Any

import httpcore


class JoiningStream(httpcore.NetworkStream):
    """Holds all writes back until the next read, so it does not suit a streamed body."""

    def __init__(self, stream: httpcore.NetworkStream) -> None:
        self._stream, self._unsent = stream, b""

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        self._unsent += buffer

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if unsent := self._unsent:
            self._unsent = b""
            with suppress(httpcore.WriteError):  # a server may respond and close before it has read the whole body
                self._stream.write(unsent, timeout)
        return self._stream.read(max_bytes, timeout)

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> JoiningStream:
        return JoiningStream(self._stream.start_tls(ssl_context, server_hostname, timeout))

    def get_extra_info(self, info: str) -> Any:  # noqa: ANN401
        return self._stream.get_extra_info(info)

    def close(self) -> None:
        self._stream.close()


class JoiningBackend(httpcore.SyncBackend):
    def connect_tcp(self, *args: Any, **kwargs: Any) -> JoiningStream:  # noqa: ANN401
        return JoiningStream(super().connect_tcp(*args, **kwargs))
