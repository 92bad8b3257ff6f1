"""Requests for which a retry can act differently, or get another response, if an earlier attempt has taken effect."""

import re
import time
from datetime import datetime

from .._values.times import format_time
from ..errors import NotFoundError, SpillwayError, new_error
from ..types import Json, Position
from .base import BaseClient, Call, can_retry

CLOCK_SLACK = 60  # the largest assumed error, in seconds, of the estimate of the server's time


async def change(
    client: BaseClient, method: str, path: str, body: Json | None = None, *, idempotent: bool = True
) -> Json:
    """Sends a change, and raises `outcome_unknown` instead of an error that its own earlier attempt may have caused.

    Unless the change is idempotent, it is retried only while no attempt can have taken effect.
    """
    uncertain: set[str] = set()
    started = time.monotonic()

    async def attempt() -> Json:
        try:
            decoded, _ = await client._attempt(
                Call(method, path, body, client._attempt_timeout(started), {}, uncertain)
            )
        except SpillwayError as error:
            if not uncertain or (idempotent and can_retry(error)):
                raise
            text = f"{method} {path} may have taken effect, so check the current state before you repeat it: {error}"
            raise new_error("outcome_unknown", text) from error
        return decoded

    return await client._retry(attempt)


async def delete(client: BaseClient, path: str) -> None:
    """Deletes a resource. That it is missing is no error if an earlier attempt may have deleted it."""
    uncertain: set[str] = set()
    started = time.monotonic()

    async def attempt() -> None:
        try:
            await client._attempt(Call("DELETE", path, None, client._attempt_timeout(started), {}, uncertain))
        except NotFoundError as error:
            if not uncertain or error.code == "route_not_found":
                raise

    await client._retry(attempt)


def is_fixed(client: BaseClient, position: Position) -> bool:
    """Returns whether a position stays in its place when more messages are sent, unlike "latest" and future times."""
    if isinstance(position, datetime):
        position = format_time("a position", position)
    if not isinstance(position, str) or re.fullmatch(r"earliest|\w{16}-\d+", position):
        return True
    try:
        return datetime.fromisoformat(position).timestamp() < client.server_time() - CLOCK_SLACK
    except ValueError:
        return False
