"""Masking credentials in the text of a failure: those of the environment, and the signatures of presigned URLs.

Mask a text before cutting it to length, because the rest of a credential could not be recognized afterwards. The other
SDKs follow the same rules, and share the test vectors in sdk/testdata/secrets.json.
"""

import os
import re
from collections.abc import Iterator
from functools import lru_cache
from urllib.parse import unquote

MASK = "***"
MIN_SECRET_BYTES = 4  # a value such as "1" would hide much and protect nothing
CREDENTIAL_NAME = re.compile(
    r"TOKEN|SECRET|PASSW|PASSPHRASE|CREDENTIAL|(API|ACCESS|PRIVATE)KEY|CONNECTION_?STRING|_PWD(_|$)"
    r"|(^|_)(KEYS?|PASS|AUTH|AUTHORIZATION|BEARER|JWT|COOKIE|DSN|PAT)\d*(_|$)"
)
LOCATION_NAME = re.compile(r"_(FILE|PATH|DIR|SOCK)$")  # such a variable only says where a credential is
URL_PASSWORD = re.compile(r"://[^:/?#\s]*:([^/?#\s]+)@")
SIGNED_VALUE = re.compile(r"(?ai)(?:signature|x-amz-credential|x-amz-security-token)(?:=|%3D)([a-z0-9%._~+/=-]+)")


class Masker:
    """Knows the secrets that the environment had when it was created."""

    def __init__(self) -> None:
        self._secrets = secrets_in(tuple(os.environ.copy().items()))

    def mask(self, text: str) -> str:
        spans = [found.span(1) for found in SIGNED_VALUE.finditer(text)]
        for secret in self._secrets:
            spans += occurrences(secret, text)
        parts: list[str] = []
        covered = -1
        for start, end in sorted(spans):
            if start > covered:  # secrets that overlap or touch share a mask
                parts += text[max(covered, 0) : start], MASK
            covered = max(covered, end)
        return "".join(parts) + text[max(covered, 0) :]


def mask(text: str) -> str:
    return Masker().mask(text)


def occurrences(secret: str, text: str) -> Iterator[tuple[int, int]]:
    """Yields where a text has a secret, or ends with its beginning."""
    head = next(secret[:length] for length in range(1, MIN_SECRET_BYTES + 1) if is_long_enough(secret[:length]))
    start = text.find(head)
    while start >= 0:
        found = text[start : start + len(secret)]
        if secret.startswith(found):
            yield start, start + len(found)
        start = text.find(head, start + 1)


@lru_cache(maxsize=1)
def secrets_in(environment: tuple[tuple[str, str], ...]) -> frozenset[str]:
    values: list[str] = []
    for name, value in environment:
        if CREDENTIAL_NAME.search(name.upper()) and not LOCATION_NAME.search(name.upper()):
            values.append(value)
        for password in URL_PASSWORD.findall(value):
            values += password, unquote(password)
    return frozenset(form for value in values for form in forms_of(value))


def forms_of(value: str) -> Iterator[str]:
    """Splits a value where a shell's trace would add quotes, and also yields each part as a string literal shows it."""
    for part in map(str.strip, re.split(r"[\n\r']", value)):
        if is_long_enough(part) and part.lower() not in ("true", "false", "none"):
            escaped = part.replace("\\", "\\\\")
            yield from (part, escaped, escaped.replace('"', '\\"'))


def is_long_enough(text: str) -> bool:
    return len(text.encode(errors="replace")) >= MIN_SECRET_BYTES
