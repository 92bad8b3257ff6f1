"""Kept-alive HTTP connections, for threads and for asyncio."""

import socket
import ssl
import time
from collections import deque
from contextlib import suppress
from typing import NamedTuple, Self

import httpcore

from .http1 import Headers, Request, Response, exchange
from .network import SocketOptions, Stream, default_tls, transfer_socket_options
from .proxies import SOCKS_SCHEMES, open_tunnel, proxy_for, proxy_headers
from .urls import Site

KEEP_ALIVE = 20
MAX_CONNECT_TIMEOUT = 10
PROXY_ERRORS = httpcore.ProxyError, httpcore.NetworkError, httpcore.RemoteProtocolError, httpcore.TimeoutException


class Route(NamedTuple):
    """How a site is reached."""

    site: Site
    tls: ssl.SSLContext | None
    proxy: Site | None
    proxy_tls: ssl.SSLContext | None
    backend: httpcore.AsyncNetworkBackend
    socket_options: SocketOptions

    @property
    def is_forwarded(self) -> bool:
        """Whether the proxy reads the requests, instead of opening a tunnel."""
        return self.proxy is not None and self.proxy.scheme not in SOCKS_SCHEMES and not self.tls


class Connection:
    """Serves one request at a time. It connects for the first, and returns to its pool at the end of a `with` block."""

    def __init__(self, pool: Pool, route: Route) -> None:
        self._pool, self._route = pool, route
        self._stream: Stream | None = None
        self._is_reusable = self._is_interrupted = False
        self.idle_since = 0.0
        self._headers: Headers = {"Host": route.site.authority, "User-Agent": "spillway-python"}
        self._target_prefix = ""
        if route.proxy and route.is_forwarded:
            self._headers |= proxy_headers(route.proxy)
            self._target_prefix = str(route.site)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error_type: object, *_: object) -> None:
        for connection in self._pool.give_back(self, is_reusable=self._is_reusable and not error_type):
            await connection.close()

    async def exchange(self, request: Request, target: str) -> Response:
        head = request.encode_head(self._target_prefix + target, self._headers)
        stream = self._stream or await self._connect(min(request.timeout, MAX_CONNECT_TIMEOUT))
        response, self._is_reusable = await exchange(stream, request, head)
        return response

    async def _connect(self, timeout: float) -> Stream:
        site, tls, proxy, proxy_tls, backend, options = self._route
        try:
            stream = self._use(await backend.connect_tcp(*(proxy or site).address, timeout, socket_options=options))
            if proxy and proxy_tls:
                stream = self._use(await stream.start_tls(proxy_tls, proxy.host, timeout))
            if proxy and not self._route.is_forwarded:
                await open_tunnel(stream, proxy, site, timeout)
        except PROXY_ERRORS as error:  # the request has not been sent, so it is safe to repeat
            if not proxy:
                raise
            reason = str(error) or type(error).__name__
            raise httpcore.ConnectError(f"cannot connect through the proxy {proxy}: {reason}") from error
        return self._use(await stream.start_tls(tls, site.host, timeout)) if tls else stream

    def _use(self, stream: Stream) -> Stream:
        self._stream = stream
        if self._is_interrupted:
            self.interrupt()
        return stream

    def has_expired(self) -> bool:
        """An idle connection has something to read only if the server has closed it."""
        is_recent = time.monotonic() - self.idle_since <= KEEP_ALIVE
        return not (is_recent and self._stream and not self._stream.get_extra_info("is_readable"))

    def interrupt(self) -> None:
        """Makes the blocking request of another thread fail at once, which closing its socket would not."""
        self._is_interrupted = True
        if stream := self._stream:
            with suppress(OSError):
                # The method of an SSLSocket turns TLS off first, so the other thread could write plain text.
                socket.socket.shutdown(stream.get_extra_info("socket"), socket.SHUT_RDWR)

    async def close(self) -> None:
        if self._stream:
            await self._stream.aclose()


class Pool:
    """The connections to one site. Threads share it without a lock, because each change is one atomic operation."""

    def __init__(self, route: Route) -> None:
        self._route = route
        self._open: set[Connection] = set()
        self._idle: deque[Connection] = deque()
        self._unusable: deque[Connection] = deque()

    def take(self) -> Connection:
        """Prefers the most recently used connection, so that those of a past burst expire."""
        with suppress(IndexError):
            while (connection := self._idle.pop()).has_expired():
                self._unusable.append(connection)
            return connection
        connection = Connection(self, self._route)
        self._open.add(connection)
        return connection

    def give_back(self, connection: Connection, *, is_reusable: bool) -> list[Connection]:
        """Returns the connections that the caller must close."""
        connection.idle_since = now = time.monotonic()
        with suppress(IndexError):
            while now - self._idle[0].idle_since > KEEP_ALIVE:
                self._unusable.append(self._idle.popleft())
        (self._idle if is_reusable and connection in self._open else self._unusable).append(connection)
        unusable = []
        with suppress(IndexError):
            while self._unusable:
                unusable.append(self._unusable.pop())
        self._open.difference_update(unusable)
        return unusable

    def clear(self) -> set[Connection]:
        """Returns all connections, including those in use, which the caller must close."""
        connections, self._open = self._open, set()
        return connections.copy()


class Pools:
    """The pools of one process or event loop."""

    def __init__(
        self,
        backend: httpcore.AsyncNetworkBackend,
        tls: ssl.SSLContext | None,
        owner: object,
        *,
        for_transfers: bool = False,
    ) -> None:
        self.owner, self._backend, self._tls, self._for_transfers = owner, backend, tls, for_transfers
        self._by_site: dict[Site, Pool] = {}

    def find(self, site: Site) -> Pool | None:
        return self._by_site.get(site)

    def add(self, site: Site) -> Pool:
        """Creates the pool for a site. It blocks while it loads the system's certificates."""
        tls, proxy = None, proxy_for(site)
        if site.scheme == "https":
            tls = self._tls = self._tls or default_tls()
            tls.set_alpn_protocols(["http/1.1"])  # the application's context may offer HTTP/2
        proxy_tls = httpcore.default_ssl_context() if proxy and proxy.scheme == "https" else None
        options = transfer_socket_options() if self._for_transfers else []
        return self._by_site.setdefault(site, Pool(Route(site, tls, proxy, proxy_tls, self._backend, options)))

    async def close(self) -> None:
        """Also closes the connections in use. Later requests get new pools."""
        pools, self._by_site = self._by_site, {}
        for connection in [connection for pool in list(pools.values()) for connection in pool.clear()]:
            await connection.close()
