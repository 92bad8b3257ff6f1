"""Verifying the signature of a webhook's request, according to the Standard Webhooks specification."""

import hmac
import re
import time
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from contextlib import suppress

TOLERANCE = 300  # seconds between a request's timestamp and the local clock
MIN_KEY_BYTES, MAX_KEY_BYTES = 24, 64


def parse_secrets(secret: str | Sequence[str]) -> list[bytes]:
    """Returns the keys of one secret or several."""
    secrets = secret if isinstance(secret, Sequence) and not isinstance(secret, str) else [secret]
    return [parse_secret(each) for each in secrets or [""]]


def parse_secret(secret: object) -> bytes:
    key = b""
    if isinstance(secret, str):
        text = secret.strip().removeprefix("whsec_").rstrip("=")
        with suppress(ValueError):
            key = b64decode(text + "=" * (-len(text) % 4), validate=True)
    if not MIN_KEY_BYTES <= len(key) <= MAX_KEY_BYTES:
        raise ValueError(f"secret must be the trigger's: whsec_ and {MIN_KEY_BYTES} to {MAX_KEY_BYTES} bytes in base64")
    return key


def signature_problem(keys: Sequence[bytes], headers: Mapping[str, str], body: bytes) -> str | None:
    """Returns why a request is not authentic, or None if it is. The names of the headers are in lower case."""
    request_id, timestamp = headers.get("webhook-id"), headers.get("webhook-timestamp", "")
    signatures = headers.get("webhook-signature", "").encode(errors="replace").split()
    if not request_id or not signatures or not re.fullmatch("[0-9]{1,15}", timestamp):
        return "the request lacks a valid webhook-id, webhook-timestamp or webhook-signature"
    signed = f"{request_id}.{timestamp}.".encode(errors="replace") + body
    expected = [b"v1," + b64encode(hmac.digest(key, signed, "sha256")) for key in keys]
    if not any(hmac.compare_digest(given, wanted) for given in signatures for wanted in expected):
        return "the signature matches no secret"
    if abs(time.time() - int(timestamp)) > TOLERANCE:
        return f"the timestamp differs from the local clock by more than {TOLERANCE} s"
    return None
