"""Sending requests from an event loop, with aiohttp. Only an AsyncClient imports this module, which takes long."""

import asyncio
import math
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import cache, partial
from typing import Any

import aiohttp
from aiohttp.client_proto import ResponseHandler
from aiohttp.connector import Connection
from aiohttp.http import HttpProcessingError
from yarl import URL

from .exchanges import (
    KEEP_ALIVE,
    SMALL_BODY_BYTES,
    Request,
    Response,
    UnsentError,
    connect_error,
    exchange_error,
)
from .routes import Route
from .urls import Site

# An event loop could open a connection for each of thousands of calls, so further ones wait. Long polls do not count.
CONCURRENT_REQUESTS = 100
FAILURES = (aiohttp.ClientError, HttpProcessingError, OSError)


class Connector(aiohttp.TCPConnector):
    proxy: Site | None
    opened: weakref.WeakSet[ResponseHandler]

    async def connect(self, *args: Any, **options: Any) -> Connection:  # noqa: ANN401
        try:
            connection = await super().connect(*args, **options)
        except aiohttp.ClientHttpProxyError as error:
            raise connect_error(error, self.proxy, f"status {error.status}") from None
        except Exception as error:
            raise connect_error(error, self.proxy) from None
        if connection.protocol is not None:
            self.opened.add(connection.protocol)
        return connection

    def abort(self) -> None:
        """Unlike `close`, it starts no task, which asyncio would report if the event loop stopped first."""
        for protocol in list(self.opened):
            protocol.abort()

    def __del__(self, *_: object) -> None:
        """Logs nothing if its event loop was closed first, because closing a client is optional."""


@cache
def socks_connector() -> Any:  # noqa: ANN401
    from aiohttp_socks import ProxyConnector

    return type("SocksConnector", (Connector, ProxyConnector), {})


def new_connector(route: Route) -> Connector:
    options: dict[str, Any] = {"limit": 0, "keepalive_timeout": KEEP_ALIVE, "use_dns_cache": False}
    options["ssl"] = route.tls or True
    connector: Connector
    if route.proxy and route.is_socks:
        user, password = route.proxy.credentials or (None, None)
        connector = socks_connector()(*route.proxy.address, username=user, password=password, rdns=True, **options)
    else:  # the default resolver changes if the application installs aiodns
        connector = Connector(resolver=aiohttp.ThreadedResolver(), **options)
    connector.proxy = route.proxy
    connector.opened = weakref.WeakSet()
    return connector


async def send_once(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
    """Hides a disconnect from aiohttp, which would repeat a PUT or DELETE that may have taken effect."""
    try:
        return await send(request)
    except FAILURES as error:
        raise exchange_error(error) from None


async def in_one_piece(body: bytes) -> AsyncIterator[bytes]:
    """Avoids aiohttp's warning about large bytes.

    The event loop then sends the rest only after it has looked for a response. Writing it piece by piece would fail
    first, and lose the response, if a proxy responds with 413 and closes the connection.
    """
    yield body


def discard(session: aiohttp.ClientSession, connector: Connector, loop: asyncio.AbstractEventLoop) -> None:
    """Closes a session that the application has dropped. Any thread may call it."""
    session.detach()
    with suppress(RuntimeError):  # the event loop is closed
        loop.call_soon_threadsafe(connector.abort)


class AsyncSession:
    """The connections of one event loop to one site."""

    def __init__(self, route: Route) -> None:
        self._origin, self._headers = str(route.site), route.default_headers()
        self._proxy = URL(str(route.proxy)) if route.proxy and not route.is_socks else None
        self._proxy_headers = route.proxy_headers()
        self._slots = asyncio.Semaphore(CONCURRENT_REQUESTS)
        self._loop, connector = asyncio.get_running_loop(), new_connector(route)
        self._session = aiohttp.ClientSession(
            connector=connector, cookie_jar=aiohttp.DummyCookieJar(), middlewares=[send_once]
        )
        self._finalizer = weakref.finalize(self, discard, self._session, connector, self._loop)

    async def exchange(self, request: Request, target: str) -> Response:
        if request.is_long_poll:
            return await self._exchange(request, target)
        if self._slots.locked():
            try:
                await asyncio.wait_for(self._slots.acquire(), request.timeout)
            except TimeoutError:
                raise UnsentError(f"{CONCURRENT_REQUESTS} earlier requests have no response yet") from None
        else:
            await self._slots.acquire()
        try:
            return await self._exchange(request, target)
        finally:
            self._slots.release()

    async def _exchange(self, request: Request, target: str) -> Response:
        if self._session.closed:
            raise UnsentError("the client was closed")
        method, headers = request.head(self._headers)
        body: Any = request.body
        scope = asyncio.timeout(None)
        if request.size() > SMALL_BODY_BYTES:  # aiohttp has no timeout for writing
            body, scope = in_one_piece(body), asyncio.timeout(request.connect_timeout() + request.timeout)

        def expire() -> None:
            with suppress(RuntimeError):  # the request has ended meanwhile
                scope.reschedule(0)

        limits = aiohttp.ClientTimeout(
            connect=request.connect_timeout(), sock_read=request.timeout, ceil_threshold=math.inf
        )
        try:
            with request.abort.watching(partial(self._call_soon, expire)):
                async with (
                    scope,
                    self._session.request(
                        method,
                        URL(self._origin + target, encoded=True),
                        data=body,
                        headers=headers,
                        allow_redirects=False,
                        proxy=self._proxy,
                        proxy_headers=self._proxy_headers,
                        timeout=limits,
                    ) as response,
                ):
                    if scope.when() and not scope.expired():  # from here on, each read has its own timeout
                        scope.reschedule(None)
                    content = await response.read()
        except FAILURES as error:
            raise exchange_error(error) from None
        return Response(response.status, headers_of(response), content)

    def _call_soon(self, function: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(function)

    async def close(self) -> None:
        """Also closes the connections in use."""
        self._finalizer.detach()
        await self._session.close()


def headers_of(response: aiohttp.ClientResponse) -> dict[str, str]:
    headers: dict[str, str] = {}
    for raw_name, value in response.headers.items():
        name = raw_name.title()
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers
