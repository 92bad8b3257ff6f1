"""The proxies that the environment names, and tunnels through them."""

from base64 import b64encode
from contextlib import suppress
from importlib.util import find_spec
from urllib.request import getproxies, proxy_bypass

import httpcore

from ..errors import new_error
from .http1 import READ_BYTES, Headers, Request, exchange
from .network import Stream
from .urls import DEFAULT_PORTS, Site, split_url

SOCKS_PORT = 1080
SOCKS_SCHEMES = ("socks5", "socks5h")
INVALID_PROXY = (
    "HTTP_PROXY, HTTPS_PROXY or ALL_PROXY must be an http, https or socks5 URL; socks5 needs httpcore[socks]"
)


def proxy_for(site: Site) -> Site | None:
    proxies = {} if proxy_bypass(site.authority) else getproxies()
    if not (address := proxies.get(site.scheme) or proxies.get("all")):
        return None
    with suppress(ValueError):  # the error's text may quote the proxy's password
        proxy, _ = split_url(address if "://" in address else f"http://{address}")
        if proxy.scheme in DEFAULT_PORTS:
            return proxy
        if proxy.scheme in SOCKS_SCHEMES and find_spec("socksio"):
            return proxy._replace(port=proxy.port or SOCKS_PORT)
    raise new_error("invalid_argument", INVALID_PROXY)


def proxy_headers(proxy: Site) -> Headers:
    if not proxy.credentials:
        return {}
    return {"Proxy-Authorization": f"Basic {b64encode(':'.join(proxy.credentials).encode()).decode()}"}


async def open_tunnel(stream: Stream, proxy: Site, site: Site, timeout: float) -> None:
    """Makes a stream to the proxy lead to the site."""
    site = site._replace(port=site.address[1])
    if proxy.scheme in SOCKS_SCHEMES:
        await open_socks_tunnel(stream, proxy, site, timeout)
        return
    request = Request("CONNECT", "", proxy_headers(proxy), timeout=timeout)
    response, _ = await exchange(stream, request, request.encode_head(site.authority, {"Host": site.authority}))
    if response.status >= 300:
        raise httpcore.ProxyError(f"status {response.status}")


async def open_socks_tunnel(stream: Stream, proxy: Site, site: Site, timeout: float) -> None:
    from socksio import ProtocolError, socks5

    async def ask(question: bytes) -> bytes:
        await stream.write(question, timeout)
        return await stream.read(READ_BYTES, timeout)

    methods = socks5.SOCKS5AuthMethod
    method = methods.USERNAME_PASSWORD if proxy.credentials else methods.NO_AUTH_REQUIRED
    try:
        if socks5.SOCKS5AuthReply.loads(await ask(socks5.SOCKS5AuthMethodsRequest([method]).dumps())).method != method:
            raise httpcore.ProxyError("it takes no password" if proxy.credentials else "it needs a password")
        if proxy.credentials:
            login = socks5.SOCKS5UsernamePasswordRequest(*map(str.encode, proxy.credentials))
            if not socks5.SOCKS5UsernamePasswordReply.loads(await ask(login.dumps())).success:
                raise httpcore.ProxyError("the user or the password is wrong")
        command = socks5.SOCKS5CommandRequest.from_address(socks5.SOCKS5Command.CONNECT, site.address)
        code = socks5.SOCKS5Reply.loads(await ask(command.dumps())).reply_code
    except ProtocolError:
        raise httpcore.ProxyError("its reply is not valid in SOCKS 5") from None
    if code != socks5.SOCKS5ReplyCode.SUCCEEDED:
        raise httpcore.ProxyError(code.name.replace("_", " ").lower())
