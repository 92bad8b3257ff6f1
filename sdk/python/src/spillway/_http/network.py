"""TCP and TLS streams. They come from httpcore, as do the errors of a request."""

import socket
import ssl
from pathlib import Path
from typing import Any

import certifi
import httpcore

Stream = httpcore.AsyncNetworkStream
SocketOptions = list[tuple[int, int, int]]
UNSENT_BYTES = 256 << 10  # for the socket of an upload


class BlockingStream(Stream):
    """Gives a blocking socket the interface of an asynchronous one. Its coroutines never suspend."""

    def __init__(self, stream: httpcore.NetworkStream) -> None:
        self._stream = stream

    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return self._stream.read(max_bytes, timeout)

    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        self._stream.write(buffer, timeout)

    async def aclose(self) -> None:
        self._stream.close()

    async def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> Stream:
        return BlockingStream(self._stream.start_tls(ssl_context, server_hostname, timeout))

    def get_extra_info(self, info: str) -> Any:  # noqa: ANN401
        return self._stream.get_extra_info(info)


class BlockingBackend(httpcore.AsyncNetworkBackend):
    async def connect_tcp(self, *args: Any, **kwargs: Any) -> Stream:  # noqa: ANN401
        return BlockingStream(httpcore.SyncBackend().connect_tcp(*args, **kwargs))


def transfer_socket_options() -> SocketOptions:
    """Limits the unsent bytes in a socket, where the system can.

    Otherwise a write waits until a third of a buffer of megabytes has drained, and a slow link seems stalled.
    """
    try:
        option = socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES
        with socket.socket() as probe:
            probe.setsockopt(*option)
    except AttributeError, OSError:
        return []
    return [option]


def default_tls() -> ssl.SSLContext:
    """Trusts the system's authorities, or those of certifi if Python finds none, as on macOS and in small images."""
    context = ssl.create_default_context()
    folder = ssl.get_default_verify_paths().capath  # OpenSSL loads these certificates only when it needs them
    if not context.cert_store_stats()["x509"] and not (folder and any(Path(folder).glob("*.0"))):
        context.load_verify_locations(certifi.where())
    return context
