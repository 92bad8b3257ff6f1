"""Sharing connections among concurrent calls, and splitting URLs."""

import asyncio
import gc
import socket
import tempfile
import unittest
from threading import Barrier, Event
from unittest.mock import patch

from spillway import AsyncClient, Client, TooLargeError, UnavailableError
from spillway._http.exchanges import KEEP_ALIVE
from spillway._http.urls import split_url
from spillway._runtime import in_thread
from support import TOKEN, Awaited, Flavor, ProxyHandler, both_flavors, json_reply, self_signed
from timing import Clock, keep_request_timeouts


class Connections:
    async def burst(self, count: int) -> None:
        """Makes calls that need a connection each."""
        together = Barrier(count, timeout=60)
        self.proxy.intercept = lambda *_: (together.wait(), json_reply({}))[1]

        def call() -> object:
            return self.client.get_topic(self.topic)

        await asyncio.gather(*[in_thread(call) if self.threaded else call() for _ in range(count)])

    def open_connections(self) -> int:
        return sum(connection.fileno() >= 0 for connection in self.proxy.connections)

    async def test_connections_of_a_burst_are_reused(self) -> None:
        await self.burst(20)
        with self.assertNoLogs(level="WARNING"):
            await self.burst(20)
        self.assertEqual(len(self.proxy.connections), 20)

    async def test_connections_of_a_past_burst_are_closed(self) -> None:
        await (self.admin.close if self.threaded else self.admin.aclose)()
        if self.threaded:
            clock = Clock(self, "_http.blocking")
            await self.burst(5)
            clock.advance(KEEP_ALIVE + 1)
            await self.burst(1)
        else:
            with patch("spillway._http.asynchronous.KEEP_ALIVE", 0.01):
                await self.burst(5)
        await self.until(lambda: self.open_connections() <= 1)
        self.assertEqual(len(self.proxy.connections), 7 if self.threaded else 6)  # no expired one was used again

    async def test_dropped_client_closes_its_connection(self) -> None:
        await Awaited((Client if self.threaded else AsyncClient)(self.proxy.url, token=TOKEN)).get_topic(self.topic)
        await self.until(lambda: (gc.collect(), self.open_connections())[1] == 1)
        self.assertEqual(len(self.proxy.connections), 2)

    async def test_response_is_read_although_the_server_has_not_read_the_body(self) -> None:
        def refuse(request: ProxyHandler) -> None:
            request.log_message = lambda *_: None
            request.send_error(413)

        folder = self.enterContext(tempfile.TemporaryDirectory())
        secure = self.new_proxy(self_signed(folder))
        self.enterContext(patch.object(ProxyHandler, "do_POST", refuse))
        for proxy in self.proxy, secure:
            for size in 100_000, 4 << 20, 32 << 20:
                # An event loop loses the response if it arrives between its check and its write, and then retries.
                admin = Awaited(self.connect(proxy.url, ca_file=f"{folder}/cert", retry_for=0 if self.threaded else 60))
                with self.subTest((proxy.url, size)), self.assertRaises(TooLargeError):
                    await admin.call("POST", "/any", {"body": "a" * size})


class Writes(Flavor):
    threaded = True

    async def test_request_is_one_write(self) -> None:
        writes, send = [], socket.socket.send
        with patch.object(socket.socket, "send", lambda sock, data: writes.append(bytes(data)) or send(sock, data)):
            await self.admin.call("POST", f"/v1/topics/{self.topic}/messages", {"messages": [{"body": "a"}]})
        [written] = [data for data in writes if data != b"\0"]  # asyncio's wakeups
        self.assertRegex(written, rb'(?s)^POST .*"a"}]}$')


class ManyCalls(Flavor):
    threaded = False

    async def test_calls_wait_for_a_connection_but_not_for_long_polls(self) -> None:
        self.enterContext(patch("spillway._http.asynchronous.CONCURRENT_REQUESTS", 2))
        client, proceed = self.connect(self.proxy.url), Event()
        self.addCleanup(proceed.set)
        self.proxy.connections.clear()
        self.proxy.intercept = lambda action, _: (action == "poll" and proceed.wait(60), json_reply({}))[1]
        polls = asyncio.gather(*[client.call("GET", "/poll?wait=20") for _ in range(3)])
        await self.until(lambda: len(self.proxy.connections) == 3)
        await asyncio.gather(*[client.get_topic(self.topic) for _ in range(20)])
        self.assertEqual(len(self.proxy.connections), 3 + 2)
        proceed.set()
        await polls

    async def test_wait_for_a_connection_times_out(self) -> None:
        self.enterContext(patch("spillway._http.asynchronous.CONCURRENT_REQUESTS", 0))
        self.enterContext(patch("spillway._api.base.REQUEST_TIMEOUT", 0.01))
        keep_request_timeouts(self)
        with self.assertRaisesRegex(UnavailableError, "earlier requests have no response"):
            await self.connect(self.proxy.url, retry_for=0).get_topic(self.topic)


class Urls(unittest.TestCase):
    def test_urls_are_split_as_they_are_sent(self) -> None:
        cases = {
            "HTTPS://Example.COM:443": ("https://example.com", ""),
            "http://user:secret@[::1]:8080/a?b=%2F+c#part": ("http://[::1]:8080", "/a?b=%2F+c"),
            "http://bücher.example/ä b\r\n?c=%20": ("http://xn--bcher-kva.example", "/%C3%A4%20b%0D%0A?c=%20"),
        }
        for url, expected in cases.items():
            site, target = split_url(url)
            self.assertEqual((str(site), target), expected)

    def test_invalid_urls_are_refused(self) -> None:
        for url in "", "/path", "http://", "http://host:port", "http://[::1":
            with self.subTest(url), self.assertRaises(ValueError):
                split_url(url)


ThreadedConnections, AsyncConnections = both_flavors(Connections)
