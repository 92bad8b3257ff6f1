"""The positions at which a read resumes. All SDKs share their format, which docs/internals/formats.md describes."""

import re
import zlib
from functools import cached_property

from ..errors import new_error
from ..types import Json

VERSION = "pos1"
SEPARATOR = "~"  # no other form of a start contains it
SEGMENT = re.compile(r"([^.]+)\.([0-9]{1,16})\.(.*)")
MAX_OFFSET = 2**53 - 1


def segment_position(offset: int, history: str | None) -> Json:
    return {"offset": offset, "history": history} if history else {"offset": offset}


class PagePositions:
    """The positions of the messages of one page.

    They differ only in the last segment, so the rest is formatted once, and only if a position is used.
    """

    def __init__(self, cursor: str, segments: dict[str, Json], segment: str, history: str | None) -> None:
        self._cursor, self._segments, self._segment, self._history = cursor, segments.copy(), segment, history

    @cached_property
    def _prefix(self) -> tuple[str, int]:
        others = [
            format_segment(segment, at["offset"], at.get("history"))
            for segment, at in self._segments.items()
            if segment != self._segment
        ]
        text = f"{VERSION}{SEPARATOR}{self._cursor}{SEPARATOR}{''.join(others)}"
        return text, zlib.crc32(text.encode())

    def at(self, offset: int) -> str:
        prefix, checksum = self._prefix
        last = format_segment(self._segment, offset, self._history)
        return f"{prefix}{last}{zlib.crc32(last.encode(), checksum):08x}"


def format_segment(segment: str, offset: int, history: str | None) -> str:
    return f"{segment}.{offset}.{history or ''}{SEPARATOR}"


def parse_position(text: str) -> tuple[str, dict[str, Json]]:
    """Returns the cursor and the segments of a position, or raises the error `invalid_argument`."""
    damaged = new_error(
        "invalid_argument", "start is a damaged or incomplete position; save and pass a message's position unchanged"
    )
    text = text.strip("\ufeff \t\r\n")  # as read from a text file
    parts = text.split(SEPARATOR)
    if len(parts) < 3 or not text.isascii() or parts[-1] != f"{zlib.crc32(text[:-8].encode()):08x}":
        raise damaged
    version, cursor, *entries, _ = parts
    if version != VERSION:
        raise new_error("invalid_argument", "start is a position in a newer format; upgrade this client")
    if not cursor:
        raise damaged
    segments = {}
    for entry in entries:
        fields = SEGMENT.fullmatch(entry)
        if not fields or int(fields[2]) > MAX_OFFSET:
            raise damaged
        segments[fields[1]] = segment_position(int(fields[2]), fields[3])
    return cursor, segments
