"""The AWS credentials that a local endpoint serves to a container, or to a function with SnapStart."""

import json
import os
import time
from contextlib import closing
from datetime import datetime
from ipaddress import ip_address
from pathlib import Path

from .._http.blocking import BlockingSession
from .._http.exchanges import Request
from .._http.routes import Route, default_tls
from .._http.urls import Site
from ..types import Json

ECS_HOST = "169.254.170.2"
AGENT_HOSTS = (ECS_HOST, "169.254.170.23", "fd00:ec2::23", "localhost")  # the other two addresses are those of EKS
FETCH_TIMEOUT = 5
RENEWAL_MARGIN = 300  # seconds before the credentials expire


def container_url() -> str | None:
    if path := os.environ.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"):
        return f"http://{ECS_HOST}/{path.removeprefix('/')}"
    return os.environ.get("AWS_CONTAINER_CREDENTIALS_FULL_URI") or None


class ContainerCredentials:
    """Keeps the credentials until shortly before they expire. Threads may fetch them at the same time."""

    def __init__(self) -> None:
        self._cached: tuple[Json, float] = {}, 0  # with the Unix time at which they expire

    def get(self, url: str) -> Json:
        credentials, expires_at = self._cached
        if time.time() < expires_at - RENEWAL_MARGIN:
            return credentials
        try:
            fresh = fetch(url)
            self._cached = fresh, datetime.fromisoformat(fresh["Expiration"]).timestamp()
        except Exception:
            if time.time() < expires_at:
                return credentials
            raise
        return fresh


def fetch(url: str) -> Json:
    request = Request("GET", url, {}, timeout=FETCH_TIMEOUT)
    site, target = request.split_url()
    if not is_safe(site):
        raise LookupError("AWS_CONTAINER_CREDENTIALS_FULL_URI must use https, or name this machine or an agent of AWS")
    token_file = os.environ.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")
    if token := Path(token_file).read_text() if token_file else os.environ.get("AWS_CONTAINER_AUTHORIZATION_TOKEN"):
        request.headers["Authorization"] = token.strip()
    route = Route(site, proxy=None, tls=default_tls() if site.scheme == "https" else None)
    with closing(BlockingSession(route, for_transfers=False)) as session:
        response = session.exchange(request, target)
    if response.status != 200:
        raise LookupError(f"the container's endpoint for credentials has responded with status {response.status}")
    credentials: Json = json.loads(response.body)
    return credentials


def is_safe(site: Site) -> bool:
    """Applies the rule of the AWS SDKs, so that the token and the credentials never cross a network as plain text."""
    try:
        return site.scheme == "https" or site.host in AGENT_HOSTS or ip_address(site.host).is_loopback
    except ValueError:
        return False
