"""A consumer's claims: taking, extending, acknowledging and releasing them."""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from .base import BaseClient, log, names_in
from .deadline import AbandonedError, Deadline
from .errors import SpillwayError, api_error, new_error
from .received import Message, unix_time
from .types import Json

MAX_RECEIPTS, MAX_ACKS_IN_CLAIM = 10_000, 100  # limits of the server
LOST_CODES = ("claim_lost", "message_not_found", "segment_not_found", "subscription_not_found", "topic_not_found")
# How long an ack waits for a claim to carry it, while handlers are running and while none is.
ACK_WAIT_BUSY, ACK_WAIT_IDLE = 0.05, 0.005
STOP_TIMEOUT = 10  # how long a consumer that stops keeps trying to acknowledge and release its messages


@dataclass(slots=True, eq=False)
class Delivery:
    """One claim of one message."""

    entry: Json
    expires: float | None  # the monotonic time at which the message's time to live ends
    lost: bool = False
    timeout_error: TimeoutError | None = None
    message: Message | None = None  # set while the handler runs and has not been cancelled
    task: asyncio.Task[None] | None = None  # the task that runs the handler, with asyncio

    def cancel(self) -> None:
        """Cancels the running handler, at most once."""
        message, self.message = self.message, None
        if message:
            message._timeout_error = self.timeout_error
            message.cancelled.set()
            if self.task:
                self.task.cancel()


def expiry_deadline(entry: Json, visibility_timeout: float) -> float:
    """Returns the monotonic time at which a just-claimed message expires. It does not depend on the local clock."""
    claimed_at = unix_time(entry["claim_expires_at"]) - visibility_timeout
    return time.monotonic() + unix_time(entry["expires_at"]) - claimed_at


def take(queue: deque[Delivery], limit: int) -> list[Delivery]:
    """Removes up to `limit` entries from a queue that other threads use as well."""
    taken: list[Delivery] = []
    try:
        while len(taken) < limit:
            taken.append(queue.popleft())
    except IndexError:
        pass
    return taken


class Claims:
    """Tracks the claims of one consumer, and sends acks and extensions in the background.

    Threads share this object without a lock, because each change of a set or a deque is a single atomic operation.
    """

    def __init__(self, client: BaseClient, path: str, visibility_timeout: float, is_idle: Callable[[], bool]) -> None:
        self._client, self._path, self._timeout, self._is_idle = client, path, visibility_timeout, is_idle
        self._held: set[Delivery] = set()
        self._handled: deque[Delivery] = deque()  # to acknowledge
        self._failed_acks: deque[Delivery] = deque()  # failed in a claim, and need an ack request of their own
        self._expired: deque[Delivery] = deque()  # to release
        self._abandoned: set[Delivery] = set()  # neither acknowledged nor released before the deadline
        self._deadline = Deadline(client)
        self._claimed_at = self._poll_ends = 0.0
        self._has_backlog = False
        self._closing = self._closed = self._settler_is_idle = self._claim_in_flight = False
        self._settler, self._extender = client._runtime.wakeup(), client._runtime.wakeup()
        self._settling = client._runtime.detach(self._settle_loop())
        self._extending = client._runtime.spawn(self._extend_loop())

    async def claim(self, max_messages: int, wait: float) -> list[Delivery] | None:
        """Claims messages, and acknowledges handled ones in the same request. Returns None at the end of the topic."""
        request: Json = {"max_messages": max_messages, "wait": wait, "visibility_timeout": self._timeout}
        self._poll_ends, self._claim_in_flight = time.monotonic() + wait, True
        if self._deadline.started:  # the deadline does not allow for this poll
            self._claim_in_flight = False
            return []
        if acks := take(self._handled, MAX_ACKS_IN_CLAIM):
            request["ack"] = [delivery.entry["receipt"] for delivery in acks]
        self._claimed_at = time.monotonic()
        if self._handled:
            self._settler.set()
        try:
            # Under a deadline, each request needs a thread or a task, which would slow down a busy consumer.
            response = await (self._poll(request) if self._has_backlog else self._deadline.run(self._poll(request)))
        except BaseException:
            self._has_backlog = False
            self._handled.extend(acks)
            self._settler.set()
            raise
        finally:
            self._claim_in_flight = False
        for delivery, result in zip(acks, response.get("acked", []), strict=True):
            if "error" in result:  # a separate request retries or reports it
                self._failed_acks.append(delivery)
                self._settler.set()
            else:
                self._held.discard(delivery)
        deliveries = [
            Delivery(entry, expiry_deadline(entry, self._timeout) if "expires_at" in entry else None)
            for entry in response["messages"]
        ]
        self._held.update(deliveries)
        self._has_backlog = len(deliveries) == max_messages
        return None if response.get("end") else deliveries

    async def _poll(self, request: Json) -> Json:
        response = await self._client._call_once("POST", f"{self._path}/claims", request)
        if not self._claim_in_flight and response["messages"]:  # the consumer has abandoned this thread
            receipts = [entry["receipt"] for entry in response["messages"]]
            release = {"receipts": receipts, "delay": 0, "count_delivery": False}
            await self._client._call_once("POST", f"{self._path}/release", release)
        return response

    def start_deadline(self) -> None:
        """Limits the time for all remaining requests. An open long poll may finish first, as it can return messages."""
        poll_remaining = max(0, self._poll_ends - time.monotonic()) if self._claim_in_flight else 0
        self._deadline.start(poll_remaining + STOP_TIMEOUT)

    def ack(self, delivery: Delivery) -> None:
        self._handled.append(delivery)
        if self._settler_is_idle:
            self._settler_is_idle = False
            self._settler.set()

    def on_idle(self) -> None:
        """Is called when the last handler has returned. The next claim carries the acks, unless it was already sent."""
        if self._claim_in_flight:
            self._settler.set()

    def skip_if_expired(self, delivery: Delivery) -> bool:
        """Queues an expired message for release. An ack would lose it if the server considers it still valid."""
        if delivery.expires is None or time.monotonic() < delivery.expires:
            return False
        log.warning("message %s expired while it waited for a handler", delivery.entry["id"])
        self._expired.append(delivery)
        self._settler.set()
        return True

    async def release(self, delivery: Delivery, **fields: object) -> SpillwayError | None:
        """Releases a message that has failed, and returns the error if that is not possible."""
        errors = await self._request("release", [delivery], **fields)
        self._held.discard(delivery)
        return errors.get(delivery)

    async def release_unhandled(self, deliveries: Sequence[Delivery], delay: float = 0) -> None:
        await self._settle("release", deliveries, delay=delay, count_delivery=False)
        self._held.difference_update(deliveries)

    async def close(self) -> None:
        """Sends the remaining acks, and stops extending claims."""
        self._closing = True
        self._settler.set()
        try:
            await self._deadline.wait(self._settling)
        except AbandonedError:
            self._abandoned.update(self._held.copy())
        finally:
            self._closed = True
            self._extender.set()
            await self._extending()
        if self._abandoned:
            text = "%s: stopped without a response from the server: %d messages will be redelivered"
            log.warning(text, names_in(self._path), len(self._abandoned))

    async def _settle_loop(self) -> None:
        """Sends the acks that no claim has carried in time."""
        since = None  # when the oldest queued ack was first seen
        while not self._closing:
            self._settler_is_idle = True  # set before the check, so that no ack goes unnoticed
            if not self._handled and not self._expired and not self._failed_acks:
                await self._settler.wait()
                since = None
                continue
            self._settler_is_idle, now = False, time.monotonic()
            since = since or now
            if not self._expired and len(self._handled) <= MAX_ACKS_IN_CLAIM:
                since = max(since, self._claimed_at)  # that claim has carried the earlier acks
            remaining = since + (ACK_WAIT_IDLE if self._is_idle() else ACK_WAIT_BUSY) - now
            if remaining > 0 and not self._failed_acks:
                await self._settler.wait(remaining)
            else:
                await self._flush()
                since = None
        await self._flush()

    async def _flush(self) -> None:
        acks = take(self._failed_acks, len(self._failed_acks)) + take(self._handled, len(self._handled))
        await self._settle("ack", acks)
        self._held.difference_update(acks)
        await self.release_unhandled(take(self._expired, len(self._expired)))

    async def _extend_loop(self) -> None:
        while True:
            await self._extender.wait(self._timeout / 3)
            if self._closed:
                return
            errors = await self._request("extend", list(self._held.copy()), visibility_timeout=self._timeout)
            for delivery, error in errors.items():
                if error.code in LOST_CODES:
                    self._held.discard(delivery)
                    delivery.lost = True
                    delivery.cancel()
            log_failures("extend", [error for error in errors.values() if error.code not in LOST_CODES])

    async def _settle(self, action: str, deliveries: Sequence[Delivery], **fields: object) -> None:
        """Acks or releases claims. A failure is only logged, because the claim then expires and is redelivered."""
        log_failures(action, list((await self._request(action, deliveries, **fields)).values()))

    async def _request(
        self, action: str, deliveries: Sequence[Delivery], **fields: object
    ) -> dict[Delivery, SpillwayError]:
        """Acks, extends or releases claims, and returns the errors."""
        errors: dict[Delivery, SpillwayError] = {}
        for start in range(0, len(deliveries), MAX_RECEIPTS):
            chunk = deliveries[start : start + MAX_RECEIPTS]
            request = {"receipts": [delivery.entry["receipt"] for delivery in chunk]} | fields
            try:
                call = self._deadline.call(action, "POST", f"{self._path}/{action}", request)
                # Only the settle loop sends acks, and `close` abandons that loop as a whole.
                results = (await (call if action == "ack" else self._deadline.run(call)))["results"]
                errors |= {d: api_error(r["error"]) for d, r in zip(chunk, results, strict=True) if "error" in r}
            except AbandonedError:
                if action != "extend":
                    self._abandoned.update(chunk)
            except SpillwayError as error:
                errors |= dict.fromkeys(chunk, error)
            except Exception as error:  # for example from the option `sign`
                errors |= dict.fromkeys(chunk, new_error("internal", f"{type(error).__name__}: {error}"))
        return errors


def log_failures(action: str, errors: list[SpillwayError]) -> None:
    for text in dict.fromkeys(map(str, errors)):
        log.warning("%s failed: %s", action, text)
