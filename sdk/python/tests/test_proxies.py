"""The proxies of the environment: forwarding, and tunnels through HTTP, HTTPS and SOCKS."""

import asyncio
import os
import ssl
import tempfile
import unittest
from asyncio import StreamReader, StreamWriter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from typing import Any
from unittest.mock import patch

import spillway
from spillway._api.base import was_not_sent
from spillway._http.routes import proxy_for
from spillway._http.urls import split_url
from support import ENDPOINT, REMOTE_HOST, Awaited, both_flavors, self_signed

Handshake = Callable[[StreamReader, StreamWriter], Awaitable[int | None]]  # returns the port to connect to


def remote(url: str) -> str:
    """No proxy applies to the loopback address."""
    return url.replace("127.0.0.1", REMOTE_HOST)


async def copy(reader: StreamReader, writer: StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


async def connect_handshake(reader: StreamReader, writer: StreamWriter) -> int | None:
    head = await reader.readuntil(b"\r\n\r\n")
    if b"\r\nProxy-Authorization: Basic dXNlcjpzZWNyZXQh\r\n" not in head:
        writer.write(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")
        return None
    writer.write(b"HTTP/1.0 200 Connection established\r\n\r\n")
    return int(head.removeprefix(f"CONNECT {REMOTE_HOST}:".encode()).split()[0])


async def socks_handshake(reader: StreamReader, writer: StreamWriter) -> int | None:
    _, count = await reader.readexactly(2)
    method = bytes([max(await reader.readexactly(count))])
    writer.write(b"\5" + method)
    if method == b"\2":
        is_right = await reader.read(100) == b"\1\4user\7secret!"
        writer.write(b"\1\0" if is_right else b"\1\1")
        if not is_right:
            return None
    await reader.readuntil(b"\5\1\0\3" + bytes([len(REMOTE_HOST)]) + REMOTE_HOST.encode())  # the proxy resolves it
    port = int.from_bytes(await reader.readexactly(2))
    writer.write((b"\5\5" if port == 1 else b"\5\0") + b"\0\1" + bytes(6))
    return None if port == 1 else port


class Proxies:
    async def tunnel(self, handshake: Handshake, tls: ssl.SSLContext | None = None) -> str:
        """Starts a proxy that counts its connections in `self.tunnels`, and returns its host and port."""
        self.tunnels = 0

        async def serve(reader: StreamReader, writer: StreamWriter) -> None:
            self.tunnels += 1
            with closing(writer):
                if port := await handshake(reader, writer):
                    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
                    await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

        server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls)
        self.addCleanup(server.abort_clients)
        self.addCleanup(server.close)
        return f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    def through(self, proxy: str, url: str, **options: object) -> Any:  # noqa: ANN401
        self.enterContext(patch.dict(os.environ, {"ALL_PROXY": proxy}, clear=True))
        return Awaited(self.connect(remote(url), retry_for=0, **options))

    async def test_proxy_from_the_environment(self) -> None:
        proxy = self.new_proxy()
        for url, expected in [(ENDPOINT, 0), (remote(ENDPOINT), 1)]:
            with patch.dict(os.environ, {"http_proxy": proxy.url}, clear=True):
                await Awaited(self.connect(url)).get_topic(self.topic)
            self.assertEqual(len(proxy.seen), expected)

    async def test_all_proxy(self) -> None:
        proxy = self.new_proxy()
        with patch.dict(os.environ, {"ALL_PROXY": proxy.url}, clear=True):
            await Awaited(self.connect(remote(ENDPOINT))).get_topic(self.topic)
            os.environ["ALL_PROXY"] = proxy.url.replace("http://", "unknown://user:secret@")
            with self.assertRaisesRegex(spillway.InvalidArgumentError, "^(?!.*secret).*ALL_PROXY"):
                await Awaited(self.connect(remote(ENDPOINT))).get_topic(self.topic)
        self.assertEqual(len(proxy.seen), 1)

    async def test_forwarding_proxy_gets_the_whole_url_and_its_password(self) -> None:
        await self.through(self.proxy.url.replace("//", "//user:secret%21@"), ENDPOINT).get_topic(self.topic)
        self.assertEqual(self.proxy.paths[-1], f"{remote(ENDPOINT)}/v1/topics/{self.topic}")
        self.assertEqual(self.proxy.seen[-1][2]["Proxy-Authorization"], "Basic dXNlcjpzZWNyZXQh")

    async def test_tunnel_carries_several_requests_but_not_its_password(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory())
        tls = self_signed(folder)
        secure = self.new_proxy(tls)
        for prefix, handshake, proxy_tls, server in [
            ("http://user:secret%21@", connect_handshake, None, secure),
            ("https://user:secret%21@", connect_handshake, tls, secure),
            ("socks5://user:secret%21@", socks_handshake, None, secure),
            ("socks5h://", socks_handshake, None, self.proxy),
        ]:
            with self.subTest(prefix):
                proxy = prefix + await self.tunnel(handshake, proxy_tls)
                admin = self.through(proxy, server.url, ca_file=f"{folder}/cert")
                await admin.call("POST", f"/v1/topics/{self.topic}/messages", {"messages": [{"body": "a" * 200_000}]})
                self.assertEqual((await admin.get_topic(self.topic))["name"], self.topic)
                self.assertEqual((self.tunnels, server.paths[-1]), (1, f"/v1/topics/{self.topic}"))
                self.assertNotIn("Proxy-Authorization", server.seen[-1][2])

    async def test_certificates_of_a_proxy_and_behind_it_are_verified(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory())
        tls = self_signed(folder)
        url = self.new_proxy(tls).url
        untrusted = self_signed(self.enterContext(tempfile.TemporaryDirectory()))
        for scheme, proxy_tls, options in [("http", None, {}), ("https", untrusted, {"ca_file": f"{folder}/cert"})]:
            proxy = f"{scheme}://user:secret%21@{await self.tunnel(connect_handshake, proxy_tls)}"
            with self.subTest(scheme), self.assertRaises(spillway.CertificateError):
                await self.through(proxy, url, **options).get_topic(self.topic)

    async def test_failed_tunnel_names_the_cause_and_counts_as_unsent(self) -> None:
        async def silent(reader: StreamReader, _: StreamWriter) -> None:
            await reader.read()

        async def web_page(reader: StreamReader, writer: StreamWriter) -> None:
            await reader.read(100)
            writer.write(b"<html>")

        for prefix, handshake, timeout, cause in [
            ("http://user:secret@", connect_handshake, 60, ".*407"),
            ("socks5://user:secret@", socks_handshake, 60, "(?i:.*authentication fail)"),
            ("socks5://", socks_handshake, 60, "(?i:.*connection refused)"),
            ("socks5://", web_page, 60, "(?i:.*(invalid data|unexpected))"),
            ("http://", web_page, 60, "."),
            ("socks5://", silent, 0.05, ".*timed out"),
        ]:
            admin = self.through(prefix + await self.tunnel(handshake), "https://127.0.0.1:1")
            with (
                self.subTest(cause),
                patch("spillway._http.exchanges.MAX_CONNECT_TIMEOUT", timeout),
                self.assertRaisesRegex(spillway.UnavailableError, f"^(?!.*secret).*the proxy .*: {cause}") as caught,
            ):
                await admin.get_topic(self.topic)
            self.assertTrue(was_not_sent(caught.exception))

    async def test_error_names_a_proxy_that_is_down_or_wants_a_password(self) -> None:
        with self.assertRaisesRegex(spillway.UnavailableError, "the proxy http://127.0.0.1:1: "):
            await self.through("http://127.0.0.1:1", ENDPOINT).get_topic(self.topic)
        self.proxy.intercept = lambda *_: (407, {}, b"")
        with self.assertRaisesRegex(spillway.SpillwayError, "status 407: the proxy needs a valid user"):
            await self.through(self.proxy.url, ENDPOINT).get_topic(self.topic)

    async def test_socks_without_its_package_says_what_to_install(self) -> None:
        self.enterContext(patch.dict("sys.modules", {"socks": None}))
        with self.assertRaisesRegex(spillway.InvalidArgumentError, r"spillway-mq\[socks]"):
            await self.through("socks5://127.0.0.1:1", ENDPOINT).get_topic(self.topic)


class Exemptions(unittest.TestCase):
    def test_no_proxy_takes_names_addresses_and_networks(self) -> None:
        for no_proxy, exempt, proxied in [
            ("", ["localhost:8080", "127.0.0.2", "[::1]:8080"], ["localhost.example", "10.0.0.1"]),
            ("*", ["a.example", "10.0.0.1"], []),
            ("a.example, .b.example", ["a.example", "x.a.example:1", "x.b.example"], ["xa.example"]),
            ("a.example:81", ["a.example:81"], ["a.example:82"]),
            ("*.SVC,*.local:81", ["queue.default.svc:8080", "a.local:81"], ["svc.example", "xsvc", "a.local"]),
            ("10.0.0.0/8, 192.0.2.1", ["10.1.2.3:8080", "192.0.2.1"], ["11.0.0.1", "192.0.2.2", "[fd00::1]"]),
            ("fd00::/8,2001:db8::1", ["[fd00::1]:8080", "[2001:db8::1]"], ["[2001:db8::2]", "10.0.0.1"]),
        ]:
            with patch.dict(os.environ, {"HTTP_PROXY": "proxy.example:1", "NO_PROXY": no_proxy}, clear=True):
                found = [host for host in exempt + proxied if proxy_for(split_url(f"http://{host}")[0])]
            self.assertEqual(found, proxied, no_proxy)


ThreadedProxies, AsyncProxies = both_flavors(Proxies)
