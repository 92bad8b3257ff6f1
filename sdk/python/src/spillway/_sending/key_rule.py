"""A topic's `partition_key`, for the bodies that the server does not read.

The keys must equal those that the server derives from small bodies, also for invalid JSON. So this follows its scanner
in pkg/queue, which stops after the value, and does not use a JSON parser.
"""

import json
import math
import re
from collections.abc import Iterator
from decimal import Decimal

MAX_KEY_BYTES, MAX_DEPTH = 1024, 64
STEP = re.compile(r"\.([^.\[]+)|\[(\d+)\]")
TOKEN = re.compile(rb'[ \t\r\n]*+("(?:[^"\\]++|\\.)*+"|[][{},:]|(?!\0)[^][{},:" \t\r\n]++)', re.DOTALL)
NUMBER = re.compile(rb"-?(?:0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?")
SURROGATE = re.compile("[\ud800-\udfff]")


def key_in_body(path: str, body: bytes) -> bytes:
    """Returns the key at a path such as `$.customer.ids[0]`, which is empty if the body has none."""
    tokens = tokens_of(body)
    token = next(tokens)
    for depth, (name, index) in enumerate(STEP.findall(path), 1):
        if token != (b"{" if name else b"["):
            return b""
        token = find_member(tokens, name.encode(), depth) if name else find_element(tokens, int(index), depth)
    key = canonical(token)
    return key if len(key) <= MAX_KEY_BYTES else b""


def tokens_of(body: bytes) -> Iterator[bytes]:
    """Yields the tokens of JSON, and then empty ones forever."""
    position = 0
    while match := TOKEN.match(body, position):
        position = match.end()
        yield match[1]
    while True:
        yield b""


def find_member(tokens: Iterator[bytes], name: bytes, depth: int) -> bytes:
    """Returns the first token of a member's value, or an empty one."""
    while (quoted := next(tokens)).startswith(b'"') and next(tokens) == b":":
        if unquote(quoted) == name:
            return next(tokens)
        if not skip_value(tokens, depth):
            break
    return b""


def find_element(tokens: Iterator[bytes], index: int, depth: int) -> bytes:
    """Returns the first token of an element, or an empty one."""
    return next(tokens) if all(skip_value(tokens, depth) for _ in range(index)) else b""


def skip_value(tokens: Iterator[bytes], depth: int) -> bool:
    """Skips a value, and returns whether a comma follows it."""
    nesting = 0
    while token := next(tokens):
        if token in (b"{", b"["):
            nesting += 1
        elif token in (b"}", b"]"):
            nesting -= 1
        if nesting < 0 or depth + nesting > MAX_DEPTH:
            break
        if nesting == 0:
            return token not in (b",", b":") and next(tokens) == b","
    return False


def unquote(quoted: bytes) -> bytes:
    """Returns the text of a string, which is empty if the string is invalid."""
    try:
        text = quoted.decode()
        return SURROGATE.sub("\ufffd", json.loads(text) if "\\" in text else text[1:-1]).encode()
    except ValueError:
        return b""


def canonical(token: bytes) -> bytes:
    """Returns the same bytes for equal values, such as 1 and 1.0. An integer keeps all its digits."""
    if token.startswith(b'"'):
        return unquote(token)
    if token in (b"true", b"false"):
        return token
    number = NUMBER.fullmatch(token)
    if not number:
        return b""
    value = float(token)
    if value == 0:
        return b"0"
    if not any(number.groups()) or math.isinf(value):
        return token
    return format(Decimal(repr(value)), "f").removesuffix(".0").encode()
