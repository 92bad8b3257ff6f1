"""The operations that differ between threads and asyncio.

The SDK's logic is written once, as coroutines that wait only through a Runtime. The methods of Threads block instead
of suspending, so `run_blocking` can run such a coroutine without an event loop.
"""

import asyncio
import contextvars
import os
import socket
import ssl
import threading
import time
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future, InvalidStateError, ThreadPoolExecutor, wait
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import lru_cache, partial
from pathlib import Path
from threading import TIMEOUT_MAX, Thread
from typing import Any, NamedTuple, Protocol
from urllib.request import getproxies, proxy_bypass

import certifi
import httpx

from .errors import new_error

type Work[T] = Coroutine[Any, Any, T]
Wait = Callable[[Future[Any], float | None], Awaitable[None]]  # returns when a future is done, or after a timeout
SocketOptions = list[tuple[int, int, int]]
REQUEST_TIMEOUT = 40
UNSENT_BYTES = RECEIVE_BYTES = 256 << 10  # for the sockets of uploads and downloads
SMALL_BODY_BYTES = 32 << 10  # such a body is written whole before a proxy can close the connection
# httpcore examines every connection of a pool for each request, so thousands of concurrent waits need several pools.
POOL_REQUESTS = 32
parse_url = lru_cache(maxsize=128)(httpx.URL)  # producers and consumers repeat a few URLs


def run_blocking[T](work: Work[T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        work.send(None)
    except StopIteration as finished:
        result: T = finished.value
        return result
    work.close()
    raise RuntimeError("a coroutine of the threaded client tried to wait for an event loop")


async def wait_blocking(future: Future[Any], timeout: float | None) -> None:
    wait([future], timeout)


async def wait_in_loop(future: Future[Any], timeout: float | None) -> None:
    """Unlike asyncio.wrap_future, it leaves the future and its exception alone if the wait is abandoned."""
    loop = asyncio.get_running_loop()
    done = asyncio.Event()

    def notify(_: object) -> None:
        with suppress(RuntimeError):  # the event loop is closed
            loop.call_soon_threadsafe(done.set)

    future.add_done_callback(notify)
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await done.wait()


def wake(signal: Future[None]) -> None:
    """Ends the waits for a future that only serves as a signal. Any thread may call it, any number of times."""
    if not signal.done():
        with suppress(InvalidStateError):
            signal.set_result(None)


@dataclass
class Request:
    """Only Threads supports an iterator as the body, and `receive`."""

    method: str
    url: str
    headers: dict[str, str]
    body: bytes | Iterator[bytes] | None = None
    timeout: float = REQUEST_TIMEOUT  # for each read and write
    receive: Callable[[httpx.Response], None] | None = None
    """Reads the body of a successful response."""
    _timeouts: dict[str, float | None] = field(default_factory=dict, init=False)

    def size(self) -> int:
        return len(self.body) if isinstance(self.body, bytes) else 0

    def build(self, content: bytes | Iterator[bytes] | None) -> httpx.Request:
        headers = httpx.Headers({"User-Agent": "spillway-python"})
        headers.update(self.headers)
        self._timeouts = httpx.Timeout(self.timeout, connect=min(self.timeout, 10)).as_dict()
        extensions = {"timeout": self._timeouts}
        return httpx.Request(self.method, parse_url(self.url), headers=headers, content=content, extensions=extensions)

    def set_read_timeout(self, seconds: float) -> None:
        """The body's iterator may call this, because httpcore looks the timeout up only after it has sent the body."""
        self._timeouts["read"] = seconds


class Response(NamedTuple):
    status: int
    headers: httpx.Headers
    body: bytes


class Runtime(Protocol):
    async def exchange(self, request: Request) -> Response:
        """Sends a request once, and raises the errors of httpx."""

    async def sleep(self, seconds: float) -> None: ...

    async def offload[T](self, function: Callable[[], T]) -> T:
        """Calls a function that may block."""

    async def wait(self, future: Future[Any], timeout: float | None) -> None:
        """Waits until another thread has completed a future."""

    def in_caller(self, callback: Callable[[int, int], object]) -> Callable[[int, int], object]:
        """Returns a function that any thread may call. With asyncio, it passes the call to the current event loop."""

    def spawn[T](self, work: Work[T]) -> Callable[[], Awaitable[T]]:
        """Starts work in the background, and returns a function that waits for its result."""

    async def close(self) -> None:
        """Closes the connections. A later request opens new ones."""


class Pools[Pool: (httpx.HTTPTransport, httpx.AsyncHTTPTransport)]:
    """The kept-alive connections of one process or event loop, by origin.

    These are bare httpx transports, because httpx.Client logs each URL, and a presigned URL is a secret. A transport
    also follows no redirects, so credentials never reach another host.
    """

    def __init__(
        self, kind: type[Pool], tls: ssl.SSLContext | None, owner: object, *, for_transfers: bool = False
    ) -> None:
        self.owner, self._tls, self._for_transfers = owner, tls, for_transfers
        self._kind: type[Pool] = kind
        self.by_origin: dict[tuple[str, bytes, int], Pool] = {}  # the last part numbers the pools of an origin

    def find(self, url: httpx.URL, number: int = 0) -> Pool | None:
        return self.by_origin.get((url.scheme, url.netloc, number))

    def remove(self, url: httpx.URL, number: int) -> Pool | None:
        return self.by_origin.pop((url.scheme, url.netloc, number), None)

    def add(self, url: httpx.URL, number: int = 0) -> Pool:
        """Creates the pool for a URL's origin. It blocks while it loads the system's certificates."""
        if url.scheme == "https":
            self._tls = self._tls or default_tls()
        try:
            pool = self._kind(
                verify=self._tls or ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
                proxy=proxy_for(url),
                limits=httpx.Limits(keepalive_expiry=20),  # no limit on connections, so nothing waits for a long poll
                socket_options=transfer_socket_options() if self._for_transfers else None,
            )
        except ImportError, ValueError, httpx.InvalidURL:  # the error's text may quote the proxy's password
            text = "HTTP_PROXY, HTTPS_PROXY or ALL_PROXY is invalid, or names a SOCKS proxy, which needs httpx[socks]"
            raise new_error("invalid_argument", text) from None
        return self.by_origin.setdefault((url.scheme, url.netloc, number), pool)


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
    with suppress(AttributeError):  # another version of httpx or httpcore keeps its own size
        response.stream._httpcore_stream._stream._connection.READ_NUM_BYTES = RECEIVE_BYTES


def proxy_for(url: httpx.URL) -> str | None:
    proxies = {} if proxy_bypass(url.netloc.decode()) else getproxies()
    proxy = proxies.get(url.scheme) or proxies.get("all")
    return f"http://{proxy}" if proxy and "://" not in proxy else proxy


def default_tls() -> ssl.SSLContext:
    """Trusts the system's authorities, or those of certifi if Python finds none, as on macOS and in small images."""
    context = ssl.create_default_context()
    folder = ssl.get_default_verify_paths().capath  # OpenSSL loads these certificates only when it needs them
    if not context.cert_store_stats()["x509"] and not (folder and any(Path(folder).glob("*.0"))):
        context.load_verify_locations(certifi.where())
    return context


def close_pools(pools: Pools[httpx.HTTPTransport]) -> None:
    while pools.owner == os.getpid() and pools.by_origin:
        pools.by_origin.popitem()[1].close()


def new_lock() -> threading.Lock:
    """Looks the class up at each call, because gevent may patch it after this package has been imported.

    Waiting for an unpatched lock blocks all greenlets. An object that the application may create before the patch must
    therefore not block, or start a thread, while it holds its lock.
    """
    return threading.Lock()


class Wakeup:
    """Wakes one waiting thread. A `set` while nobody waits ends the next `wait` at once."""

    def __init__(self) -> None:
        self._unset = new_lock()  # unlike setting an Event, releasing a lock is safe in a signal handler
        self._unset.acquire()

    def set(self) -> None:
        with suppress(RuntimeError):  # the wakeup is already set
            self._unset.release()

    def wait(self, timeout: float | None = None) -> None:
        self._unset.acquire(timeout=-1 if timeout is None else min(max(0, timeout), TIMEOUT_MAX))


def start_thread[T](function: Callable[[], T]) -> Future[T]:
    """Calls a function in a thread that does not keep the process alive."""
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(function())
        except BaseException as error:
            outcome.set_exception(error)

    Thread(target=contextvars.copy_context().run, args=(run,), name="spillway", daemon=True).start()
    return outcome


def start_or_call[T](function: Callable[[], T]) -> Future[T]:
    """Works like `start_thread`, but calls the function itself if the system allows no more threads."""
    with suppress(RuntimeError):
        return start_thread(function)
    outcome: Future[T] = Future()
    try:
        outcome.set_result(function())
    except Exception as error:
        outcome.set_exception(error)
    return outcome


async def in_thread[T](function: Callable[[], T]) -> T:
    """Calls a function in a thread, where it continues if the caller is cancelled."""
    outcome = start_thread(function)
    await wait_in_loop(outcome, None)
    return outcome.result()


class Threads:
    """The Runtime of Client, and of the uploads and downloads of both clients."""

    def __init__(self, tls: ssl.SSLContext | None, *, for_transfers: bool = False) -> None:
        self._tls, self._for_transfers = tls, for_transfers
        self._pools = self._new_pools()

    def _new_pools(self) -> Pools[httpx.HTTPTransport]:
        pools = Pools(httpx.HTTPTransport, self._tls, os.getpid(), for_transfers=self._for_transfers)
        weakref.finalize(self, close_pools, pools).atexit = False  # closing a Client is optional
        return pools

    async def exchange(self, request: Request) -> Response:
        if self._pools.owner != os.getpid():  # a forked process must not use its parent's connections
            self._pools = self._new_pools()
        built = request.build(request.body)
        response = (self._pools.find(built.url) or self._pools.add(built.url)).handle_request(built)
        try:
            if not (request.receive and response.is_success):
                return Response(response.status_code, response.headers, response.read())
            enlarge_reads(response)
            request.receive(response)
            return Response(response.status_code, response.headers, b"")
        finally:
            response.close()

    async def sleep(self, seconds: float) -> None:
        if seconds:
            time.sleep(seconds)

    async def offload[T](self, function: Callable[[], T]) -> T:
        return function()

    async def wait(self, future: Future[Any], timeout: float | None) -> None:
        await wait_blocking(future, timeout)

    def in_caller(self, callback: Callable[[int, int], object]) -> Callable[[int, int], object]:
        return callback

    def spawn[T](self, work: Work[T]) -> Callable[[], Awaitable[T]]:
        outcome = start_thread(lambda: run_blocking(work))
        return lambda: self.offload(outcome.result)

    async def close(self) -> None:
        close_pools(self._pools)


class LoopResources(NamedTuple):
    pools: Pools[httpx.AsyncHTTPTransport]
    executor: ThreadPoolExecutor  # the application may occupy all threads of the loop's default executor
    loads: dict[tuple[str, bytes], list[int]]  # the running requests of each pool, by origin


class Asyncio:
    """The Runtime of AsyncClient."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._tasks: set[asyncio.Task[Any]] = set()  # the event loop keeps only weak references
        self._by_loop: dict[asyncio.AbstractEventLoop, LoopResources] = {}
        self._interrupted_size = 0  # of the latest large body whose connection broke
        self._threads = Threads(tls)

    def _resources(self) -> LoopResources:
        """Returns the resources of the running event loop, and drops those of closed loops."""
        loop = asyncio.get_running_loop()
        if loop not in self._by_loop:
            for other in self._by_loop.copy():
                if other.is_closed():
                    self._by_loop.pop(other, None)
            pools = Pools(httpx.AsyncHTTPTransport, self._tls, loop)
            self._by_loop[loop] = LoopResources(pools, ThreadPoolExecutor(thread_name_prefix="spillway"), {})
        return self._by_loop[loop]

    async def exchange(self, request: Request) -> Response:
        # A proxy may respond with 413 and close the connection while the body is being written. asyncio then discards
        # the response, so the retry uses a blocking socket, which can still read it.
        if 0 < self._interrupted_size <= request.size():
            response = await self.offload(lambda: run_blocking(self._threads.exchange(request)))
            if response.status != 413:
                self._interrupted_size = 0
            return response
        try:
            return await self._exchange_in_loop(request)
        except httpx.ReadError, httpx.WriteError, httpx.RemoteProtocolError:
            if request.size() > SMALL_BODY_BYTES:
                self._interrupted_size = request.size()
            raise

    async def _exchange_in_loop(self, request: Request) -> Response:
        built = request.build(request.body)
        async with self._pool(built.url) as pool:
            response = await pool.handle_async_request(built)
            try:
                return Response(response.status_code, response.headers, await response.aread())
            finally:
                await response.aclose()

    @asynccontextmanager
    async def _pool(self, url: httpx.URL) -> AsyncIterator[httpx.AsyncHTTPTransport]:
        """Yields the origin's first pool that has room, after closing the pools that a past burst has left."""
        pools, _, all_loads = self._resources()
        loads = all_loads.setdefault((url.scheme, url.netloc), [0])
        while len(loads) > 1 and not loads[-1] and loads[-2] < POOL_REQUESTS // 2:
            loads.pop()
            if unused := pools.remove(url, len(loads)):
                await unused.aclose()
        number = next((number for number, load in enumerate(loads) if load < POOL_REQUESTS), len(loads))
        if number == len(loads):
            loads.append(0)
        loads[number] += 1
        try:
            if not (pool := pools.find(url, number)):
                pool = await self.offload(partial(pools.add, url, number))
            yield pool
        finally:
            loads[number] -= 1

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def offload[T](self, function: Callable[[], T]) -> T:
        try:
            outcome = self._resources().executor.submit(contextvars.copy_context().run, function)
        except RuntimeError:  # an executor refuses work once the main thread has ended
            outcome = start_thread(function)
        return await asyncio.wrap_future(outcome)

    async def wait(self, future: Future[Any], timeout: float | None) -> None:
        await wait_in_loop(future, timeout)

    def in_caller(self, callback: Callable[[int, int], object]) -> Callable[[int, int], object]:
        loop = asyncio.get_running_loop()

        def call(done: int, total: int) -> None:
            with suppress(RuntimeError):  # the event loop is closed
                loop.call_soon_threadsafe(callback, done, total)

        return call

    def spawn[T](self, work: Work[T]) -> Callable[[], Awaitable[T]]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return lambda: task

    async def close(self) -> None:
        await self._threads.close()
        pools = self._resources().pools
        while pools.by_origin:
            await pools.by_origin.popitem()[1].aclose()
