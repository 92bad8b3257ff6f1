"""The address and token of a client that was given none."""

import os


class DefaultEndpoint(str):
    """Tells the default address from the same address given explicitly."""


DEFAULT_ENDPOINT = DefaultEndpoint("http://127.0.0.1:8080")


def environment_endpoint() -> str | None:
    return os.environ.get("SPILLWAY_ENDPOINT") or None


def environment_token() -> str | None:
    """It is meant only for the address in the environment, so it must not be sent to any other."""
    return os.environ.get("SPILLWAY_TOKEN") or None
