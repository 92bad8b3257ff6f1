"""Finding one body in a compressed batch, whose format is specified in docs/internals/formats.md.

The server delivers such a body as a reference to the whole batch if it is too large for a response.
"""

import struct
from collections.abc import Callable
from typing import NamedTuple

import google_crc32c

from ..errors import SpillwayError, new_error
from ..types import Json
from .crc32c import format_checksum

HEADER, BLOCK = struct.Struct("<4sBBHIIIIQQ16sI"), struct.Struct("<III")
MAGIC, VERSION, CODEC_ZSTD = b"SPWB", 1, 1
MAX_PREFIX_BYTES, MAX_BLOCK_BYTES = 16 << 20, 8 << 20
NUMBER_FLAGS, DEDUP_FLAG = (1, 2, 4), 8  # of an entry in the index; each of the first three announces a number
Read = Callable[[int, int], bytes]  # takes a position in the batch and a length


class Entry(NamedTuple):
    position: int  # among the bodies before compression
    length: int
    crc: int


def find_body(reference: Json, read: Read) -> Json | bytes:
    """Returns a reference to the body if its block is stored as it is, and otherwise the decompressed body."""
    header = read(0, HEADER.size)
    magic, version, codec, _, records, index_length, blocks, prefix_crc, *_, header_crc = HEADER.unpack(header)
    if magic != MAGIC or header_crc != google_crc32c.value(header[:-4]):
        raise damaged("header")
    if (version, codec) != (VERSION, CODEC_ZSTD):
        raise new_error("unsupported", f"the body is in a batch of version {version} with codec {codec}")
    prefix_length = HEADER.size + index_length + blocks * BLOCK.size
    if prefix_length > min(reference["length"], MAX_PREFIX_BYTES) or reference["record"] >= records:
        raise damaged("header")
    tables = read(HEADER.size, prefix_length - HEADER.size)
    if google_crc32c.value(tables) != prefix_crc:
        raise damaged("index")
    entry = find_entry(tables[:index_length], reference["record"])
    if not entry.length:
        return b""

    block_start, skipped = prefix_length, entry.position
    for stored_length, raw_length, block_crc in BLOCK.iter_unpack(tables[index_length:]):
        if skipped >= raw_length:
            block_start += stored_length
            skipped -= raw_length
            continue
        if stored_length == raw_length:
            offset, checksum = reference["offset"] + block_start + skipped, format_checksum(entry.crc)
            return reference | {"format": "payload", "offset": offset, "length": entry.length, "checksum": checksum}
        if max(stored_length, raw_length) > MAX_BLOCK_BYTES:
            break
        block = read(block_start, stored_length)
        if google_crc32c.value(block) != block_crc:
            raise damaged("block")
        body = decompress(block, raw_length)[skipped : skipped + entry.length]
        if len(body) != entry.length or google_crc32c.value(body) != entry.crc:
            raise damaged("body")
        return body
    raise damaged("block table")


def find_entry(index: bytes, record: int) -> Entry:
    at = 0

    def number() -> int:
        nonlocal at
        value = 0
        for shift in range(0, 64, 7):
            byte = index[at]
            at += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise damaged("index")

    def skip(count: int) -> None:
        nonlocal at
        at += count

    entry = Entry(0, 0, 0)
    try:
        for _ in range(record + 1):
            flags = index[at]
            skip(3)  # the flags and the slot
            length = number()
            entry = Entry(entry.position + entry.length, length, *struct.unpack_from("<I", index, at))
            skip(4)
            skip(number())  # the key
            skip(number())  # the headers
            for flag in NUMBER_FLAGS:
                if flags & flag:
                    number()
            if flags & DEDUP_FLAG:
                skip(number())
    except IndexError, struct.error:
        raise damaged("index") from None
    return entry


def decompress(block: bytes, raw_length: int) -> bytes:
    try:
        from compression import zstd  # an optional part of the standard library
    except ImportError:
        raise new_error("unsupported", "the body is compressed with zstd, which this build of Python lacks") from None
    try:
        return zstd.ZstdDecompressor().decompress(block, max_length=raw_length)
    except zstd.ZstdError:
        raise damaged("block") from None


def damaged(part: str) -> SpillwayError:
    return new_error("corrupt", f"the body is in a batch with a damaged {part}")
