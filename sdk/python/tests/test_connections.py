"""Sharing connections among concurrent calls, and splitting URLs."""

import asyncio
import unittest
from threading import Barrier, Event
from unittest.mock import patch

import httpcore

from spillway import TooLargeError, UnavailableError
from spillway._http.connections import Connection
from spillway._http.urls import split_url
from spillway._runtime import in_thread
from support import Awaited, Flavor, ProxyHandler, both_flavors, json_reply


class Connections:
    async def burst(self, count: int) -> None:
        """Makes calls that need a connection each."""
        together = Barrier(count, timeout=60)
        self.proxy.intercept = lambda *_: (together.wait(), json_reply({}))[1]

        def call() -> object:
            return self.client.get_topic(self.topic)

        await asyncio.gather(*[in_thread(call) if self.threaded else call() for _ in range(count)])

    async def test_request_examines_only_the_connection_that_it_reuses(self) -> None:
        await self.burst(5)
        await self.burst(5)
        with patch.object(Connection, "has_expired", autospec=True, return_value=False) as has_expired:
            await self.burst(1)
        self.assertEqual((len(self.proxy.connections), has_expired.call_count), (5, 1))

    async def test_connections_of_a_past_burst_are_closed(self) -> None:
        await self.burst(5)
        with patch("spillway._http.connections.KEEP_ALIVE", 0):
            await self.burst(1)
        await self.until(lambda: sum(connection.fileno() >= 0 for connection in self.proxy.connections) == 1)


class Writes(Flavor):
    threaded = True

    async def test_request_is_one_write(self) -> None:
        stream = httpcore._backends.sync.SyncStream
        with patch.object(stream, "write", autospec=True, side_effect=stream.write) as write:
            await self.admin.call("POST", f"/v1/topics/{self.topic}/messages", {"messages": [{"body": "a"}]})
        [call] = write.call_args_list
        self.assertRegex(call.args[1], rb'(?s)^POST .*"a"}]}$')

    async def test_response_is_read_although_the_server_has_not_read_the_body(self) -> None:
        def refuse(request: ProxyHandler) -> None:
            request.send_error(413)

        with patch.object(ProxyHandler, "do_POST", refuse), self.assertRaises(TooLargeError):
            await Awaited(self.connect(self.proxy.url, retry_for=0)).call("POST", "/any", {"body": "a" * (32 << 20)})


class ManyCalls(Flavor):
    threaded = False

    async def test_calls_wait_for_a_connection_but_not_for_long_polls(self) -> None:
        self.enterContext(patch("spillway._runtime.CONCURRENT_REQUESTS", 2))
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
        self.enterContext(patch("spillway._runtime.CONCURRENT_REQUESTS", 0))
        self.enterContext(patch("spillway._api.base.REQUEST_TIMEOUT", 0.01))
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
