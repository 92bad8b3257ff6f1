"""One HTTP/1.1 request and its response on an open stream.

httptools parses the response, because httpcore's parser takes more CPU time than the rest of the SDK. Nothing here
logs a URL or follows a redirect, so no secret reaches a log or another host.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

import httpcore
from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from .aborts import Abort
from .network import Stream
from .urls import DEFAULT_PORTS, Site, split_url

REQUEST_TIMEOUT = 40
READ_BYTES = 64 << 10
DOWNLOAD_READ_BYTES = 256 << 10  # saves a sixth of a fast download's time, but slows a small response
MAX_HEAD_BYTES = 100 << 10
TOKEN = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
LINE_BREAK = re.compile(r"[\0\n\v\f\r]")
Headers = dict[str, str]  # the names in a response are in title case, such as Retry-After
Sink = Callable[[bytes], bool]  # takes a chunk of a body, and returns whether it wants more


@dataclass
class Request:
    method: str
    url: str
    headers: Headers
    body: bytes | Iterator[bytes] | None = None
    """An iterator needs a Content-Length among the headers. It may change `timeout`."""
    timeout: float = REQUEST_TIMEOUT  # for each read and write
    receive: Callable[[int, Headers], Sink] | None = None
    """Returns where the body of a successful response goes, from its status and headers."""
    is_long_poll: bool = False
    abort: Abort = field(default_factory=Abort)

    def size(self) -> int:
        return len(self.body) if isinstance(self.body, bytes) else 0

    def split_url(self) -> tuple[Site, str]:
        try:
            site, target = split_url(self.url)
        except ValueError:  # its text may quote a secret
            raise httpcore.UnsupportedProtocol("the URL is invalid") from None
        if site.scheme not in DEFAULT_PORTS:
            raise httpcore.UnsupportedProtocol("the URL must begin with http:// or https://")
        return site, target if target.startswith("/") else f"/{target}"

    def encode_head(self, target: str, defaults: Headers) -> bytes:
        """Returns the request line and the headers. It refuses what would let text pass for another line or request."""
        method = check_token(self.method).upper()
        headers = defaults | {check_token(name): value for name, value in self.headers.items()}
        if not isinstance(self.body, Iterator):
            headers.pop("Content-Length", None)
            if self.body or method in ("POST", "PUT", "PATCH"):
                headers["Content-Length"] = str(self.size())
        if LINE_BREAK.search("".join(headers.values())) or "Transfer-Encoding" in headers:
            raise httpcore.LocalProtocolError
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
        return f"{method} {target} HTTP/1.1\r\n{lines}\r\n".encode()


class Response(NamedTuple):
    status: int
    headers: Headers
    body: bytes


@lru_cache(maxsize=256)
def check_token(name: str) -> str:
    """Returns a method or the name of a header in title case."""
    if not TOKEN.fullmatch(name):
        raise httpcore.LocalProtocolError
    return name.title()


async def exchange(stream: Stream, request: Request, head: bytes) -> tuple[Response, bool]:
    """Also returns whether the stream can carry another request."""
    is_sent = False
    with suppress(httpcore.WriteError):  # a server may respond and close before it has read the whole body
        if isinstance(request.body, Iterator):
            await stream.write(head, request.timeout)
            for chunk in request.body:
                await stream.write(chunk, request.timeout)
        else:  # one write wakes the server once
            await stream.write(head + (request.body or b""), request.timeout)
        is_sent = True
    reader = ResponseReader(stream, request)
    try:
        return await reader.read(), is_sent and reader.is_reusable
    finally:
        del reader.parser  # the two refer to each other, which would keep the bodies until a garbage collection


class ResponseReader:
    """The parser calls the methods whose names begin with `on_`."""

    def __init__(self, stream: Stream, request: Request) -> None:
        self._stream, self._request = stream, request
        self.parser = HttpResponseParser(self)
        self.parser.set_dangerous_leniencies(lenient_optional_cr_before_lf=True)  # as RFC 9112 allows a recipient
        self._status = 0  # of the final response, once all its headers have arrived
        self._headers: Headers = {}
        self._chunks: list[bytes] = []
        self._is_complete = self._keeps_alive = False

    @property
    def is_reusable(self) -> bool:
        return self._is_complete and self._keeps_alive

    async def read(self) -> Response:
        received = 0
        while not self._status:
            if received > MAX_HEAD_BYTES:
                raise httpcore.RemoteProtocolError("the headers of the response are too large")
            received += await self._feed(READ_BYTES)
        if not (self._request.receive and self._status < 300):
            while not self._is_complete:
                await self._feed(READ_BYTES)
            return Response(self._status, self._headers, b"".join(self._chunks))
        sink = self._request.receive(self._status, self._headers)
        while all(map(sink, self._chunks)) and not self._is_complete:
            self._chunks.clear()
            await self._feed(DOWNLOAD_READ_BYTES)
        return Response(self._status, self._headers, b"")

    async def _feed(self, size: int) -> int:
        """Reads once, and returns the number of bytes."""
        if not (data := await self._stream.read(size, self._request.timeout)):
            self._end_of_stream()
            return 0
        try:
            self.parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            self._keeps_alive = False
            if not self._is_complete:
                raise httpcore.RemoteProtocolError(f"the response is not valid in HTTP: {error}") from None
        return len(data)

    def _end_of_stream(self) -> None:
        if not self._status:
            raise httpcore.RemoteProtocolError("the server disconnected without a response")
        if self._headers.keys() & {"Content-Length", "Transfer-Encoding"}:
            raise httpcore.RemoteProtocolError("the server disconnected before the end of its response")
        self._is_complete = True

    def on_message_begin(self) -> None:
        self._keeps_alive = False  # after the response, this is one that no request has asked for

    def on_header(self, raw_name: bytes, raw_value: bytes) -> None:
        if not self._status:  # otherwise it is a trailer
            name, value = raw_name.decode().title(), raw_value.decode(errors="replace").rstrip(" \t")
            self._headers[name] = f"{self._headers[name]}, {value}" if name in self._headers else value

    def on_headers_complete(self) -> None:
        if self._status:
            return
        if (status := self.parser.get_status_code()) < 200:  # such as 100 Continue
            self._headers.clear()
            return
        self._status, self._keeps_alive = status, self.parser.should_keep_alive()
        self._is_complete = self._request.method.upper() in ("HEAD", "CONNECT")

    def on_body(self, chunk: bytes) -> None:
        if self._is_complete:
            self._keeps_alive = False
        else:
            self._chunks.append(chunk)

    def on_message_complete(self) -> None:
        self._is_complete = self._status != 0
