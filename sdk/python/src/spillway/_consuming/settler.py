"""The requests that acknowledge and release claims, for consumers and for the targets of triggers."""

import math
import time
from collections.abc import Iterable, Sequence
from functools import partial
from threading import Event

from .._api.base import Call, ThreadedView, backoff_delays, log
from .._handling.deliveries import Delivery
from .._handling.outcomes import UNHANDLED, Release
from .._handling.progress import errors_of, flush_progress, last_progress_fields
from .._handling.result_acks import (
    LOST_CODES,
    REQUEST_BYTES,
    Errors,
    ack_size,
    is_refusal,
    split_by_size,
)
from .._runtime import run_blocking, start_or_call
from .._telemetry.tracing import Telemetry
from .._values.times import to_seconds
from ..errors import (
    RESULT_TOPIC_UNAVAILABLE,
    InvalidArgumentError,
    SpillwayError,
    TooLargeError,
    as_spillway_error,
    is_permanent,
)
from ..types import Json
from .health import RequestStatus

MAX_RECEIPTS = 10_000  # a limit of the server
MIN_CLAIM = 1  # also one
PARALLEL_RELEASES = 8
# A postponement may be lengthened by this fraction of its delay, up to these seconds, so that it can share a request.
POSTPONE_SLACK, MAX_POSTPONE_SLACK = 0.05, 1
MIN_TIMEOUT = 0.25  # of a request that has almost no time left


class Settler:
    """Acknowledges and releases the claims of one subscription. Its methods block, and log the errors that they return.

    A request is retried for the client's `retry_for` or the visibility timeout, whichever is longer, and an ack also
    while its claim lasts. Nothing is retried beyond the monotonic time `cutoff`.
    """

    def __init__(
        self,
        client: ThreadedView,
        path: str,
        visibility_timeout: float,
        status: RequestStatus,
        telemetry: Telemetry,
        cutoff: float = math.inf,
    ) -> None:
        self._client, self._path, self._status, self._telemetry = client, path, status, telemetry
        self.visibility_timeout, self._cutoff = visibility_timeout, cutoff
        self._closed = Event()
        self._request_bytes = REQUEST_BYTES  # lowered when a request with results turns out to be too large

    def send_acks(self, deliveries: list[Delivery]) -> Errors:
        errors = self._settle("ack", deliveries, {})
        log_failures("ack", errors.values())
        return errors

    def send_results(self, deliveries: list[Delivery]) -> Errors:
        """Works like `send_acks`, but leaves refused results and an unavailable result topic to the caller."""
        errors = self._settle("ack", deliveries, {})
        log_failures("ack", [error for delivery, error in errors.items() if not is_about_result(delivery, error)])
        return errors

    def send_releases(self, entries: list[tuple[Delivery, Release]]) -> Errors:
        """Coalesces releases into one request for each reason and delay."""
        flush_progress([delivery for delivery, _ in entries], self._cutoff)
        groups = group_releases(entries)
        unhandled = groups.pop(UNHANDLED, [])
        errors: Errors = {}
        for chunk in chunks(list(groups.items()), PARALLEL_RELEASES):
            requests = [start_or_call(partial(self._send_release, *group)) for group in chunk]
            for request in requests:
                errors |= request.result()
        # These come last, because they may follow a failed message of their key.
        return errors | self._send_release(UNHANDLED, unhandled)

    def _send_release(self, release: Release, deliveries: list[Delivery]) -> Errors:
        if release.expires:
            errors = self._settle("extend", deliveries, {"visibility_timeout": MIN_CLAIM})
        else:
            errors = self._settle("release", deliveries, release.fields())
        if release.dead_letter:
            refused = [d for d, error in errors.items() if is_permanent(error) and error.code not in LOST_CODES]
            for delivery in refused:
                error = errors.pop(delivery)
                text = "message %s is retried after the backoff, because DeadLetter was refused: %s"
                log.error(text, delivery.name, error)
            errors |= self._settle("release", refused, release._replace(dead_letter=False).fields())
        log_failures("release", errors.values())
        return errors

    def _settle(self, action: str, deliveries: list[Delivery], fields: Json) -> Errors:
        """Acks or releases claims with retries, and returns the errors that remain."""
        if not deliveries or self._closed.is_set():
            return {}
        started = time.monotonic()
        deadline = started + max(to_seconds(self._client.retry_for), self.visibility_timeout)
        rejected: Errors = {}
        pending = deliveries
        for attempt, delay in enumerate(backoff_delays()):
            timeout = clamp(self._cutoff - time.monotonic(), MIN_TIMEOUT, clamp(self.visibility_timeout / 4, 2, 30))
            errors = self._request(action, pending, fields, timeout)
            rejected |= {delivery: error for delivery, error in errors.items() if ends_retries(delivery, error)}
            pending = [delivery for delivery in errors if delivery not in rejected]
            now = time.monotonic()
            is_claimed = action == "ack" and any(not d.lost and d.claim_ends > now for d in pending)
            if not pending or self._closed.is_set() or (now > deadline and not is_claimed):
                break
            error = errors[pending[0]]
            if time.monotonic() + error.retry_after + delay > self._cutoff:
                break
            self._status.fail(action, error)
            if attempt == 0:
                self._client._log_retry(action, error)
            if self._closed.wait(error.retry_after + delay):
                break
        self._status.clear(action)
        errors |= rejected
        if action != "extend":
            self._telemetry.settled(action, deliveries, time.monotonic() - started, next(iter(errors.values()), None))
        return {} if self._closed.is_set() else errors  # the stop has already reported these messages

    def _request(self, action: str, deliveries: list[Delivery], fields: Json, timeout: float) -> Errors:
        """Acks, extends or releases claims in a single attempt, and returns the errors."""
        errors: Errors = {}
        for chunk in chunks(deliveries, MAX_RECEIPTS):
            for part in split_by_size(chunk, self._request_bytes) if action == "ack" else [chunk]:
                errors |= self._send_request(action, part, fields, timeout)
        return errors

    def _send_request(self, action: str, deliveries: list[Delivery], fields: Json, timeout: float) -> Errors:
        request: Json = {"receipts": receipts_of(deliveries)} | fields
        attached = attachments_of(deliveries) if action == "ack" else {}
        call = Call("POST", f"{self._path}/{action}", request | attached, timeout=timeout)
        try:
            response, _ = run_blocking(self._client._attempt(call))
            return errors_of(deliveries, response["results"])
        except Exception as error:
            failure = as_spillway_error(error)
        if attached and len(deliveries) > 1 and isinstance(failure, TooLargeError | InvalidArgumentError):
            # Smaller requests pass a proxy's lower limit, and keep one invalid result from failing the others.
            if isinstance(failure, TooLargeError):
                self._request_bytes = min(self._request_bytes, sum(map(ack_size, deliveries)) // 2)
            first, second = deliveries[: len(deliveries) // 2], deliveries[len(deliveries) // 2 :]
            return self._request(action, first, fields, timeout) | self._request(action, second, fields, timeout)
        return dict.fromkeys(deliveries, failure)


def attachments_of(deliveries: list[Delivery]) -> Json:
    results = results_of(deliveries)
    return ({"results": results} if results else {}) | last_progress_fields(deliveries)


def group_releases(entries: list[tuple[Delivery, Release]]) -> dict[Release, list[Delivery]]:
    """Groups the releases that can share a request.

    The delays of postponements differ slightly if handlers compute them from one due time. Such messages get the
    longest of their delays, so that none returns early.
    """
    shared: dict[float | None, float] = {}
    longest = math.inf
    for delay in sorted({release.delay or 0 for _, release in entries if release.postponed}, reverse=True):
        if longest - delay > min(delay * POSTPONE_SLACK, MAX_POSTPONE_SLACK):
            longest = delay
        shared[delay] = longest
    groups: dict[Release, list[Delivery]] = {}
    for delivery, release in entries:
        key = release._replace(delay=shared[release.delay]) if release.postponed else release
        groups.setdefault(key, []).append(delivery)
    return groups


def receipts_of(deliveries: Sequence[Delivery]) -> list[str]:
    return [delivery.entry["receipt"] for delivery in deliveries]


def results_of(deliveries: Sequence[Delivery]) -> list[Json]:
    return [{"receipt": d.entry["receipt"]} | d.result.fields for d in deliveries if d.result]


def ends_retries(delivery: Delivery, error: SpillwayError) -> bool:
    """The caller waits for a result topic itself, because that may take longer than any period of retries."""
    return is_about_result(delivery, error) or is_permanent(error)


def is_about_result(delivery: Delivery, error: SpillwayError) -> bool:
    return delivery.result is not None and (error.code == RESULT_TOPIC_UNAVAILABLE or is_refusal(error))


def log_failures(action: str, errors: Iterable[SpillwayError]) -> None:
    for text in dict.fromkeys(map(str, errors)):
        log.warning("%s failed: %s", action, text)


def chunks[T](items: list[T], size: int) -> list[list[T]]:
    return [items[start : start + size] for start in range(0, len(items), size)]


def clamp(value: float, low: float, high: float) -> float:
    return min(max(value, low), high)
