"""How a site is reached: with which TLS settings, and through which proxy of the environment."""

import ssl
from base64 import b64encode
from contextlib import suppress
from importlib.util import find_spec
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import NamedTuple
from urllib.request import getproxies, proxy_bypass

import certifi

from ..errors import new_error
from .exchanges import Headers
from .urls import DEFAULT_PORTS, Site, split_url

SOCKS_PORT = 1080
SOCKS_SCHEMES = ("socks5", "socks5h")
SOCKS_MODULES = ("socks", "aiohttp_socks")
INVALID_PROXY = (
    "HTTP_PROXY, HTTPS_PROXY or ALL_PROXY must be an http, https or socks5 URL; socks5 needs spillway-mq[socks]"
)


class Route(NamedTuple):
    site: Site
    proxy: Site | None
    tls: ssl.SSLContext | None  # for the site and for the proxy

    @property
    def is_socks(self) -> bool:
        return self.proxy is not None and self.proxy.scheme in SOCKS_SCHEMES

    @property
    def is_forwarded(self) -> bool:
        """Whether the proxy reads the requests, instead of opening a tunnel."""
        return self.proxy is not None and not self.is_socks and self.site.scheme == "http"

    def proxy_headers(self) -> Headers:
        if not (self.proxy and self.proxy.credentials):
            return {}
        return {"Proxy-Authorization": f"Basic {b64encode(':'.join(self.proxy.credentials).encode()).decode()}"}

    def default_headers(self) -> Headers:
        # Compression would cost both sides more time than it saves on the usual link to a server.
        headers = {"Host": self.site.authority, "User-Agent": "spillway-python", "Accept-Encoding": "identity"}
        return headers | self.proxy_headers() if self.is_forwarded else headers


class Router:
    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls

    def route(self, site: Site) -> Route:
        """Blocks while it loads the system's certificates."""
        proxy = proxy_for(site)
        if site.scheme != "https" and not (proxy and proxy.scheme == "https"):
            return Route(site, proxy, None)
        tls = self._tls = self._tls or default_tls()
        tls.set_alpn_protocols(["http/1.1"])  # the application's context may offer HTTP/2
        return Route(site, proxy, tls)


def default_tls() -> ssl.SSLContext:
    """Trusts the system's authorities, or those of certifi if Python finds none, as on macOS and in small images."""
    context = ssl.create_default_context()
    folder = ssl.get_default_verify_paths().capath  # OpenSSL loads these certificates only when it needs them
    if not context.cert_store_stats()["x509"] and not (folder and any(Path(folder).glob("*.0"))):
        context.load_verify_locations(certifi.where())
    return context


def proxy_for(site: Site) -> Site | None:
    proxies = getproxies()
    address = proxies.get(site.scheme) or proxies.get("all")
    if not address or is_exempt(site, proxies.get("no", "")):
        return None
    with suppress(ValueError):  # the error's text may quote the proxy's password
        proxy, _ = split_url(address if "://" in address else f"http://{address}")
        if proxy.scheme in DEFAULT_PORTS:
            return proxy
        if proxy.scheme in SOCKS_SCHEMES and all(map(find_spec, SOCKS_MODULES)):
            return proxy._replace(port=proxy.port or SOCKS_PORT)
    raise new_error("invalid_argument", INVALID_PROXY)


def is_exempt(site: Site, no_proxy: str) -> bool:
    """Adds to Python's rules what Go's also exempt: this machine, addresses and networks, and `*.domain`."""
    entries = [entry.strip().lower() for entry in no_proxy.split(",")]
    try:
        address = ip_address(site.host)
    except ValueError:
        suffixes = tuple(entry[1:] for entry in entries if entry.startswith("*."))
        if site.host == "localhost" or site.host.endswith(suffixes) or site.authority.endswith(suffixes):
            return True
    else:
        if address.is_loopback:
            return True
        for entry in entries:
            with suppress(ValueError):  # the entry is a name
                if address in ip_network(entry, strict=False):
                    return True
    return bool(proxy_bypass(site.authority))
