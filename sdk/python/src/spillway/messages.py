"""Received messages, and reading a topic as a log."""

import time
from base64 import b64decode
from collections.abc import Callable, Generator, Iterator
from datetime import datetime

from .client import Client, Json, Position, SpillwayError, log, route, transfer

# Retention drops the oldest messages continuously, so a reader that starts there would often report a loss at once.
# A segment's first read therefore reports nothing if it happens within this many seconds of the start.
START_GRACE = 5


class DroppedError(Exception):
    """Truncation, a purge or retention dropped messages before `read` reached them.

    `segment` and `offset` are the reader's position. `count` is None if retention has removed the whole segment.
    """

    def __init__(self, topic: str, segment: str, offset: int, count: int | None) -> None:
        super().__init__(topic, segment, offset, count)
        self.topic, self.segment, self.offset, self.count = topic, segment, offset, count

    def __str__(self) -> str:
        where = f"segment {self.segment} of topic {self.topic}"
        if self.count is None:
            return f"retention removed {where}; any messages from offset {self.offset} on were dropped unread"
        return f"truncation, a purge or retention dropped {self.count} unread from offset {self.offset} on in {where}"


def unix_time(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()


def bytes_of(entry: Json, name: str) -> bytes:
    return b64decode(entry.get(f"{name}_base64", "")) or entry.get(name, "").encode()


class Message:
    """A received message. If the body was delivered by reference, the constructor downloads it."""

    def __init__(self, client: Client, entry: Json) -> None:
        if "error" in entry:
            raise SpillwayError(entry["error"])
        self.id: str = entry["id"]
        self.key = bytes_of(entry, "key")
        self.body = download(client, entry["reference"]) if "reference" in entry else bytes_of(entry, "body")
        self.headers: dict[str, str] = entry.get("headers", {})
        self.dedup_id: str | None = entry.get("dedup_id")
        self.attempt: int = entry.get("attempt", 0)
        self.created_at = datetime.fromisoformat(entry["created_at"])


def download(client: Client, reference: Json) -> bytes:
    if reference["format"] != "payload":
        raise SpillwayError({"code": "unsupported", "message": "the body is in a large compressed batch"})
    first, length = reference["offset"], reference["length"]
    headers = reference.get("headers", {}) | {"Range": f"bytes={first}-{first + length - 1}"}
    return client.retry(lambda: transfer("GET", reference["url"], headers)) if length else b""


def has_expired(client: Client, entry: Json) -> bool:
    return "expires_at" in entry and unix_time(entry["expires_at"]) <= client.server_time()


def until_expired(client: Client, records: list[Json], trust_first: bool) -> Generator[Message, None, int | None]:
    """Yields records up to the first expired one, and returns that record's offset, or None if none has expired."""
    for entry in records:
        trusted = trust_first and entry is records[0]
        message = Message(client, entry) if trusted or not has_expired(client, entry) else None
        if message is None or (not trusted and has_expired(client, entry)):  # it may expire during a download
            return int(entry["id"].rpartition("-")[2])
        yield message
    return None


def read(
    client: Client,
    topic: str,
    start: Position = "earliest",
    *,
    follow: bool = False,
    on_dropped: Callable[[DroppedError], object] | None = None,
) -> Iterator[Message]:
    """Yields a topic's messages, in order within each key.

    Reading ends at the newest message or, with `follow`, when the topic is sealed and fully read.

    If messages were dropped before they were read, `on_dropped` is called and reading continues, unless it raises.
    By default the loss goes to the logger `spillway`.
    """
    path = route(topic)
    plan = client.call("POST", f"{path}/follow", {"start": start})
    offsets: dict[str, int] = {}
    grace_ends = time.monotonic() + START_GRACE if isinstance(start, str) and start != "latest" else 0
    while not plan["sealed"]:
        offsets = {s["segment"]: offsets.get(s["segment"], s["offset"]) for s in plan["segments"]}
        poll = {"topic_id": plan["topic_id"], "segments": [{"segment": s, "offset": n} for s, n in offsets.items()]}
        changed = client.call("POST", f"{path}/poll", poll | {"wait": 20 if follow else 0})["segments"]
        if not changed and not follow:
            return
        finished = []
        for segment in (s["segment"] for s in changed):
            query = f"offset={offsets[segment]}&limit=1000&topic_id={plan['topic_id']}"
            try:
                page = client.call("GET", f"{path}/segments/{segment}/records?{query}")
                dropped = page.get("dropped", 0)
            except SpillwayError as error:
                if error.code != "segment_not_found":
                    raise
                page = {"records": [], "next_offset": 0, "end_of_segment": True}  # retention removed the segment
                dropped = None
            records = page["records"]
            # The server has just found the first record unexpired, which overrides our estimate of its clock.
            # Delivering that record in any case guarantees progress.
            trust_first = bool(records) and has_expired(client, records[0])
            if dropped != 0 and time.monotonic() >= grace_ends:
                (on_dropped or log.warning)(DroppedError(topic, segment, offsets[segment], dropped))
            # If a record seems expired, read again from there and let the server decide: a wrong clock loses nothing.
            resume_at = yield from until_expired(client, records, trust_first)
            offsets[segment] = page["next_offset"] if resume_at is None else resume_at
            if page["end_of_segment"] and resume_at is None:
                finished.append(segment)
        grace_ends = 0
        if finished:
            plan = client.call("POST", f"{path}/follow", {"cursor": plan["cursor"], "finished": finished})
