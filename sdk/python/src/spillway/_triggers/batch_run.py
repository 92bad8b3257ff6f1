"""Running the batch of a synchronous trigger, whose response has the outcome of every message."""

import json
import time
from functools import partial

from .._api.base import log, names_in
from .._bodies.sources import INLINE_BYTES
from .._handling.deliveries import Delivery
from .._handling.isolation import RUNS_ALONE, isolation, wait_a_tick
from .._handling.outcomes import EXCUSED, REASON_POSTPONED, UNHANDLED, Release
from .._handling.result_acks import REQUEST_BYTES, result_size
from .._handling.results import EncodedResult, ResultEncoder
from .._handling.workers import StoppedError
from .._jobs.jobs import JobReference
from .._runtime import in_thread
from ..types import Json
from .events import Record
from .handler_calls import SET_ADDRESS, Deadline, HandlerCall
from .target import Target, blocked_reporter, path_of

BATCH_ISOLATION_WAIT = 5  # waiting to be alone uses up the trigger's timeout, which nothing can extend
RESPONSE_BYTES = 11 << 19  # leaves a margin to the limit of 6 MiB
RELEASE_NAMES = {
    "delay": "delay",
    "count_delivery": "countDelivery",
    "dead_letter": "deadLetter",
    "reason": "reason",
    "stack_trace": "stackTrace",
}


class BatchRun:
    """The event of a synchronous trigger, which settles the messages according to the response."""

    def __init__(self, target: Target, records: list[Record], deadline: Deadline) -> None:
        self._target, self._deadline = target, deadline
        self._calls = [HandlerCall(record, deadline, target._stopping) for record in records]
        self.deliveries = [call.delivery for call in self._calls]
        self._results: list[Json] = []
        self._results_size = 0
        self._report_blocked = blocked_reporter(records[0])

    async def wait_until_alone(self, holder: Delivery) -> None:
        log.warning(RUNS_ALONE, holder.name, names_in(path_of(self._calls[0].record)))
        ends = time.monotonic() + BATCH_ISOLATION_WAIT
        while not isolation.try_start(holder, self._target._view._warn):
            if time.monotonic() >= ends or not isolation.has_turn(holder):  # a batch cannot be given back
                isolation.start(holder)
                return
            await wait_a_tick(in_loop=self._target._is_async)

    def stop(self) -> None:
        """Cancels the running handler, and skips the later messages. Any thread may call it."""
        for call in reversed(self._calls):
            call.stop()

    async def run(self, failure_grace: float = 0) -> Json:
        """Handles the messages one after another, and returns the response.

        The failures count only if no stop has begun `failure_grace` seconds after the last one.
        """
        with self._target._reporting(self._calls[0].record, self.deliveries):
            return await self._run(failure_grace)

    async def _run(self, failure_grace: float) -> Json:
        failed: list[Delivery] = []
        failed_keys: set[bytes] = set()
        releases: dict[Delivery, Release] = {}
        excusable: list[Delivery] = []
        is_stopped, grace_ends = False, 0.0
        for call in self._calls:
            delivery = call.delivery
            is_cut_off = is_stopped or time.monotonic() >= self._deadline.cancel_at
            if is_cut_off or delivery.key in failed_keys:
                failed.append(delivery)
                if is_cut_off:
                    releases[delivery] = UNHANDLED
                continue
            error = await self._target._run(call, self._new_encoder)
            if isinstance(error, KeyboardInterrupt):  # the handler has run in the main thread
                raise error
            if delivery.job_cancelled:  # the trigger then acknowledges it, which frees the place of its key
                error = delivery.result = None
            is_stopped = isinstance(error, StoppedError)
            if error is None:
                delivery.succeeded = True
                if delivery.result:
                    self._results.append(result_entry(delivery.entry["id"], delivery.result))
                    self._results_size += result_size(delivery)
                continue
            failed.append(delivery)
            if delivery.key:
                failed_keys.add(delivery.key)
            if not is_stopped:
                releases[delivery] = self._target._release_after(call, error)
                if releases[delivery].can_be_excused and not delivery.is_to_blame:
                    excusable.append(delivery)
                    grace_ends = time.monotonic() + failure_grace
        if excusable and await self._stops_by(grace_ends):
            for delivery in excusable:
                log.warning("message %s has failed, but %s", delivery.name, EXCUSED)
                releases[delivery] = releases[delivery].excused()
        response = {
            "batchItemFailures": [{"itemIdentifier": delivery.entry["id"]} for delivery in failed],
            "spillwayResults": self._results,
            "spillwayReleases": [release_entry(delivery, release) for delivery, release in releases.items()],
            "spillwayProgress": [progress_entry(d, value) for d in self.deliveries if (value := d.last_progress)],
        }
        shorten(response)
        return {name: entries for name, entries in response.items() if entries or name == "batchItemFailures"}

    async def _stops_by(self, ends: float) -> bool:
        stopping, seconds = self._target._stopping, ends - time.monotonic()
        if stopping or seconds <= 0:
            return stopping.is_set()
        return await in_thread(partial(stopping.wait, seconds)) if self._target._is_async else stopping.wait(seconds)

    def _new_encoder(self, delivery: Delivery) -> ResultEncoder:
        """A small result is uploaded too, once the response has no room for it."""
        record = self._calls[0].record
        job = JobReference(record.topic, record.subscription, delivery.entry["receipt"])
        room = max(REQUEST_BYTES - self._results_size, 0) * 3 // 4  # the response has it in base64
        refusal = None if self._target.client else f"that needs {SET_ADDRESS}"
        return ResultEncoder(self._target._view, job, min(room, INLINE_BYTES), self._report_blocked, refusal)


def result_entry(message_id: str, result: EncodedResult) -> Json:
    """Returns a result as an entry of `spillwayResults`."""
    names = {"body_base64": "bodyBase64", "object": "object", "headers": "headers"}
    return {"itemIdentifier": message_id} | {names[name]: v for name, v in result.fields.items() if name in names}


def release_entry(delivery: Delivery, release: Release) -> Json:
    """Returns an entry of `spillwayReleases`. It has a stack trace only if a dead letter will keep that."""
    if not (release.dead_letter or delivery.entry.get("last_attempt")):
        release = release._replace(stack_trace=None)
    fields = {RELEASE_NAMES[name]: value for name, value in release.fields().items() if value is not None}
    if not release.dead_letter:
        fields.pop("deadLetter", None)
    return {"itemIdentifier": delivery.entry["id"]} | fields


def progress_entry(delivery: Delivery, value: bytes) -> Json:
    return {"itemIdentifier": delivery.entry["id"], "value": json.loads(value)}


def shorten(response: dict[str, list[Json]]) -> None:
    """Drops stack traces, progress and reasons, in that order, until the response is within its limit."""
    releases, progress = response["spillwayReleases"], response["spillwayProgress"]
    if not releases and not progress:  # the results have a limit of their own
        return
    excess = len(json.dumps(response)) - RESPONSE_BYTES
    for entry in releases:
        if excess > 0 and "stackTrace" in entry:
            excess -= len(json.dumps(entry.pop("stackTrace")))
    while excess > 0 and progress:
        excess -= len(json.dumps(progress.pop()))
    for entry in releases:
        if excess > 0 and entry.get("reason", REASON_POSTPONED) != REASON_POSTPONED:
            excess -= len(json.dumps(entry.pop("reason")))
