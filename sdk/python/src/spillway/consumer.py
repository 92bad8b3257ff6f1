"""Consuming a subscription with a handler."""

import inspect
import math
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import KW_ONLY, dataclass
from threading import Event

from .client import Client, Json, SpillwayError, log, route
from .messages import Message, bytes_of, unix_time

MAX_RECEIPTS = 10_000


@dataclass
class Retry(Exception):
    """A handler raises this to have the message redelivered in `after` seconds, overriding the backoff."""

    after: float


class DeadLetter(Exception):
    """A handler raises this to move the message to the dead-letter topic immediately."""


class NotRunError(TypeError):
    """The handler returned an awaitable or a generator, so its work has not been done."""


def wait_for_result(result: object) -> None:
    """Waits for a Future that a handler returned. Rejects an awaitable or a generator, which nothing would run."""
    while isinstance(result, Future):
        result = result.result()
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()
        raise NotRunError(
            f"the handler returned a {type(result).__name__} object instead of doing its work: "
            "wrap async code in asyncio.run, and do not yield"
        )


def expiry_deadline(entry: Json, visibility_timeout: float) -> float:
    """Returns the monotonic time at which a just-claimed message expires. It does not depend on the local clock."""
    if "expires_at" not in entry:
        return math.inf
    claimed_at = unix_time(entry["claim_expires_at"]) - visibility_timeout
    return time.monotonic() + unix_time(entry["expires_at"]) - claimed_at


@dataclass
class Consumer:
    """Claims the messages of a subscription and passes each to `handler`.

    A message is acknowledged if the handler returns, and released if it raises. Until then its claim is extended.
    """

    client: Client
    topic: str
    subscription: str
    handler: Callable[[Message], object]
    _: KW_ONLY
    concurrency: int = 1
    max_messages: int = 10
    wait: float = 5

    def __post_init__(self) -> None:
        if inspect.iscoroutinefunction(self.handler):
            raise TypeError("the handler must not be async: wrap it in asyncio.run")
        self._path, self._stopping = route(self.topic, self.subscription), Event()
        self._claimed: set[str] = set()  # receipts to extend
        self._handled: list[str] = []  # receipts to acknowledge
        self._expired: list[Json] = []  # messages to release
        self._not_run: NotRunError | None = None

    def stop(self) -> None:
        """Tells `run` to wait for the running handlers, release the other claimed messages, and return."""
        self._stopping.set()

    def run(self) -> None:
        """Handles messages until `stop` is called, a non-retryable error occurs, or a sealed topic is drained.

        Releases the message and raises TypeError if the handler returns an awaitable or a generator.
        """
        config = self.client.call("GET", self._path)["config"]
        timeout, finished = config["visibility_timeout"], Event()

        def every(seconds: float, task: Callable[[], None]) -> None:
            while not finished.wait(seconds):
                task()

        def extend() -> None:
            self._settle("extend", [*self._claimed], visibility_timeout=timeout)

        with ExitStack() as stack:  # unwinds in reverse order, so claims are extended until the handlers finish
            stack.callback(self._flush)
            timers = stack.enter_context(ThreadPoolExecutor(2))
            stack.callback(finished.set)
            workers = stack.enter_context(ThreadPoolExecutor(self.concurrency))
            stack.callback(self.stop)
            timers.submit(every, 0.05, self._flush)
            timers.submit(every, timeout / 3, extend)
            self._claim_loop(workers, timeout, ordered=config["ordering"] == "key")
        if self._not_run:
            raise self._not_run

    def _claim_loop(self, workers: ThreadPoolExecutor, timeout: float, ordered: bool) -> None:
        request = {"max_messages": self.max_messages, "wait": self.wait, "visibility_timeout": timeout}
        running: set[Future[None]] = set()
        while not self._stopping.is_set():
            try:
                response = self.client.call_once("POST", f"{self._path}/claims", request)
            except SpillwayError as error:
                if not error.retryable:
                    raise
                log.warning("claim failed: %s", error)
                self._stopping.wait(error.retry_after or 1)
                continue
            if response.get("end"):
                return
            groups: dict[bytes | str, list[Json]] = {}
            for entry in response["messages"]:
                self._claimed.add(entry["receipt"])
                entry["deadline"] = expiry_deadline(entry, timeout)
                groups.setdefault((ordered and bytes_of(entry, "key")) or entry["id"], []).append(entry)
            waiting = iter(groups.values())
            try:
                while not self._stopping.is_set() and (group := next(waiting, None)):
                    running.add(workers.submit(self._handle_group, group))
                    if len(running) == self.concurrency:
                        running = wait(running, return_when=FIRST_COMPLETED).not_done
            finally:
                self._release_unhandled([entry for group in waiting for entry in group])

    def _handle_group(self, group: list[Json]) -> None:
        """Handles messages in order. After a failure, the remaining ones are released without counting a delivery."""
        while group and group[0]["receipt"] in self._claimed and not self._stopping.is_set():
            entry = group.pop(0)
            try:
                if self._skip_expired(entry):
                    continue
                message = Message(self.client, entry)
                if self._skip_expired(entry):  # it may have expired while its body was downloaded
                    continue
                wait_for_result(self.handler(message))
                self._handled.append(entry["receipt"])
            except NotRunError as error:  # every message would fail the same way, so do not count a delivery
                self._not_run = error
                self.stop()
                group.insert(0, entry)
            except BaseException as error:
                log.warning("message %s failed", entry["id"], exc_info=not isinstance(error, Retry | DeadLetter))
                reason = str(error).encode(errors="replace")[:256].decode(errors="ignore")
                delay, dead = error.after if isinstance(error, Retry) else None, isinstance(error, DeadLetter)
                self._settle("release", [entry["receipt"]], reason=reason, delay=delay, dead_letter=dead)
                break
        self._release_unhandled(group)

    def _skip_expired(self, entry: Json) -> bool:
        """Reports whether a message has expired, and if so queues it for release.

        It is released rather than acknowledged, so that it is not lost if the server considers it still valid.
        """
        if time.monotonic() < entry["deadline"]:
            return False
        log.warning("message %s expired while it waited for a handler", entry["id"])
        self._expired.append(entry)
        return True

    def _release_unhandled(self, entries: list[Json]) -> None:
        self._settle("release", [entry["receipt"] for entry in entries], delay=0, count_delivery=False)

    def _flush(self) -> None:
        self._settle("ack", [self._handled.pop() for _ in range(len(self._handled))])
        self._release_unhandled([self._expired.pop() for _ in range(len(self._expired))])

    def _settle(self, action: str, receipts: list[str], **fields: object) -> None:
        """Acks, extends or releases claims. A failure is only logged: the claim expires and the message returns."""
        for chunk in (receipts[i : i + MAX_RECEIPTS] for i in range(0, len(receipts), MAX_RECEIPTS)):
            try:
                response = self.client.call("POST", f"{self._path}/{action}", {"receipts": chunk} | fields)
                for receipt, result in zip(chunk, response["results"], strict=True):
                    if "error" in result and action == "extend":
                        self._claimed.discard(receipt)
                    elif "error" in result:
                        log.warning("%s failed: %s", action, SpillwayError(result["error"]))
            except Exception as error:
                log.warning("%s failed: %s", action, error)
        if action != "extend":
            self._claimed.difference_update(receipts)
