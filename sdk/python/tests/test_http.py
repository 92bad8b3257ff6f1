"""How requests are written, and where responses end."""

import gc
import unittest
import weakref

import httpcore

from spillway._http.http1 import MAX_HEAD_BYTES, Request, Response, exchange
from spillway._http.network import Stream
from spillway._runtime import run_blocking

OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"Content-Length: 4\r\n\r\nbody"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nbo\r\n2\r\ndy\r\n0\r\nTrailer: a\r\n\r\n"


class Scripted(Stream):
    """Returns its pieces, one for each read. An empty one is a disconnect."""

    def __init__(self, *pieces: bytes, can_write: bool = True) -> None:
        self.pieces, self.can_write = list(pieces), can_write

    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        return self.pieces.pop(0)

    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        if not self.can_write:
            raise httpcore.WriteError


def ask(stream: Stream, method: str = "GET", **options: object) -> tuple[Response, bool]:
    return run_blocking(exchange(stream, Request(method, "", {}, **options), b""))


def bytewise(data: bytes) -> list[bytes]:
    return [bytes([byte]) for byte in data]


class Responses(unittest.TestCase):
    def test_response_is_the_same_however_it_is_split(self) -> None:
        sized = Response(200, {"Content-Length": "4"}, b"body")
        for data, expected, is_reusable in [
            (SIZED, sized, True),
            (SIZED.replace(b"\r", b""), sized, True),
            (SIZED.replace(b"1.1", b"1.0"), sized, False),
            (b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\n" + SIZED, sized, True),
            (CHUNKED, Response(200, {"Transfer-Encoding": "chunked"}, b"body"), True),
            (OK + b"\r\nbody", Response(200, {}, b"body"), False),
            (b"HTTP/1.1 204 \r\nconnection: close\r\n\r\n", Response(204, {"Connection": "close"}, b""), False),
            (b"HTTP/1.1 204 \r\na-b:  1 \r\nA-B: \xff\r\n\r\n", Response(204, {"A-B": "1, \ufffd"}, b""), True),
        ]:
            for pieces in [data], bytewise(data):
                with self.subTest(pieces):
                    self.assertEqual(ask(Scripted(*pieces, b"")), (expected, is_reusable))

    def test_truncated_response_is_an_error(self) -> None:
        for data in SIZED, CHUNKED:
            for end in range(len(data)):
                with self.subTest(data[:end]), self.assertRaisesRegex(httpcore.RemoteProtocolError, "disconnected"):
                    ask(Scripted(data[:end], b""))

    def test_invalid_response_is_an_error_that_does_not_quote_it(self) -> None:
        for pieces in [
            [b"secret"],
            [OK + b"Content-Length: secret\r\n\r\n"],
            [OK + b"Transfer-Encoding: chunked\r\n\r\nsecret"],
            [b"HTTP/1.1 101 \r\nConnection: upgrade\r\nUpgrade: secret\r\n\r\n"],
            [OK + b"A: secret", b"a" * MAX_HEAD_BYTES],
        ]:
            with self.subTest(pieces[0]), self.assertRaisesRegex(httpcore.RemoteProtocolError, "^(?!.*secret)"):
                ask(Scripted(*pieces))

    def test_bytes_after_a_response_are_ignored_and_end_the_connection(self) -> None:
        for surplus in b"more", OK, SIZED.replace(b"200", b"500"):
            with self.subTest(surplus):
                self.assertEqual(ask(Scripted(SIZED + surplus)), ((200, {"Content-Length": "4"}, b"body"), False))

    def test_response_to_head_has_no_body(self) -> None:
        expected = Response(200, {"Content-Length": "4"}, b"")
        self.assertEqual(ask(Scripted(SIZED.removesuffix(b"body")), "head"), (expected, True))
        self.assertEqual(ask(Scripted(SIZED), "HEAD"), (expected, False))

    def test_early_response_ends_the_connection(self) -> None:
        response, is_reusable = ask(Scripted(SIZED, can_write=False), "PUT", body=iter([b"a"]))
        self.assertEqual((response.body, is_reusable), (b"body", False))

    def test_sink_gets_a_successful_body_until_it_wants_no_more(self) -> None:
        def received(data: bytes, limit: int) -> tuple[bytes, bytes, bool]:
            got = bytearray()
            response, is_reusable = ask(
                Scripted(*bytewise(data)), receive=lambda *_: lambda chunk: got.extend(chunk) or len(got) < limit
            )
            return got, response.body, is_reusable

        self.assertEqual(received(CHUNKED, 5), (b"body", b"", True))
        self.assertEqual(received(SIZED, 2), (b"bo", b"", False))
        self.assertEqual(received(SIZED.replace(b"200", b"307"), 5), (b"", b"body", True))

    def test_request_is_freed_without_a_garbage_collection(self) -> None:
        gc.disable()
        self.addCleanup(gc.enable)
        request = Request("GET", "", {})
        reference = weakref.ref(request)
        run_blocking(exchange(Scripted(SIZED), request, b""))
        del request
        self.assertIsNone(reference())


class Requests(unittest.TestCase):
    def test_headers_replace_the_defaults_but_not_the_length(self) -> None:
        for method, body, length in [
            ("get", None, ""),
            ("POST", None, "0"),
            ("DELETE", b"ab", "2"),
            ("PUT", iter([]), "9"),
        ]:
            head = Request(method, "", {"host": "ä", "content-length": "9"}, body).encode_head("/a", {"Host": "b"})
            line = length and f"Content-Length: {length}\r\n"
            self.assertEqual(head.decode(), f"{method.upper()} /a HTTP/1.1\r\nHost: ä\r\n{line}\r\n")

    def test_text_cannot_pass_for_another_line_or_request(self) -> None:
        for method, headers in [
            ("GET /other", {}),
            ("", {}),
            ("GET", {"A: b\r\nC": "d"}),
            ("GET", {"A\n": "b"}),
            ("GET", {"ä": "b"}),
            ("GET", {"A": "b\nC: d"}),
            ("GET", {"A": "b\r"}),
            ("GET", {"A": "\0"}),
            ("POST", {"transfer-encoding": "chunked"}),
        ]:
            with self.subTest((method, headers)), self.assertRaises(httpcore.LocalProtocolError):
                Request(method, "", headers).encode_head("/", {})
