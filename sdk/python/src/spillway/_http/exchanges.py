"""A request, its response and its failures, in the same form for both HTTP libraries."""

import re
import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

from ..errors import SpillwayError, new_error
from .aborts import Abort
from .urls import DEFAULT_PORTS, Site, split_url

REQUEST_TIMEOUT = 40
MAX_CONNECT_TIMEOUT = 10
KEEP_ALIVE = 20  # a load balancer or NAT may silently drop a connection that is idle for longer
SMALL_BODY_BYTES = 32 << 10  # such a body fits into a socket's buffer
TOKEN = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
CONTROL_CHARACTER = re.compile(r"[\0-\x08\n-\x1f\x7f]")
Headers = dict[str, str]  # the names in a response are in title case, such as Retry-After
Sink = Callable[[bytes], bool]  # takes a chunk of a body, and returns whether it wants more


class TransportError(Exception):
    """No complete response has arrived. Unlike the libraries' errors, it quotes no URL, header or response."""


class UnsentError(TransportError):
    """No connection was made, so the request cannot have taken effect."""


class UntrustedError(UnsentError):
    """The certificate of the server or of the proxy was rejected."""


class StalledError(TransportError):
    """No byte has moved for the timeout of the request."""


@dataclass
class Request:
    method: str
    url: str
    headers: Headers
    body: bytes | Iterator[bytes] | None = None
    """Only for threads, an iterator. It needs a Content-Length among the headers, and may change `timeout`."""
    timeout: float = REQUEST_TIMEOUT  # for each read and write
    receive: Callable[[int, Headers], Sink] | None = None
    """Only for threads. Returns where the body of a successful response goes, which is then not decompressed."""
    is_long_poll: bool = False
    abort: Abort = field(default_factory=Abort)

    def size(self) -> int:
        return len(self.body) if isinstance(self.body, bytes) else 0

    def connect_timeout(self) -> float:
        return min(self.timeout, MAX_CONNECT_TIMEOUT)

    def split_url(self) -> tuple[Site, str]:
        try:
            site, target = split_url(self.url)
        except ValueError:  # its text may quote a secret
            raise TransportError("the URL is invalid") from None
        if site.scheme not in DEFAULT_PORTS:
            raise TransportError("the URL must begin with http:// or https://")
        return site, target if target.startswith("/") else f"/{target}"

    def head(self, defaults: Headers) -> tuple[str, Headers]:
        """Returns the method and all headers. The libraries reject less than this, and quote what they reject."""
        method = check_token(self.method).upper()
        headers = defaults | {check_token(name): value for name, value in self.headers.items()}
        if not isinstance(self.body, Iterator):
            headers.pop("Content-Length", None)
            if self.body or method in ("POST", "PUT", "PATCH"):
                headers["Content-Length"] = str(self.size())
        if CONTROL_CHARACTER.search("".join(headers.values())) or "Transfer-Encoding" in headers:
            raise invalid_header_error()
        return method, headers


class Response(NamedTuple):
    status: int
    headers: Headers
    body: bytes


@lru_cache(maxsize=256)
def check_token(name: str) -> str:
    """Returns a method or the name of a header in title case."""
    if not TOKEN.fullmatch(name):
        raise invalid_header_error()
    return name.title()


def invalid_header_error() -> SpillwayError:
    return new_error("invalid_argument", "a header of the request is not valid in HTTP")


def causes(error: BaseException) -> list[BaseException]:
    """Returns an error and those that it wraps, the innermost first.

    It leaves out `__context__`, which may be whatever the application was handling when it made the request.
    """
    chain = [error]
    while True:
        wrapped = [chain[0].__cause__, *chain[0].args]
        if not (cause := next((e for e in wrapped if isinstance(e, Exception) and e not in chain), None)):
            return chain
        chain.insert(0, cause)


def connect_error(error: Exception, proxy: Site | None, reason: str = "") -> UnsentError:
    """Converts a library's failure to connect. No request exists at that point which its text could quote."""
    chain = causes(error)
    if rejection := next((cause for cause in chain if isinstance(cause, ssl.SSLCertVerificationError)), None):
        return UntrustedError(str(rejection))
    is_timeout = any(isinstance(cause, TimeoutError) for cause in chain)
    reason = reason or ("connecting timed out" if is_timeout else str(chain[0]) or type(chain[0]).__name__)
    return UnsentError(f"cannot connect through the proxy {proxy}: {reason}" if proxy else reason)


def exchange_error(error: Exception) -> TransportError:
    """Converts a library's failure on an open connection. Only the operating system's texts are safe to show."""
    chain = causes(error)
    if any(isinstance(cause, TimeoutError) for cause in chain):
        return StalledError("the request timed out")
    if isinstance(chain[0], OSError) and chain[0].errno:
        return TransportError(str(chain[0]))
    return TransportError(f"the response is missing, incomplete or invalid ({type(chain[0]).__name__})")
