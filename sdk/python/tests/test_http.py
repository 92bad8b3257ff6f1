"""What reaches the wire, and how responses and their failures are read, against a server that sends scripted bytes."""

import asyncio
import gzip
import logging
import ssl
import tempfile
import traceback
import unittest
import warnings
import zlib
from asyncio import StreamReader, StreamWriter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Any

from programs import ProgramTest
from spillway import InvalidArgumentError
from spillway._http.aborts import AbortedError
from spillway._http.exchanges import Request, Response, StalledError, TransportError, UnsentError
from spillway._runtime import Asyncio, Threads, in_thread, run_blocking
from support import self_signed
from timing import be_patient, give_faults_time, keep_request_timeouts, unless_hung

OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"Content-Length: 4\r\n\r\nbody"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nbo\r\n2\r\ndy\r\n0\r\nTrailer: a\r\n\r\n"
DISCONNECT = b"<disconnect>"  # at the end of a reply
Reply = bytes | Callable[[StreamReader, StreamWriter], Awaitable[object]]


def encoded(coding: bytes, body: bytes) -> bytes:
    return OK + b"Content-Encoding: %b\r\nContent-Length: %d\r\n\r\n%b" % (coding, len(body), body)


class Scripted(unittest.IsolatedAsyncioTestCase):
    threaded: bool

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        be_patient(self)
        await self.start()

    async def start(self, server_tls: ssl.SSLContext | None = None, tls: ssl.SSLContext | None = None) -> None:
        self.replies: list[Reply] = []
        self.heads: list[bytes] = []
        self.connections = 0
        server = await asyncio.start_server(self.serve, "127.0.0.1", 0, ssl=server_tls)
        self.addCleanup(server.abort_clients)
        self.addCleanup(server.close)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        self.runtime = (Threads if self.threaded else Asyncio)(tls)
        self.addAsyncCleanup(self.runtime.close)

    async def start_with_tls(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory())
        await self.start(self_signed(folder), ssl.create_default_context(cafile=f"{folder}/cert"))

    async def serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        """Responds after the head of a request, without reading its body."""
        self.connections += 1
        with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
            while not writer.is_closing():
                self.heads.append(await reader.readuntil(b"\r\n\r\n"))
                if callable(reply := self.replies.pop(0)):
                    await reply(reader, writer)
                    continue
                writer.write(reply.removesuffix(DISCONNECT))
                if reply.endswith(DISCONNECT):
                    return

    async def send(self, request: Request, reply: Reply) -> Response:
        self.replies = [reply, SIZED]  # the second would make a retry succeed
        exchange = self.runtime.exchange(request)
        return await unless_hung(in_thread(partial(run_blocking, exchange)) if self.threaded else exchange)

    async def ask(self, reply: Reply, method: str = "GET", target: str = "/", **options: Any) -> Response:  # noqa: ANN401
        return await self.send(Request(method, self.url + target, options.pop("headers", {}), **options), reply)


class Exchanges:
    async def test_each_kind_of_response_is_read(self) -> None:
        for reply in [
            SIZED,
            CHUNKED,
            OK + b"\r\nbody" + DISCONNECT,
            b"HTTP/1.1 100 Continue\r\n\r\n" + SIZED,
            OK + b"Folded: a\r\n b\r\nContent-Length: 4\r\n\r\nbody",
            encoded(b"gzip", gzip.compress(b"body")),
            encoded(b"deflate", zlib.compress(b"body")),
        ]:
            with self.subTest(reply):
                response = await self.ask(reply)
                self.assertEqual((response.status, response.body), (200, b"body"))
        response = await self.ask(b"HTTP/1.1 204 \r\na-b: 1\r\nA-B: 2\r\n\r\n")
        self.assertEqual(response, (204, {"A-B": "1, 2"}, b""))

    async def test_truncated_or_invalid_response_is_an_error_that_quotes_nothing(self) -> None:
        token, target = "Bearer " + "SECRET".lower(), "/?" + "SECRET".lower()
        for reply in [
            b"",
            SIZED[:-1],
            CHUNKED[:55],
            b"secret\r\n\r\n",
            OK + b"Transfer-Encoding: chunked\r\n\r\nsecret\r\n",
            encoded(b"gzip", b"secret"),
        ]:
            with self.subTest(reply):
                with self.assertRaises(TransportError) as caught:
                    await self.ask(reply + DISCONNECT, target=target, headers={"Authorization": token})
                self.assertNotIsInstance(caught.exception, UnsentError)
                self.assertNotIn("secret", "".join(traceback.format_exception(caught.exception)))

    async def test_interim_response_never_passes_for_a_final_one(self) -> None:
        async def late(_: StreamReader, writer: StreamWriter) -> None:
            writer.write(b"HTTP/1.1 103 Early Hints\r\n\r\n" + SIZED)

        if self.threaded:
            with self.assertRaisesRegex(TransportError, "status 103"):
                await self.ask(late)
        else:
            self.assertEqual((await self.ask(late)).status, 200)
        self.assertEqual(((await self.ask(SIZED)).status, self.connections), (200, 2 if self.threaded else 1))

    async def test_request_is_not_repeated_after_a_disconnect(self) -> None:
        for method in "GET", "PUT", "DELETE":
            await self.ask(SIZED)
            with self.subTest(method), self.assertRaises(TransportError):
                await self.ask(DISCONNECT, method)
        self.assertEqual(len(self.heads), 6)

    async def test_redirects_and_cookies_are_ignored(self) -> None:
        self.url = self.url.replace("127.0.0.1", "localhost")  # cookies of an IP address are never kept
        reply = b"HTTP/1.1 307 \r\nLocation: /other\r\nSet-Cookie: a=b\r\nContent-Length: 0\r\n\r\n"
        self.assertEqual([(await self.ask(reply)).status for _ in range(2)], [307, 307])
        self.assertNotIn(b"Cookie", self.heads[1])

    async def test_target_is_sent_as_it_is_and_not_logged(self) -> None:
        target = "/a/../b%2fc%7E//d?signature=secret%2f+[|]%zz"
        with self.assertLogs(level=logging.DEBUG) as logs:
            logging.debug("the libraries may log nothing")
            await self.ask(SIZED, target=target)
            with suppress(TransportError):
                await self.ask(OK + b"Content-Length: 0\r\nnot a header\r\n\r\n", target=target)
        self.assertEqual(self.heads[0].split()[1].decode(), target)
        self.assertNotIn("secret", "".join(logs.output))

    async def test_headers_replace_the_defaults_but_not_the_length(self) -> None:
        await self.ask(SIZED, "post", headers={"host": "ä", "content-length": "9"})
        lines = self.heads[0].decode().split("\r\n")
        self.assertLessEqual({"POST / HTTP/1.1", "Host: ä", "Content-Length: 0", "Accept-Encoding: identity"}, {*lines})

    async def test_text_cannot_pass_for_another_line_or_request(self) -> None:
        for method, headers in [
            ("GET /other", {}),
            ("", {}),
            ("GET", {"A: b\r\nC": "d"}),
            ("GET", {"A\n": "b"}),
            ("GET", {"ä": "b"}),
            ("GET", {"A": "b\nC: d"}),
            ("GET", {"A": "b\r\n c"}),
            ("GET", {"A": "\0"}),
            ("POST", {"transfer-encoding": "chunked"}),
        ]:
            with self.subTest((method, headers)), self.assertRaises(InvalidArgumentError):
                await self.ask(SIZED, method, headers=headers)
        self.assertEqual(self.heads, [])

    async def test_request_that_times_out_leaves_no_connection_to_reuse(self) -> None:
        async def never_reads(*_: object) -> None:
            await asyncio.Event().wait()

        keep_request_timeouts(self)
        for reply, body in [(b"", None), (SIZED[:-1], None), (never_reads, bytes(32 << 20))]:
            await self.ask(SIZED)
            before = self.connections
            with self.subTest(reply), self.assertRaises(StalledError):
                await self.ask(reply, "PUT", body=body, timeout=0.05)
            await self.ask(SIZED)
            self.assertEqual(self.connections, before + 1)

    async def test_aborted_request_ends_at_once_and_leaves_no_connection_to_reuse(self) -> None:
        async def abort(request: Request, sent: bytes, _: StreamReader, writer: StreamWriter) -> None:
            writer.write(sent)
            await give_faults_time()  # makes it likely that the client has read it
            request.abort.set()

        for start in self.start, self.start_with_tls:
            for sent in b"", SIZED[:-1]:
                await start()
                request = Request("GET", self.url, {}, timeout=600)
                with self.subTest((self.url, sent)), self.assertRaises(AbortedError):
                    await self.send(request, partial(abort, request, sent))
                self.assertEqual(((await self.ask(SIZED)).body, self.connections), (b"body", 2))

    async def test_late_abort_does_not_hit_the_next_request(self) -> None:
        await self.send(request := Request("GET", self.url, {}), SIZED)
        request.abort.set()
        self.assertEqual(((await self.ask(SIZED)).body, self.connections), (b"body", 1))

    async def test_refused_connection_counts_as_unsent(self) -> None:
        server = await asyncio.start_server(self.serve, "127.0.0.1", 0, start_serving=False)  # bound, not listening
        self.addCleanup(server.close)
        self.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with self.assertRaises(UnsentError):
            await self.ask(SIZED)

    async def test_context_that_verifies_less_is_obeyed_without_a_warning(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory())
        server_tls = self_signed(folder)
        for mode in ssl.CERT_REQUIRED, ssl.CERT_NONE:
            tls = ssl.create_default_context(cafile=f"{folder}/cert")
            tls.check_hostname, tls.verify_mode = False, mode
            await self.start(server_tls, tls)
            self.url = self.url.replace("127.0.0.1", "localhost")  # which the certificate does not name
            with warnings.catch_warnings(record=True, action="always") as caught:
                self.assertEqual((await self.ask(SIZED)).body, b"body")
            self.assertEqual([w for w in caught if w.category is not ResourceWarning], [])


class AsyncExchanges(Exchanges, Scripted):
    threaded = False


class ThreadedExchanges(Exchanges, Scripted):
    threaded = True

    async def test_sink_gets_the_raw_bytes_of_a_success_until_it_wants_no_more(self) -> None:
        async def received(reply: bytes, wants_more: bool = True) -> tuple[bytes, bytes, int]:
            got = bytearray()
            response = await self.ask(reply, receive=lambda *_: lambda chunk: got.extend(chunk) or wants_more)
            return got, response.body, self.connections

        stored = gzip.compress(b"body")
        self.assertEqual(await received(encoded(b"gzip", stored)), (stored, b"", 1))
        self.assertEqual(await received(CHUNKED), (b"body", b"", 1))
        self.assertEqual(await received(SIZED.replace(b"200", b"307")), (b"", b"body", 1))
        self.assertEqual(await received(SIZED[:-2], wants_more=False), (b"bo", b"", 1))
        self.assertEqual(await received(SIZED), (b"body", b"", 2))

    async def test_error_of_a_file_is_not_taken_for_one_of_the_network(self) -> None:
        def chunks() -> Iterator[bytes]:
            yield b"a"
            raise error

        def sink(_: bytes) -> bool:
            raise error

        for error in OSError("the disk has failed"), BrokenPipeError("the file is a pipe"):
            for reply, options in [(b"", {"body": chunks()}), (SIZED, {"receive": lambda *_: sink})]:
                with self.subTest((error, options)), self.assertRaises(OSError) as caught:
                    await self.ask(reply, "PUT", headers={"Content-Length": "2"}, **options)
                self.assertIs(caught.exception, error)


class Programs(ProgramTest):
    def test_only_an_async_client_imports_aiohttp(self) -> None:
        result = self.run_program("""
            connect(Client).get_topic(topic)
            print("aiohttp" in sys.modules)
            asyncio.run(connect(AsyncClient).get_topic(topic))
            print("aiohttp" in sys.modules)
        """)
        self.assertEqual((result.stdout.split(), result.stderr), (["False", "True"], ""))

    def test_clients_that_are_never_closed_log_nothing(self) -> None:
        result = self.run_program("""
            import gc
            kept = connect(AsyncClient)
            for _ in range(2):
                asyncio.run(kept.get_topic(topic))
                asyncio.run(connect(AsyncClient).get_topic(topic))
                gc.collect()
            loop = asyncio.new_event_loop()
            loop.run_until_complete(kept.get_topic(topic))
            loop.run_until_complete(connect(AsyncClient).get_topic(topic))
        """)
        self.assertEqual((result.returncode, result.stderr), (0, ""))

    def test_process_ends_only_after_a_later_thread_has_sent_its_message(self) -> None:
        result = self.run_program("""
            producer = Producer(connect(Client), topic, linger=0.2)
            producer.send("first").result()
            producer.send("second").add_done_callback(lambda sent: print("id" in sent.result()))
        """)
        self.assertEqual((result.stdout, result.stderr), ("True\n", ""))
