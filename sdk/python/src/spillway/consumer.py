"""Handlers on a subscription."""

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
    """Raised by a handler: deliver the message again after this time instead of the subscription's backoff."""

    after: float


class DeadLetter(Exception):
    """Raised by a handler: move the message to the dead-letter topic now."""


class NotRunError(TypeError):
    """The handler returned an awaitable or a generator, so its work has not been done."""


def finish(result: object) -> None:
    """Waits for work that a handler left to another thread, and refuses work that nothing is going to run."""
    while isinstance(result, Future):
        result = result.result()
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()
        raise NotRunError(
            f"the handler returned a {type(result).__name__} object instead of doing its work: "
            "wrap async code in asyncio.run, and do not yield"
        )


def deadline_of(entry: Json, visibility_timeout: float) -> float:
    """Returns the monotonic time at which a message that was just claimed expires, whatever the local clock says."""
    if "expires_at" not in entry:
        return math.inf
    claimed_at = unix_time(entry["claim_expires_at"]) - visibility_timeout
    return time.monotonic() + unix_time(entry["expires_at"]) - claimed_at


@dataclass
class Consumer:
    """Acknowledges a message if `handler` returns, releases it if it raises, and extends its claim meanwhile."""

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
        self._held: set[str] = set()  # receipts to extend
        self._handled: list[str] = []  # receipts to acknowledge
        self._expired: list[Json] = []  # messages to give back
        self._not_run: NotRunError | None = None

    def stop(self) -> None:
        """Makes `run` finish the running handlers, give the other messages back, and return."""
        self._stopping.set()

    def run(self) -> None:
        """Handles messages until `stop`, an error that is not retryable, or the end of a sealed topic.

        Raises TypeError, and gives the message back, if the handler returns an awaitable or a generator.
        """
        config = self.client.call("GET", self._path)["config"]
        timeout, finished = config["visibility_timeout"], Event()

        def every(seconds: float, task: Callable[[], None]) -> None:
            while not finished.wait(seconds):
                task()

        with ExitStack() as stack:  # ends in reverse: handlers finish while their claims are still extended
            stack.callback(self._settle)
            timers = stack.enter_context(ThreadPoolExecutor(2))
            stack.callback(finished.set)
            workers = stack.enter_context(ThreadPoolExecutor(self.concurrency))
            stack.callback(self.stop)
            timers.submit(every, 0.05, self._settle)
            timers.submit(every, timeout / 3, lambda: self._post("extend", [*self._held], visibility_timeout=timeout))
            self._claim(workers, timeout, ordered=config["ordering"] == "key")
        if self._not_run:
            raise self._not_run

    def _claim(self, workers: ThreadPoolExecutor, timeout: float, ordered: bool) -> None:
        request = {"max_messages": self.max_messages, "wait": self.wait, "visibility_timeout": timeout}
        busy: set[Future[None]] = set()
        while not self._stopping.is_set():
            try:
                answer = self.client.call_once("POST", f"{self._path}/claims", request)
            except SpillwayError as error:
                if not error.retryable:
                    raise
                log.warning("claim failed: %s", error)
                self._stopping.wait(error.retry_after or 1)
                continue
            if answer.get("end"):
                return
            groups: dict[bytes | str, list[Json]] = {}
            for entry in answer["messages"]:
                self._held.add(entry["receipt"])
                entry["deadline"] = deadline_of(entry, timeout)
                groups.setdefault((ordered and bytes_of(entry, "key")) or entry["id"], []).append(entry)
            waiting = iter(groups.values())
            try:
                while not self._stopping.is_set() and (group := next(waiting, None)):
                    busy.add(workers.submit(self._work, group))
                    if len(busy) == self.concurrency:
                        busy = wait(busy, return_when=FIRST_COMPLETED).not_done
            finally:
                self._give_back([entry for group in waiting for entry in group])

    def _work(self, group: list[Json]) -> None:
        """Handles messages in order. Those after a failure go back without counting as delivered."""
        while group and group[0]["receipt"] in self._held and not self._stopping.is_set():
            entry = group.pop(0)
            try:
                if self._skip_expired(entry):
                    continue
                message = Message(self.client, entry)
                if self._skip_expired(entry):  # a download takes time
                    continue
                finish(self.handler(message))
                self._handled.append(entry["receipt"])
            except NotRunError as error:  # every message would fail like this, so none uses up a delivery
                self._not_run = error
                self.stop()
                group.insert(0, entry)
            except BaseException as error:
                log.warning("message %s failed", entry["id"], exc_info=not isinstance(error, Retry | DeadLetter))
                reason = str(error).encode(errors="replace")[:256].decode(errors="ignore")
                delay, dead = error.after if isinstance(error, Retry) else None, isinstance(error, DeadLetter)
                self._post("release", [entry["receipt"]], reason=reason, delay=delay, dead_letter=dead)
                break
        self._give_back(group)

    def _skip_expired(self, entry: Json) -> bool:
        """An expired message is given back, not acknowledged, so nothing is lost if the server disagrees."""
        if time.monotonic() < entry["deadline"]:
            return False
        log.warning("message %s expired while it waited for a handler", entry["id"])
        self._expired.append(entry)
        return True

    def _give_back(self, entries: list[Json]) -> None:
        self._post("release", [entry["receipt"] for entry in entries], delay=0, count_delivery=False)

    def _settle(self) -> None:
        self._post("ack", [self._handled.pop() for _ in range(len(self._handled))])
        self._give_back([self._expired.pop() for _ in range(len(self._expired))])

    def _post(self, action: str, receipts: list[str], **fields: object) -> None:
        """A failure is only logged: the claim expires, and the message comes again."""
        for part in (receipts[i : i + MAX_RECEIPTS] for i in range(0, len(receipts), MAX_RECEIPTS)):
            try:
                answer = self.client.call("POST", f"{self._path}/{action}", {"receipts": part} | fields)
                for receipt, result in zip(part, answer["results"], strict=True):
                    if "error" in result and action == "extend":
                        self._held.discard(receipt)
                    elif "error" in result:
                        log.warning("%s failed: %s", action, SpillwayError(result["error"]))
            except Exception as error:
                log.warning("%s failed: %s", action, error)
        if action != "extend":
            self._held.difference_update(receipts)
