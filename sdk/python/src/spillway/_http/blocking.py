"""Sending requests from threads, with urllib3."""

import queue
import socket
import ssl
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

import urllib3
from urllib3.connection import HTTPConnection
from urllib3.exceptions import HTTPError
from urllib3.util.ssltransport import SSLTransport

from .exchanges import (
    KEEP_ALIVE,
    SMALL_BODY_BYTES,
    Headers,
    Request,
    Response,
    Sink,
    TransportError,
    connect_error,
    exchange_error,
)
from .routes import Route

DOWNLOAD_READ_BYTES = 256 << 10
UNSENT_BYTES = 256 << 10  # for the socket of an upload
NO_RETRIES = urllib3.Retry(False, redirect=False)


@dataclass(slots=True)
class Attempt:
    """What a request and the connection that urllib3 has picked for it tell each other."""

    request: Request
    target: str
    is_connected: bool = False
    body_error: Exception | None = None  # urllib3 would report an OSError of a file as one of the network

    def chunks(self, body: Iterator[bytes]) -> Iterator[bytes]:
        try:
            yield from body
        except Exception as error:
            self.body_error = error
            raise HTTPError from error


current_attempt: ContextVar[Attempt] = ContextVar("current_attempt")


class Connection(HTTPConnection):
    """Extends each of urllib3's classes of connections."""

    idle_since = 0.0
    _small_body = b""

    @property
    def is_connected(self) -> bool:
        return time.monotonic() - self.idle_since <= KEEP_ALIVE and super().is_connected

    def connect(self) -> None:
        super().connect()
        self.is_verified = True  # otherwise an `ssl_context` that verifies nothing causes a warning for each request

    def request(self, method: str, url: str, body: Any = None, *args: Any, **options: Any) -> None:  # noqa: ANN401
        attempt = current_attempt.get()
        if self.is_closed:
            try:
                self.connect()
            except OSError as error:  # urllib3 ignores some of these here, in the hope of an early response
                raise HTTPError from error
        attempt.request.abort.raise_if_set()
        attempt.is_connected = True
        self.timeout = attempt.request.timeout
        if isinstance(body, bytes) and len(body) <= SMALL_BODY_BYTES:  # one write wakes the server once
            self._small_body, body = body, None
        super().request(method, url, body, *args, **options)

    def putrequest(self, method: str, url: str, skip_host: bool = False, skip_accept_encoding: bool = False) -> None:
        """Inserts the target only now, because urllib3 would log it and encode it again, and it may be presigned."""
        super().putrequest(method, current_attempt.get().target, skip_host, skip_accept_encoding)

    def send(self, data: Any) -> None:  # noqa: ANN401
        """Applies the timeout to each step. `sendall` applies it to the whole, so that a slow link seems stalled."""
        unsent = memoryview(data + self._small_body if self._small_body else data)
        self._small_body = b""
        try:
            while unsent:
                unsent = unsent[self.sock.send(unsent) :]
        except ssl.SSLError as error:  # after a broken pipe, urllib3 reads what the server has responded early
            raise BrokenPipeError from error

    def getresponse(self) -> urllib3.HTTPResponse:  # type: ignore[override]
        """Also reads the body of an API response, so an abort cannot hit a connection that is back in the pool."""
        request = current_attempt.get().request
        self.timeout = request.timeout
        with request.abort.watching(partial(interrupt, self.sock)):
            response = super().getresponse()
        if response.status < 200:  # the final response would pass for that of the next request
            raise TransportError(f"status {response.status}: an interim response is not supported")
        return response


def interrupt(sock: socket.socket | SSLTransport) -> None:
    """Makes the blocking read of another thread fail at once, which closing its socket would not."""
    with suppress(OSError):
        # The method of an SSLSocket turns TLS off first, so the other thread could read or write plain text.
        socket.socket.shutdown(sock.socket if isinstance(sock, SSLTransport) else sock, socket.SHUT_RDWR)


class IdleConnections:
    """Replaces urllib3's queue, which keeps the connections of a past burst, and whose lock a fork may copy held."""

    def __init__(self, _maxsize: int) -> None:
        self._connections: deque[Connection] = deque()

    def get(self, block: bool, timeout: float | None = None) -> Connection:
        try:
            return self._connections.pop()
        except IndexError:
            raise queue.Empty from None

    def put(self, connection: Connection | None, block: bool) -> None:
        if connection:
            connection.idle_since = now = time.monotonic()
            self._connections.append(connection)
            with suppress(IndexError):  # other threads have taken the rest
                while now - self._connections[0].idle_since > KEEP_ALIVE:
                    self._connections.popleft().close()


@cache
def extended(pool_class: Any) -> Any:  # noqa: ANN401
    connection_class = type(pool_class.ConnectionCls.__name__, (Connection, pool_class.ConnectionCls), {})
    return type(pool_class.__name__, (pool_class,), {"ConnectionCls": connection_class, "QueueCls": IdleConnections})


def new_manager(route: Route, options: dict[str, Any]) -> urllib3.PoolManager:
    proxy = route.proxy
    if not proxy:
        return urllib3.PoolManager(**options)
    if route.is_socks:
        from urllib3.contrib.socks import SOCKSProxyManager

        user, password = proxy.credentials or (None, None)
        return SOCKSProxyManager(f"socks5h://{proxy.authority}", user, password, **options)
    return urllib3.ProxyManager(str(proxy), proxy_headers=route.proxy_headers(), proxy_ssl_context=route.tls, **options)


def transfer_socket_options() -> list[tuple[int, int, int]]:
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


class BlockingSession:
    """The connections of one process to one site."""

    def __init__(self, route: Route, *, for_transfers: bool) -> None:
        self._route, self._headers = route, route.default_headers()
        self._prefix = str(route.site) if route.is_forwarded else ""
        socket_options = [*HTTPConnection.default_socket_options, *(transfer_socket_options() if for_transfers else [])]
        options: dict[str, Any] = {"maxsize": 0, "socket_options": socket_options}
        if route.tls:
            options |= {"ssl_context": route.tls, "assert_hostname": None if route.tls.check_hostname else False}
        manager = new_manager(route, options)
        classes = manager.pool_classes_by_scheme
        manager.pool_classes_by_scheme = {scheme: extended(classes[scheme]) for scheme in classes}
        self._pool = manager.connection_from_url(str(route.site))

    def exchange(self, request: Request, target: str) -> Response:
        method, headers = request.head(self._headers)
        attempt = Attempt(request, self._prefix + target)
        token = current_attempt.set(attempt)
        try:
            response = self._pool.urlopen(
                method,
                f"{self._prefix}/",
                attempt.chunks(request.body) if isinstance(request.body, Iterator) else request.body,
                {name: value.encode() for name, value in headers.items()},  # type: ignore[misc]  # not as Latin-1
                retries=NO_RETRIES,
                redirect=False,
                assert_same_host=False,
                timeout=request.connect_timeout(),
                preload_content=not request.receive,
            )
            if not (request.receive and response.status < 300):
                return Response(response.status, headers_of(response), response.data or b"")
        except HTTPError as error:
            failure = exchange_error(error) if attempt.is_connected else connect_error(error, self._route.proxy)
            raise attempt.body_error or failure from None
        finally:
            current_attempt.reset(token)
        with response:  # also closes the connection, unless the end of the body has returned it to the pool
            headers = headers_of(response)
            copy_body(response, request.receive(response.status, headers))
        return Response(response.status, headers, b"")

    def close(self) -> None:
        """A connection that is in use closes after its request."""
        self._pool.close()


def headers_of(response: urllib3.BaseHTTPResponse) -> Headers:
    return {name.title(): value for name, value in response.headers.itermerged()}


def copy_body(response: urllib3.BaseHTTPResponse, sink: Sink) -> None:
    try:
        while (chunk := response.read1(DOWNLOAD_READ_BYTES, decode_content=False)) and sink(chunk):
            pass
    except HTTPError as error:
        raise exchange_error(error) from None
