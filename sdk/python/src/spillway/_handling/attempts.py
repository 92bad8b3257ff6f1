"""Calling a handler and reporting its failure, in a consumer or in the target of a trigger."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Self

from .._api.base import log, names_in
from .._runtime import wait_blocking, wait_in_loop
from .._telemetry.tracing import Telemetry
from ..errors import JobCancelledError, new_error
from ..types import Json
from .cancellation import handled_message
from .deliveries import JOBS, RESULTS, Delivery
from .outcomes import (
    NOT_DOWNLOADED,
    DeadLetter,
    DownloadUnavailableError,
    Release,
    Retry,
    Trace,
    completed,
    release_for,
    unwrap,
)
from .received import OTHER_PROCESS, Message
from .results import Result, ResultEncoder, result_of
from .threads import wait_for_threads
from .troubles import note_broken_pools

Invoke = Callable[[Message], Awaitable[object]]  # calls the middleware and the handler
NewEncoder = Callable[[Delivery], ResultEncoder | None]  # None discards the result


class Backoff(NamedTuple):
    """Whether the SDK's default backoff applies to a failed message, instead of the subscription's."""

    is_default: bool = False
    jitter: float = 0

    @classmethod
    def of(cls, subscription_config: Json) -> Self:
        return cls(not subscription_config["backoff"], subscription_config.get("backoff_jitter", 0))


async def call_handler(
    delivery: Delivery, message: Message, invoke: Invoke, telemetry: Telemetry, new_encoder: NewEncoder
) -> BaseException | None:
    """Runs the handler, which `delivery.cancel` can cancel meanwhile, and returns what it has raised.

    A result is encoded before the message's temporary file is removed, because it may be that file.
    """
    delivery.message = message
    if JOBS in delivery.features:
        message._report = partial(report_progress, delivery, os.getpid())
    token = handled_message.set(message)
    try:
        if scope := telemetry.processing(message, delivery.name):
            with scope:
                await invoke_in_time(delivery, message, invoke, new_encoder)
        else:
            await invoke_in_time(delivery, message, invoke, new_encoder)
    except BaseException as error:
        note_broken_pools(error)
        if delivery.task and ends_task(delivery.task, error):
            raise
        if delivery.task:  # the job must keep its claim, slot and file for as long as its work goes on
            await wait_for_threads(error)
        if message._remote and unwrap(error) is message._remote.outage:
            return DownloadUnavailableError(message._remote.outage)
        return error
    finally:
        delivery.message = None
        with suppress(ValueError):  # the garbage collector closes a coroutine in another context
            handled_message.reset(token)
        if message._remote or message._path:
            message._end_handler()
        if delivery.task:
            delivery.task.uncancel()  # the task continues with the next message
    return None


def ends_task(task: asyncio.Task[None], error: BaseException) -> bool:
    """Returns whether an error may come from outside the handler: from Ctrl-C, or from closing its coroutine."""
    if isinstance(error, GeneratorExit):
        return asyncio.current_task(task.get_loop()) is not task
    return isinstance(error, KeyboardInterrupt)


def report_progress(delivery: Delivery, process: int, value: bytes) -> None:
    if process != os.getpid():  # a forked process has no thread that would send it
        raise new_error("unsupported", OTHER_PROCESS)
    if delivery.reporter:
        delivery.reporter.report(delivery, value)
    else:  # only the response to a trigger can carry it
        delivery.progress = value


async def invoke_in_time(delivery: Delivery, message: Message, invoke: Invoke, new_encoder: NewEncoder) -> None:
    """Raises TimeoutError if the handler has exceeded its timeout, whatever it has returned or raised."""
    try:
        if (returned := await invoke(message)) is not None:
            returned = await completed(returned)
        is_result = returned is not None and (RESULTS in delivery.features or isinstance(returned, Result))
        is_wanted = is_result and not delivery.timeout_error and not delivery.job_cancelled
        if is_wanted and (encoder := new_encoder(delivery)):
            await encode_result(delivery, returned, encoder)
    finally:
        if delivery.timeout_error:
            raise delivery.timeout_error


async def encode_result(delivery: Delivery, returned: object, encoder: ResultEncoder) -> None:
    result = result_of(returned, in_job_queue=JOBS in delivery.features, warn=encoder.client._warn_once)
    if not result:
        return
    delivery.encoder = encoder  # before the check, so that no cancellation goes unnoticed
    if delivery.cancelled_at is not None:  # a result that needs no upload can still go with a late ack
        encoder.cancel()
    try:
        delivery.result = await encoder.encode(result, wait_in_loop if delivery.task else wait_blocking)
    except JobCancelledError:  # only here is it about this job: a handler may get it from another
        delivery.job_cancelled = True


def report_failure(
    delivery: Delivery, error: BaseException, path: str, backoff: Backoff, stack_traces: bool, *, is_excused: bool
) -> Release:
    """Logs why a message of the subscription at `path` is not acknowledged, and returns how to release it."""
    name, attempt = delivery.name, delivery.entry["attempt"]
    if isinstance(error, DownloadUnavailableError):  # an outage must not dead-letter a good message
        log.warning("message %s could not be downloaded, and is released uncounted: %s", name, error)
        return NOT_DOWNLOADED
    release = release_for(error, attempt, backoff.is_default, backoff.jitter)
    if release.postponed:
        log.debug("message %s (%s) is postponed by %g s", name, names_in(path), release.delay)
        return release
    trace = Trace.of(error)
    if stack_traces:
        release = release._replace(stack_trace=trace.shortened())
    if is_excused:
        release = release.excused()
    outcome = release.describe(delivery.entry.get("last_attempt", False))
    text = "message %s (%s) failed in attempt %d: %s; %s"
    arguments = name, names_in(path), attempt, release.reason, outcome
    if isinstance(error, Retry | DeadLetter):
        log.warning(text, *arguments)
    elif trace.has_secrets:  # a log's formatter would render the exception itself, unmasked
        log.warning(f"{text}\n%s", *arguments, "\n".join(trace.parts))
    else:
        log.warning(text, *arguments, exc_info=error)
    return release
