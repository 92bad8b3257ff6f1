"""Splitting URLs into what a connection and a request need."""

import re
import string
from functools import lru_cache
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

DEFAULT_PORTS = {"http": 80, "https": 443}
URL_PARTS = re.compile(r"([^/?#]*//[^/?#]*)([^#]*)")
UNESCAPED = re.compile(r"[^!-~]")


class Site(NamedTuple):
    """The part of a URL before its path, in the form in which it is sent and signed."""

    scheme: str
    host: str
    port: int | None  # None is the scheme's default
    credentials: tuple[str, str] | None

    @property
    def authority(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return host if self.port is None else f"{host}:{self.port}"

    @property
    def address(self) -> tuple[str, int]:
        return self.host, self.port or DEFAULT_PORTS[self.scheme]

    def __repr__(self) -> str:
        """Leaves out the credentials."""
        return f"{self.scheme}://{self.authority}"


def split_url(url: str) -> tuple[Site, str]:
    """Returns the site, and the escaped path and query. The text of its ValueError may quote a password."""
    if not (parts := URL_PARTS.match(url)):
        raise ValueError("it has no host")
    return parse_site(parts[1]), quote(parts[2], safe=string.punctuation) if UNESCAPED.search(parts[2]) else parts[2]


@lru_cache(maxsize=128)
def parse_site(text: str) -> Site:
    parts = urlsplit(text)
    if not parts.hostname:
        raise ValueError("it has no host")
    host = parts.hostname if parts.hostname.isascii() else parts.hostname.encode("idna").decode()
    port = None if parts.port == DEFAULT_PORTS.get(parts.scheme) else parts.port
    user, password = unquote(parts.username or ""), unquote(parts.password or "")
    return Site(parts.scheme, host, port, (user, password) if user or password else None)
