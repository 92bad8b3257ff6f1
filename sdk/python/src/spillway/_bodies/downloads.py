"""Downloading a body in ranges, with a URL that is renewed when it expires."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple
from weakref import WeakSet

import google_crc32c

from .._api.base import BaseClient, escape, route, subscription_route
from .._http.exchanges import Headers, Request, Sink
from .._runtime import new_lock
from .._values.encoding import bytes_of
from ..errors import SpillwayError, api_error, new_error
from ..types import Json
from .batch_files import find_body
from .crc32c import combine, format_checksum
from .transfers import MAX_RENEWALS, SINGLE_REQUEST_BYTES, Piece, Transfer, is_expired

RANGE_BYTES = 8 << 20
MIN_URL_LIFETIME = 300  # seconds that a URL for a tool has left
Write = Callable[[int, bytes], object]  # receives a position in the body and the bytes there, from several threads
Location = Json | bytes  # a reference, or the body itself if the server has returned that instead


class Origin(NamedTuple):
    """Where messages come from, and so where fresh references to their bodies do."""

    client: BaseClient
    topic: str = ""
    subscription: str = ""
    lookup: str = ""  # for a result, the path of its lookup


@dataclass
class Range(Piece):
    crc: int = 0  # of the bytes so far


class RemoteBody:
    """The body of one message in the object store. The methods that take a Transfer block."""

    def __init__(self, origin: Origin, message_id: str, receipt: str | None, reference: Json | None) -> None:
        self.client = origin.client
        self._origin, self._id, self._receipt = origin, message_id, receipt
        self.size: int = reference["length"] if reference else 0  # in a compressed batch, `locate` corrects it
        self.outage: SpillwayError | None = None  # the latest failure that says nothing about the message
        self._transfers: WeakSet[Transfer] = WeakSet()
        self._transfers_lock = new_lock()
        self._lock = new_lock()  # guards the fields below, and is held during a renewal, so that ranges share it
        self._location: Location | None = reference
        self._checksum: str | None = reference.get("checksum") if reference else None
        self._is_stale = reference is None

    def new_transfer(self) -> Transfer:
        transfer = Transfer(self.client)
        with self._transfers_lock:
            self._transfers.add(transfer)
        return transfer

    def has_transfers(self) -> bool:
        with self._transfers_lock:
            return bool(self._transfers)

    def cancel_transfers(self) -> None:
        with self._transfers_lock:
            transfers = list(self._transfers)
        for transfer in transfers:
            transfer.cancel()

    def url(self, transfer: Transfer) -> str:
        """Returns a URL under which a plain GET returns exactly the body."""
        location = transfer.retry(partial(self._current, transfer, MIN_URL_LIFETIME))
        if isinstance(location, bytes):
            reason = "the server returns it only inline"
        elif location["format"] != "payload" or location["offset"] or "record" in location:
            reason = "it is only a part of an object, as the bodies of a batch are"
        elif location.get("headers"):
            reason = "the store's URLs need headers"
        else:
            return str(location["url"])
        raise new_error("unsupported", f"the body has no URL for tools, because {reason}: use a file or a stream")

    def locate(self, transfer: Transfer) -> None:
        """Finds the body and its size within a compressed batch."""
        location = transfer.retry(partial(self._with_location, transfer, lambda location: location))
        self.size = length_of(location)

    def download(self, transfer: Transfer, write: Write) -> None:
        """Downloads the body to a place that can be overwritten, and repeats that once if the checksum differs."""
        if not self.fetch(transfer, self.ranges(), write) and not self.fetch(transfer, self.ranges(), write):
            raise checksum_error()

    def ranges(self) -> Iterator[Range]:
        step = RANGE_BYTES if self.size > SINGLE_REQUEST_BYTES else SINGLE_REQUEST_BYTES
        return (Range(start, min(start + step, self.size)) for start in range(0, self.size, step))

    def fetch(self, transfer: Transfer, ranges: Iterator[Range], write: Write) -> bool:
        """Downloads all ranges in parallel, and returns whether the checksum matches."""
        finished: list[Range] = []

        def attempt(piece: Range) -> None:
            def receive(position: int, data: bytes) -> None:
                write(position, data)
                if self._checksum:
                    piece.crc = google_crc32c.extend(piece.crc, data)

            self._with_location(transfer, partial(self._read, transfer, piece, receive))
            finished.append(piece)

        try:
            transfer.run_parallel(transfer.state.downloads, ranges, attempt)
        except SpillwayError as error:
            self.outage = error if error.retryable else None
            raise
        crc = 0
        for piece in sorted(finished, key=lambda piece: piece.start):
            crc = combine(crc, piece.crc, piece.size)
        return not self._checksum or self._checksum == format_checksum(crc)

    def _read(self, transfer: Transfer, piece: Piece, write: Write, location: Location) -> None:
        if length_of(location) != self.size:
            raise new_error("corrupt", f"the body has {length_of(location)} bytes instead of {self.size}")
        if isinstance(location, bytes):
            write(piece.start + piece.reached, location[piece.start + piece.reached : piece.end])
            piece.reached = piece.size
        else:
            get_range(transfer, location, piece, write)

    def _with_location[T](self, transfer: Transfer, use: Callable[[Location], T]) -> T:
        """Calls `use` with the body's location, and again with a fresh one if the store rejects the URL."""
        renewals = 0
        while True:
            location = self._current(transfer, 0)
            try:
                location = self._unpacked(transfer, location)
                return use(location)
            except SpillwayError as error:
                has_moved = error.details.get("status") == 404 and not renewals  # a compactor may have done that
                if not (has_moved or is_expired(error)) or renewals == MAX_RENEWALS or not self._origin.topic:
                    raise
            renewals += 1
            with self._lock:
                if self._location is location:  # otherwise another range has renewed it already
                    self._is_stale = True

    def _current(self, transfer: Transfer, lifetime: float) -> Location:
        """Returns the location, after renewing a URL that was rejected or expires within `lifetime` seconds."""
        with self._lock:
            location = self._location
            expires = isinstance(location, dict) and transfer.expires_within(location, lifetime)
            if location is None or self._is_stale or (expires and self._origin.topic):
                location = self._location = self._renew(transfer)
                self._is_stale = False
            return location

    def _renew(self, transfer: Transfer) -> Location:
        _, topic, subscription, lookup = self._origin
        result = self._renew_by_receipt(transfer) if self._receipt and subscription else None
        if result and result.keys().isdisjoint(["reference", "error"]):  # the body is in the metadata store
            if self._location is None:
                return b""  # only `url` asks for a body that was delivered inline, and it needs no content
            result = None
        if lookup:  # unlike a read of the message, it returns a reference to every uploaded result
            found = transfer.call("GET", lookup).get("result")
            result = found if found and found["id"] == self._id else None
        result = result or transfer.call("GET", f"{route(topic)}/messages/{escape('message', self._id)}")
        if "error" in result:
            raise api_error(result["error"])
        return result.get("reference") or bytes_of(result, "body")

    def _renew_by_receipt(self, transfer: Transfer) -> Json:
        path = f"{subscription_route(self._origin.topic, self._origin.subscription)}/extend"
        result: Json = transfer.call("POST", path, {"receipts": [self._receipt], "references": True})["results"][0]
        return result

    def _unpacked(self, transfer: Transfer, location: Location) -> Location:
        """Replaces a reference to a compressed batch with the location of the body in it."""
        if isinstance(location, bytes) or location["format"] == "payload":
            return location
        if location["format"] != "batch":
            raise new_error("unsupported", f"this SDK does not know the format {location['format']!r} of the body")
        found = find_body(location, partial(read_bytes, transfer, location))
        with self._lock:
            if self._location is location:
                self._location = found
            if isinstance(found, dict):
                self._checksum = self._checksum or found["checksum"]
        return found


def length_of(location: Location) -> int:
    return len(location) if isinstance(location, bytes) else int(location["length"])


def checksum_error() -> SpillwayError:
    return new_error("corrupt", "the downloaded body does not match its checksum")


def read_bytes(transfer: Transfer, reference: Json, start: int, length: int) -> bytes:
    piece, chunks = Piece(start, start + length), list[bytes]()
    transfer.retry(partial(get_range, transfer, reference, piece, lambda _, data: chunks.append(data)), piece)
    return b"".join(chunks)


def get_range(transfer: Transfer, reference: Json, piece: Piece, write: Write) -> None:
    """Requests the bytes of a piece that are still missing, once."""
    if piece.reached == piece.size:  # the connection broke after the last byte
        return
    first, last = reference["offset"] + piece.start + piece.reached, reference["offset"] + piece.end - 1

    def receive(status: int, headers: Headers) -> Sink:
        validate_range(status, headers, first, last)
        return accept  # a Content-Encoding is the uploader's, so the encoded bytes are the body

    def accept(chunk: bytes) -> bool:
        transfer.raise_if_stopped()
        missing = piece.size - piece.reached
        if data := chunk[:missing]:
            write(piece.start + piece.reached, data)
            piece.reached += len(data)
            transfer.record_progress()
        return len(chunk) <= missing

    headers = reference.get("headers", {}) | {"Range": f"bytes={first}-{last}", "Accept-Encoding": "identity"}
    try:
        transfer.send(Request("GET", reference["url"], headers, timeout=transfer.stall_timeout, receive=receive))
    except SpillwayError as error:
        if error.details.get("status") == 416:
            raise too_short_error() from error
        raise
    if piece.reached < piece.size:
        raise new_error("no_answer", "the object store ended its response early", retryable=True)


def validate_range(status: int, headers: Headers, first: int, last: int) -> None:
    """Raises an error unless the response begins with the byte `first` of an object that also has the byte `last`."""
    start, total = None, ""
    if status == 200:  # the whole object, as from a proxy that ignores Range
        start, total = 0, headers.get("Content-Length", "")
    elif status == 206 and (found := re.fullmatch(r"bytes (\d+)-\d+/(\d+|\*)", headers.get("Content-Range", ""))):
        start, total = int(found[1]), found[2]
    if start != first:
        text = f"status {status}: the object store or a proxy did not return the requested range"
        raise new_error("http_error", text, retryable=True)
    if total.isdecimal() and int(total) <= last:
        raise too_short_error()


def too_short_error() -> SpillwayError:
    return new_error("corrupt", "the object is shorter than the body that it should hold")
