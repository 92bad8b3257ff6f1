"""Runs one test against both flavors of the SDK, and provides a proxy that a test can script."""

import asyncio
import inspect
import json
import os
import socket
import ssl
import subprocess
import unittest
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Thread
from typing import Any
from unittest.mock import patch

import urllib3

from patience import HANG
from spillway import AsyncClient, AsyncConsumer, AsyncProducer, Client, Consumer, Message, Producer, aread, read
from spillway._consuming.claim_size import MAX_HORIZON
from spillway._http.exchanges import Request
from timing import be_patient, consumer_clock, hang, unless_hung, until

ENDPOINT, TOKEN = os.environ["SPILLWAY_ENDPOINT"], os.environ["SPILLWAY_TOKEN"]
REMOTE_HOST = "spillway.test"  # only the proxies of the tests resolve it, to the loopback address
Reply = tuple[int, dict[str, str], bytes]


class Proxy(ThreadingHTTPServer):
    """Records requests and passes them to the server, unless `intercept` returns a reply."""

    request_queue_size = 128  # the system drops the connections of a burst beyond this, and retries them after seconds

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), ProxyHandler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.seen: list[tuple[str, bytes, Any]] = []  # the last element of the path, the body and the headers
        self.paths: list[str] = []
        self.connections: list[socket.socket] = []
        self.intercept: Callable[[str, bytes], Reply | None] = lambda *_: None
        self.relay: Callable[[ProxyHandler, bytes], Reply] = ProxyHandler.ask_server  # may change a request or reply
        self.extra_headers: dict[str, str] = {}
        Thread(target=self.serve_forever, args=(0.005,), daemon=True).start()

    def bodies(self, action: str) -> list[Any]:
        return [json.loads(body) for name, body, _ in self.seen if name == action]

    def relay_objects(self, method: str, relay: Callable[[ProxyHandler, bytes], Reply | None]) -> None:
        """Passes the uploads or downloads to `relay`. If it returns None, the server responds."""

        def select(request: ProxyHandler, body: bytes) -> Reply:
            is_selected = request.command == method and "/v1/objects/" in request.path
            return (relay(request, body) if is_selected else None) or request.ask_server(body)

        self.relay = select

    def drop_connections(self) -> None:
        for connection in self.connections:
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def stop(self) -> None:
        self.shutdown()
        self.server_close()
        self.drop_connections()

    def handle_error(self, *_: object) -> None:
        """Clients disconnect on purpose in several tests."""


class ProxyHandler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: Proxy

    def setup(self) -> None:
        super().setup()
        self.server.connections.append(self.connection)

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        action = "object" if "/v1/objects/" in self.path else self.path.partition("?")[0].rpartition("/")[2]
        action = "polls" if "/polls/" in self.path else action
        if action != "object" and len(body) < int(self.headers.get("Content-Length", 0)):
            raise ConnectionError  # a consumer that has stopped closes its connections, also in a request
        self.server.paths.append(self.path)
        self.server.seen.append((action, body, self.headers))
        status, headers, reply = self.server.intercept(action, body) or self.server.relay(self, body)
        self.send_response_only(status)
        for name, value in ({"Content-Length": str(len(reply))} | headers | self.server.extra_headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply)

    def ask_server(self, body: bytes) -> Reply:
        with closing(HTTPConnection(ENDPOINT.removeprefix("http://"))) as server:
            server.request(self.command, self.path, body, dict(self.headers))
            response = server.getresponse()
            headers = {name: value for name, value in response.getheaders() if name != "Transfer-Encoding"}
            return response.status, headers, response.read()

    do_GET = do_PUT = do_POST = do_PATCH = do_DELETE = forward


def self_signed(folder: str) -> ssl.SSLContext:
    """Returns the context of a server on the loopback address. Its certificate is the file `cert` in the folder."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key -out cert"
    names = ["-subj", "/CN=test", "-addext", f"subjectAltName=IP:127.0.0.1,DNS:{REMOTE_HOST}"]
    subprocess.run(command.split() + names, cwd=folder, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(f"{folder}/cert", f"{folder}/key")
    return tls


def fetch(url: str) -> bytes:
    """Downloads a URL without the SDK."""
    with urllib3.PoolManager() as pool:
        return pool.request("GET", url, retries=False, timeout=HANG).data


def json_reply(value: object, status: int = 200) -> Reply:
    return status, {}, json.dumps(value).encode()


def api_failure(status: int, code: str) -> Reply:
    return json_reply({"error": {"code": code, "message": "injected", "retryable": False}}, status)


def s3_failure(status: int, code: str) -> Reply:
    return status, {}, f"<Error><Code>{code}</Code><StringToSign>secret</StringToSign></Error>".encode()


def flip_bit(data: bytes) -> bytes:
    return bytes([data[0] ^ 1]) + data[1:]


def is_cancelled_unseen(message: Message) -> bool:
    """Checks for a cancellation, without the SDK noticing that the handler knows of it."""
    return vars(message).get("_cancelled") is not None and Event.is_set(message.cancelled)


class Awaited:
    """Makes every method of a client or producer awaitable. Those of the threaded flavor run in a thread."""

    def __init__(self, target: object) -> None:
        self.target = target

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        method = getattr(self.target, name)
        if inspect.iscoroutinefunction(method):
            return method
        return lambda *args, **kwargs: asyncio.to_thread(method, *args, **kwargs)


class HangingHandler:
    """Ignores its cancellation, and returns when `resume` is set."""

    def __init__(self) -> None:
        self.messages: list[Message] = []
        self.resume = Event()

    async def __call__(self, message: Message) -> None:
        self.messages.append(message)
        while not self.resume.is_set():
            with suppress(asyncio.CancelledError, TimeoutError):
                await until(self.resume.is_set)


class Flavor(unittest.IsolatedAsyncioTestCase):
    """The tests are coroutines in both flavors. A subclass sets `threaded`."""

    threaded: bool

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        be_patient(self)
        self.proxy = self.new_proxy()
        self.client = self.connect(self.proxy.url)
        self.admin, self.topic = Awaited(self.client), self.id()
        await self.admin.create_topic(self.topic)

    def new_proxy(self, tls: ssl.SSLContext | None = None) -> Proxy:
        proxy = Proxy(tls)
        self.addCleanup(proxy.stop)
        return proxy

    def connect(self, endpoint: str | list[str], **options: Any) -> Any:  # noqa: ANN401
        client = (Client if self.threaded else AsyncClient)(endpoint, **{"token": TOKEN} | options)
        self.addCleanup(client.close if self.threaded else client.aclose)
        return client

    def producer(self, client: Any = None, **options: Any) -> Any:  # noqa: ANN401
        return (Producer if self.threaded else AsyncProducer)(client or self.client, self.topic, **options)

    async def result(self, future: Any) -> Any:  # noqa: ANN401
        with suppress(Exception):
            await asyncio.wrap_future(future)
        return future.result()  # as an application reads it, after which `flush` does not repeat its failure

    async def fill(self, *bodies: str, **config: object) -> None:
        """Creates the subscription `s`, sends the bodies keyed by their first letters, and seals the topic."""
        await self.admin.create_subscription(self.topic, "s", **{"visibility_timeout": 600} | config)
        producer = self.producer()
        for body in bodies:
            producer.send(body, key=body[0])
        await Awaited(producer).flush()
        await self.admin.call("POST", f"/v1/topics/{self.topic}/seal")

    def consumer(self, handler: Callable[[Message], Awaitable[object]], **options: Any) -> Any:  # noqa: ANN401
        options = {"wait": 0.05} | options
        if self.threaded:
            return Consumer(self.client, self.topic, "s", lambda message: asyncio.run(handler(message)), **options)
        return AsyncConsumer(self.client, self.topic, "s", handler, **options)

    def assume_fast_handlers(self) -> None:
        """Makes consumers claim `max_messages` from the start and keep them, however slow the machine is."""
        self.enterContext(patch("spillway._consuming.claim_size.ClaimSizer.lookahead", return_value=10_000))

    def keep_horizon(self) -> None:
        """Restores the time for which consumers claim ahead. The test needs a frozen clock, or it depends on speed."""
        self.enterContext(patch("spillway._consuming.claim_size.MAX_HORIZON", MAX_HORIZON))

    def inject_clock(self, *, frozen: bool = False) -> Callable[[float], None]:
        """Returns a function that advances the clock of consumers, but not that of the server."""
        return consumer_clock(self, frozen=frozen).advance

    def record_timeouts(self) -> dict[str, list[float]]:
        """Returns the timeouts that the SDK gives the following requests, by the last element of the path."""
        timeouts: dict[str, list[float]] = {}
        split_url = Request.split_url

        def record(request: Request) -> object:
            action = request.url.partition("?")[0].rpartition("/")[2]
            timeouts.setdefault(action, []).append(request.timeout)
            return split_url(request)

        self.enterContext(patch.object(Request, "split_url", record))
        return timeouts

    def plain_extensions(self) -> list[Any]:
        return [request for request in self.proxy.bodies("extend") if not {"start", "count_delivery"} & request.keys()]

    def hanging_handler(self) -> HangingHandler:
        handler = HangingHandler()
        self.addCleanup(handler.resume.set)
        return handler

    @asynccontextmanager
    async def running(self, handler: Callable[[Message], Awaitable[object]], **options: object) -> AsyncIterator[Any]:
        """Runs a consumer in the background, and stops it at the end of the block."""
        consumer = self.consumer(handler, **options)
        task = asyncio.create_task(Awaited(consumer).run())
        try:
            yield consumer
        finally:
            consumer.stop()
            await unless_hung(task)

    async def consume(self, handler: Callable[[Message], Awaitable[object]], **options: Any) -> None:  # noqa: ANN401
        consumer = self.consumer(handler, **options)
        self.addCleanup(consumer.stop)  # a thread goes on after a hang
        await unless_hung(Awaited(consumer).run())

    async def read_all(self, topic: str = "") -> list[Message]:
        if self.threaded:
            return await asyncio.to_thread(lambda: list(read(self.client, topic or self.topic)))
        return [message async for message in aread(self.client, topic or self.topic)]

    until = staticmethod(until)

    async def until_cancelled(self, message: Message) -> None:
        """Waits as a handler would that ignores its cancellation."""
        if self.threaded:
            await self.until(message.cancelled.is_set)
            return
        with self.assertRaises(asyncio.CancelledError):
            await hang()
        self.assertTrue(message.cancelled.is_set())


def both_flavors(tests: type) -> tuple[type, type]:
    """Returns a test case with the methods of `tests` for each flavor."""
    threaded, native = (
        type(f"{prefix}{tests.__name__}", (tests, Flavor), {"threaded": flag, "__module__": tests.__module__})
        for prefix, flag in [("Threaded", True), ("Async", False)]
    )
    return threaded, native
