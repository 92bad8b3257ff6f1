"""Reading a topic as a log."""

import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from datetime import datetime
from urllib.parse import urlencode

from .base import BaseClient, log, route
from .client import AsyncClient, Client, require
from .downloads import Origin
from .errors import SpillwayError
from .received import Message, receive
from .runtime import run_blocking
from .times import unix_time
from .types import Json, Position

__all__ = ["DroppedError", "Message", "RewoundError", "aread", "read"]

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


class RewoundError(Exception):
    """A restore or a failover of PostgreSQL lost messages that `read` had passed. Others may get their IDs.

    `segment` and `offset` were the reader's position. The messages from `rewound_to` on were lost.
    """

    def __init__(self, topic: str, segment: str, offset: int, rewound_to: int) -> None:
        super().__init__(topic, segment, offset, rewound_to)
        self.topic, self.segment, self.offset, self.rewound_to = topic, segment, offset, rewound_to

    def __str__(self) -> str:
        where = f"segment {self.segment} of topic {self.topic}"
        return f"a restore or a failover rewound the reader from offset {self.offset} to {self.rewound_to} in {where}"


def read(
    client: Client,
    topic: str,
    start: Position = "earliest",
    *,
    follow: bool = False,
    on_dropped: Callable[[DroppedError], object] | None = None,
    on_rewound: Callable[[RewoundError], object] | None = None,
) -> Iterator[Message]:
    """Yields a topic's messages, in order within each key.

    Reading ends at the newest message or, with `follow`, when the topic is sealed and fully read.

    If messages were dropped before they were read, `on_dropped` is called and reading continues, unless it raises.
    `on_rewound` does the same if a restore or a failover has lost messages that were already read.
    By default both go to the logger `spillway`.
    """
    require(client, Client, "read")
    messages = read_log(client, topic, start, follow, on_dropped or log.warning, on_rewound or log.warning)
    while True:
        try:
            yield run_blocking(anext(messages))
        except StopAsyncIteration:
            return


def aread(
    client: AsyncClient,
    topic: str,
    start: Position = "earliest",
    *,
    follow: bool = False,
    on_dropped: Callable[[DroppedError], object] | None = None,
    on_rewound: Callable[[RewoundError], object] | None = None,
) -> AsyncIterator[Message]:
    """Works like `read`, with `async for`."""
    require(client, AsyncClient, "aread")
    return read_log(client, topic, start, follow, on_dropped or log.warning, on_rewound or log.warning)


async def read_log(
    client: BaseClient,
    topic: str,
    start: Position,
    follow: bool,
    on_dropped: Callable[[DroppedError], object],
    on_rewound: Callable[[RewoundError], object],
) -> AsyncGenerator[Message, None]:
    path = route(topic)
    plan = await client._call("POST", f"{path}/follow", {"start": start})
    positions: dict[str, Json] = {}
    grace_ends = time.monotonic() + START_GRACE if isinstance(start, str | datetime) and start != "latest" else 0
    while not plan["sealed"]:
        granted = {s["segment"]: position(s["offset"], s.get("history")) for s in plan["segments"]}
        positions = {segment: positions.get(segment, at) for segment, at in granted.items()}
        poll = {"topic_id": plan["topic_id"], "segments": [{"segment": s} | at for s, at in positions.items()]}
        changed = (await client._call("POST", f"{path}/poll", poll | {"wait": 20 if follow else 0}))["segments"]
        if not changed and not follow:
            return
        finished = []
        primary_changed = False
        for segment in (s["segment"] for s in changed):
            offset = positions[segment]["offset"]
            query = urlencode(positions[segment] | {"limit": 1000, "topic_id": plan["topic_id"]})
            try:
                page = await client._call("GET", f"{path}/segments/{segment}/records?{query}")
                dropped = page.get("dropped", 0)
            except SpillwayError as error:
                if error.code != "segment_not_found":
                    raise
                page = {"records": [], "next_offset": 0, "end_of_segment": True}  # retention removed the segment
                dropped = None
            if page.get("primary_changed"):
                primary_changed = True
                if page["next_offset"] < offset:
                    on_rewound(RewoundError(topic, segment, offset, page["next_offset"]))
            records = page["records"]
            # The server has just found the first record unexpired, which overrides our estimate of its clock.
            # Delivering that record in any case guarantees progress.
            trust_first = bool(records) and has_expired(client, records[0])
            if dropped != 0 and time.monotonic() >= grace_ends:
                on_dropped(DroppedError(topic, segment, offset, dropped))
            # If a record seems expired, read again from there and let the server decide: a wrong clock loses nothing.
            resume_at = None
            for entry in records:
                message = await unless_expired(client, topic, entry, trusted=trust_first and entry is records[0])
                if message is None:
                    resume_at = int(entry["id"].rpartition("-")[2])
                    break
                yield message
            positions[segment] = position(page["next_offset"] if resume_at is None else resume_at, page.get("history"))
            if page["end_of_segment"] and resume_at is None:
                finished.append(segment)
        grace_ends = 0
        if finished or primary_changed:  # a failover may have taken back a split, a merge or a seal
            plan = await client._call("POST", f"{path}/follow", follow_request(plan, finished, positions))
            remaining = {s["segment"] for s in plan["segments"]}
            for segment, at in positions.items():
                if segment not in remaining and segment not in finished and at["offset"] > 0:
                    on_rewound(RewoundError(topic, segment, at["offset"], 0))


def position(offset: int, history: str | None) -> Json:
    """Omits a missing history, because older servers reject the field."""
    return {"offset": offset, "history": history} if history else {"offset": offset}


def follow_request(plan: Json, finished: list[str], positions: dict[str, Json]) -> Json:
    request = {"cursor": plan["cursor"], "finished": finished}
    histories = {segment: positions[segment]["history"] for segment in finished if "history" in positions[segment]}
    return request | {"histories": histories} if histories else request


def has_expired(client: BaseClient, entry: Json) -> bool:
    return "expires_at" in entry and unix_time(entry["expires_at"]) <= client.server_time()


async def unless_expired(client: BaseClient, topic: str, entry: Json, trusted: bool) -> Message | None:
    if not trusted and has_expired(client, entry):
        return None
    message = await receive(Origin(client, topic), entry)
    return message if trusted or not has_expired(client, entry) else None  # it may expire during a download
