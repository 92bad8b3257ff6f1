"""Choosing among the addresses of one deployment."""

import random
import re
from base64 import b64encode
from collections.abc import Sequence

from .._http.urls import split_url
from ..errors import new_error
from .affinity import Affinity

DEPLOYMENT_HEADER = "Spillway-Deployment"
SEPARATOR = re.compile(r",\s*(?=https?://)", re.IGNORECASE)  # any other comma is part of a path


class Endpoints:
    """Uses one address until it fails, and records the deployment that all addresses must belong to."""

    def __init__(self, endpoint: str | Sequence[str]) -> None:
        given = SEPARATOR.split(endpoint) if isinstance(endpoint, str) else endpoint
        if not given or not all(address.strip().lower().startswith(("http://", "https://")) for address in given):
            raise ValueError("endpoint must begin with http:// or https://")
        self.basic_auth = dict(map(split_credentials, given))  # the Authorization header of each address, if any
        self.addresses = list(self.basic_auth)
        self.current = self.addresses[0]
        self.several = len(self.addresses) > 1
        self.compared = not self.several
        self.deployment: str | None = None
        self.affinity = Affinity(self.addresses)

    def fail_over(self, address: str) -> None:
        """Switches from a failed address to the next one, unless a concurrent request has already done so."""
        self.affinity.forget(address)
        if self.current == address:
            self.current = self.addresses[(self.addresses.index(address) + 1) % len(self.addresses)]

    def compare(self, deployments: dict[str, str | None]) -> None:
        """Compares the deployment IDs of the addresses that responded. Raises WrongDeploymentError if two differ."""
        known = [(address, deployment) for address, deployment in deployments.items() if deployment]
        for address, deployment in known:
            if deployment != known[0][1]:
                raise new_error("wrong_deployment", f"{known[0][0]} and {address} belong to different deployments")
        if known:
            self.deployment = self.deployment or known[0][1]
        with_ownership = [address for address in deployments if self.affinity.servers[address]]
        if with_ownership and not self.compared:  # clients spread over such servers
            self.current = random.SystemRandom().choice(with_ownership)  # all workers may have set the same seed
        if self.current not in deployments:
            self.current = next(iter(deployments))
        self.compared = True


def split_credentials(endpoint: str) -> tuple[str, str | None]:
    """Returns an address that is safe to log, and the Authorization header for its user and password."""
    try:
        site, path = split_url(endpoint.strip())
    except ValueError as error:
        detail = "percent-encode the special characters of its password" if "@" in endpoint else error
        raise ValueError(f"endpoint is invalid: {detail}") from None
    # A signature must cover the address as it is sent, for example without a default port.
    address = f"{site}{path}".rstrip("/")
    if not site.credentials:
        return address, None
    return address, "Basic " + b64encode(":".join(site.credentials).encode()).decode()
