"""Kept-alive HTTP connections.

They come from httpcore, which logs no URL and follows no redirect, so no secret reaches a log or another host. Its own
pool is not used: that examines all connections for every request, which makes the cost of concurrent ones quadratic.
"""

import socket
import ssl
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.request import getproxies, proxy_bypass

import certifi
import httpcore

from .errors import new_error
from .urls import DEFAULT_PORTS, Site, split_url

SocketOptions = list[tuple[int, int, int]]
KEEP_ALIVE = 20
UNSENT_BYTES = RECEIVE_BYTES = 256 << 10  # for the sockets of uploads and downloads
PROXY_SCHEMES = ("http", "https", "socks5", "socks5h")
INVALID_PROXY = "HTTP_PROXY, HTTPS_PROXY or ALL_PROXY is invalid, or names a SOCKS proxy, which needs httpcore[socks]"
type Http = httpcore.ConnectionInterface | httpcore.AsyncConnectionInterface


class Connection[H: Http]:
    """Serves one request at a time."""

    def __init__(self, http: H) -> None:
        self.http = http
        self.socket: socket.socket | None = None
        self.idle_since = 0.0
        self._is_interrupted = False

    def trace(self, event: str, info: dict[str, Any]) -> None:
        """Learns the socket, as the extension `trace` of the first blocking request."""
        if event.endswith((".connect_tcp.complete", ".start_tls.complete")):
            self.socket = info["return_value"].get_extra_info("socket")
            if self._is_interrupted:
                self.interrupt()

    def interrupt(self) -> None:
        """Makes the blocking request of another thread fail at once, which closing its socket would not."""
        self._is_interrupted = True
        if self.socket:
            with suppress(OSError):
                # The method of an SSLSocket turns TLS off first, so the other thread could write plain text.
                socket.socket.shutdown(self.socket, socket.SHUT_RDWR)


class Pool[H: Http]:
    """The connections to one site. Threads share it without a lock, because each change is one atomic operation."""

    def __init__(self, connect: Callable[[httpcore.Origin], H], site: Site) -> None:
        self._connect = connect
        self._origin = httpcore.Origin(
            site.scheme.encode(), site.host.encode(), site.port or DEFAULT_PORTS[site.scheme]
        )
        self._open: set[Connection[H]] = set()
        self._idle: deque[Connection[H]] = deque()
        self._unusable: deque[Connection[H]] = deque()

    def take(self) -> Connection[H]:
        """Prefers the most recently used connection, so that those of a past burst expire."""
        with suppress(IndexError):
            while (connection := self._idle.pop()).http.has_expired():  # also if the server has closed it
                self._unusable.append(connection)
            return connection
        try:
            connection = Connection(self._connect(self._origin))
        except ImportError:
            raise new_error("invalid_argument", INVALID_PROXY) from None
        self._open.add(connection)
        return connection

    def give_back(self, connection: Connection[H], *, has_succeeded: bool) -> list[H]:
        """Returns the connections that the caller must close."""
        connection.idle_since = now = time.monotonic()
        with suppress(IndexError):
            while now - self._idle[0].idle_since > KEEP_ALIVE:
                self._unusable.append(self._idle.popleft())
        is_reusable = has_succeeded and connection.http.is_idle() and connection in self._open
        (self._idle if is_reusable else self._unusable).append(connection)
        unusable = []
        with suppress(IndexError):
            while self._unusable:
                unusable.append(self._unusable.pop())
        self._open.difference_update(unusable)
        return [connection.http for connection in unusable]

    def clear(self) -> list[H]:
        """Returns all connections, including those in use, which the caller must close."""
        connections, self._open = self._open, set()
        return [connection.http for connection in connections.copy()]


class Pools[H: Http]:
    """The pools of one process or event loop. `kind` returns a pool of httpcore, which creates the connections."""

    def __init__(self, kind: Any, tls: ssl.SSLContext | None, owner: object, *, for_transfers: bool = False) -> None:  # noqa: ANN401
        self.owner, self._kind, self._tls, self._for_transfers = owner, kind, tls, for_transfers
        self._by_site: dict[Site, Pool[H]] = {}

    def find(self, site: Site) -> Pool[H] | None:
        return self._by_site.get(site)

    def add(self, site: Site) -> Pool[H]:
        """Creates the pool for a site. It blocks while it loads the system's certificates."""
        if site.scheme == "https":
            self._tls = self._tls or default_tls()
        factory = self._kind(
            ssl_context=self._tls,
            proxy=proxy_for(site),
            keepalive_expiry=KEEP_ALIVE,
            socket_options=transfer_socket_options() if self._for_transfers else None,
        )
        return self._by_site.setdefault(site, Pool(factory.create_connection, site))

    def clear(self) -> list[H]:
        """Works like `Pool.clear`. Later requests get new pools."""
        pools, self._by_site = self._by_site, {}
        return [http for pool in list(pools.values()) for http in pool.clear()]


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


def enlarge_reads(response: Any) -> None:  # noqa: ANN401
    """Saves about a sixth of a fast download's time in the interpreter. httpcore reads 64 KiB, and has no option."""
    with suppress(AttributeError):  # another version of httpcore keeps its own size
        response.stream._connection.READ_NUM_BYTES = RECEIVE_BYTES


def proxy_for(site: Site) -> httpcore.Proxy | None:
    proxies = {} if proxy_bypass(site.authority) else getproxies()
    if not (address := proxies.get(site.scheme) or proxies.get("all")):
        return None
    with suppress(ValueError, TypeError):  # the error's text may quote the proxy's password
        proxy, _ = split_url(address if "://" in address else f"http://{address}")
        if proxy.scheme in PROXY_SCHEMES:
            auth = proxy.credentials and (proxy.credentials[0].encode(), proxy.credentials[1].encode())
            return httpcore.Proxy(httpcore.URL(scheme=proxy.scheme, host=proxy.host, port=proxy.port, target="/"), auth)
    raise new_error("invalid_argument", INVALID_PROXY)


def default_tls() -> ssl.SSLContext:
    """Trusts the system's authorities, or those of certifi if Python finds none, as on macOS and in small images."""
    context = ssl.create_default_context()
    folder = ssl.get_default_verify_paths().capath  # OpenSSL loads these certificates only when it needs them
    if not context.cert_store_stats()["x509"] and not (folder and any(Path(folder).glob("*.0"))):
        context.load_verify_locations(certifi.where())
    return context
