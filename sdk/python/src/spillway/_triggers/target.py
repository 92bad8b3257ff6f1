"""What LambdaHandler and Webhook share: their options, and running an asynchronous trigger's job."""

import inspect
import math
import os
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from dataclasses import KW_ONLY, dataclass
from functools import partial
from threading import Event
from typing import Any

from .._api.base import ThreadedView, backoff_delays, log, names_in, subscription_route
from .._api.environment import environment_endpoint
from .._bodies.downloads import Origin
from .._consuming.claims import EXCUSE_INTERVAL
from .._consuming.health import RequestStatus
from .._consuming.settler import Settler
from .._handling.attempts import Backoff, Invoke, NewEncoder, report_failure
from .._handling.cancellation import Stopping
from .._handling.deliveries import JOBS, Delivery
from .._handling.isolation import ISOLATION_TICK, RUNS_ALONE, isolation, wait_a_tick
from .._handling.middleware import AsyncChain, AsyncMiddleware, Chain, Handler, Middleware
from .._handling.outcomes import (
    INTERRUPTED,
    UNHANDLED,
    DeadLetter,
    Postpone,
    Release,
    reason_of,
    unwrap,
)
from .._handling.progress import Reporter, flush_progress
from .._handling.result_acks import ENDED_CODES, is_refusal, warn_blocked
from .._handling.results import ResultEncoder
from .._handling.troubles import GIVE_BACK_DELAY, STILL_RUNNING, FolderTroubles, broke_before, broken_pools
from .._handling.workers import StillRunningError, StoppedError
from .._jobs.jobs import JobReference, StartedJob, start_job
from .._runtime import new_lock, start_or_call, wait_blocking, wait_in_loop
from .._telemetry.tracing import Telemetry
from .._values.encoding import wrong_type
from ..client import AsyncClient, Client
from ..errors import RESULT_TOPIC_UNAVAILABLE, SpillwayError, new_error
from .events import Record
from .handler_calls import SET_ADDRESS, Deadline, HandlerCall, Watchdog

FUNCTION_RETRY_PERIOD = 20  # a function pays for waiting, so it retries a settle only this long, or for `retry_for`
MIN_BLOCKED_CLAIM = 30  # well above the longest backoff, so that a claim lasts until the next attempt to store a result


@dataclass(eq=False)
class Target:
    """The options of LambdaHandler and Webhook."""

    handler: Handler
    """A function or an async function that takes a Message, as for a consumer."""
    _: KW_ONLY
    client: Client | AsyncClient | None = None
    """Either kind serves any handler. By default, SPILLWAY_ENDPOINT and SPILLWAY_TOKEN configure one."""
    middleware: Sequence[Middleware] | Sequence[AsyncMiddleware] = ()
    """Functions `(message, next)` around the handler, outermost first. They are async if the handler is."""
    stack_traces: bool = True
    """Whether a dead letter keeps the traceback of its last failure."""
    download: bool = True
    """Whether a body that is delivered by reference is downloaded before the handler starts, or when it is read."""

    def __post_init__(self) -> None:
        if not callable(self.handler):
            raise wrong_type("handler", "a function", self.handler)
        if not isinstance(self.client, Client | AsyncClient | None):
            raise wrong_type("client", "a Client or an AsyncClient", self.client)
        self._is_async = is_async(self.handler)
        if not self._is_async and any(map(is_async, self.middleware)):
            raise TypeError("an async middleware needs a handler that is defined with async def")
        if not self.client and environment_endpoint():
            self.client = Client()
        # Requests run in threads, so they depend on no event loop. Without an address, the view only downloads bodies.
        self._view = ThreadedView(self.client or Client())
        middleware: Sequence[Any] = self.middleware
        handler: Any = self.handler
        self._invoke: Invoke = (
            AsyncChain(handler, middleware, self._view._warn_once).invoke
            if self._is_async
            else Chain(handler, middleware).invoke
        )
        self._watchdog = Watchdog()
        self._stopping = Stopping()
        self._folder = FolderTroubles()
        self._running: dict[tuple[str, str, str], HandlerCall] = {}  # by topic, subscription and message
        self._reporters_lock = new_lock()
        self._reporters: dict[tuple[int, str], Reporter] = {}  # by process and subscription, while it has jobs

    @contextmanager
    def _reporting(self, record: Record, deliveries: list[Delivery]) -> Iterator[None]:
        """Adds the jobs of an event to those of its queue that are running, so that they all share their requests."""
        if JOBS not in record.features or not self.client:
            yield
            return
        key = os.getpid(), path_of(record)
        with self._reporters_lock:
            if not (reporter := self._reporters.get(key)):
                reporter = self._reporters[key] = Reporter(self._view, path_of(record), set())
            reporter.held.update(deliveries)
        try:
            reporter.watch(deliveries)
            yield
        finally:
            with self._reporters_lock:
                reporter.held.difference_update(deliveries)
                if not reporter.held:
                    self._reporters.pop(key).close()

    async def _run(self, call: HandlerCall, new_encoder: NewEncoder) -> BaseException | None:
        """Runs the handler. The coroutine needs an event loop only if the handler is async."""
        topic, subscription = call.record.topic, call.record.subscription
        origin = Origin(self._view, topic, subscription) if self.client else Origin(self._view)
        telemetry = Telemetry(self._view, topic, subscription)
        key = topic, subscription, call.delivery.entry["id"]
        if self._running.setdefault(key, call) is not call:
            return StillRunningError()
        try:
            if call.needs_checks():
                self._watchdog.add(call)
            in_loop, lazy = self._is_async, not self.download
            return await call.run(origin, self._invoke, telemetry, new_encoder, in_loop=in_loop, lazy=lazy)
        finally:
            self._watchdog.remove(call)
            del self._running[key]

    def _release_after(self, call: HandlerCall, error: BaseException) -> Release:
        """Reports a failure. A target cannot end, so it gives a job back for as long as its own trouble lasts."""
        delivery, name = call.delivery, call.delivery.name
        if isinstance(error, StillRunningError):
            log.warning(STILL_RUNNING, name)
            return Release(GIVE_BACK_DELAY)
        cause: BaseException | None = self._folder.find(delivery.entry["id"], error, is_alone=not self._running)
        if not cause and (broken := broken_pools(error)) and broke_before(broken, delivery):
            cause = broken[0]
        if cause:
            reason = reason_of(cause)
            log.error("message %s is given back uncounted, because this process cannot run it: %s", name, reason)
            return Release(GIVE_BACK_DELAY, reason, is_excused=True)
        is_excused = bool(self._stopping) and not delivery.is_to_blame
        # The server has a default backoff for triggers.
        path = path_of(call.record)
        return report_failure(delivery, error, path, Backoff(), self.stack_traces, is_excused=is_excused)

    def _settler(self, record: Record, retry_period: float, cutoff: float) -> Settler:
        telemetry = Telemetry(self._view, record.topic, record.subscription)
        return Settler(self._view, path_of(record), retry_period, RequestStatus(), telemetry, cutoff)


class JobRun:
    """The event of an asynchronous trigger. Call `start`, then `run`, and pass its result to `finish`."""

    has_lost_turn = False  # it is given back, because another message of the process runs alone first

    def __init__(self, target: Target, record: Record, deadline: Deadline) -> None:
        self._target, self._record, self._deadline = target, record, deadline
        self._call = HandlerCall(record, deadline, target._stopping)
        self._call.on_overdue = self.abandon
        self.deliveries = [self._call.delivery]
        self._stopped = Event()
        self._until_finished = ExitStack()
        self._announcing: Future[None] = Future()
        self._announcing.set_result(None)
        self._report_blocked = blocked_reporter(record)
        self._lock = new_lock()  # guards the fields below, and is held during the settle, so that `finish` waits for it
        self._is_finished = False
        self._failure: SpillwayError | None = None

    def start(self, retry_until: float) -> bool:
        """Returns False if the handler must not run, because the event is a duplicate or has come too late."""
        record, entry = self._record, self._record.entry
        if not self._target.client:
            raise new_error("invalid_argument", f"the jobs of an asynchronous trigger need {SET_ADDRESS}")
        assert record.job_timeout
        offered = JobReference(record.topic, record.subscription, entry["receipt"])
        started = start_job(self._target._view, offered, record.job_timeout, "reference" in entry, retry_until)
        if not started:
            log.info("message %s is skipped, because its event is a duplicate or late", self._call.delivery.name)
            return False
        self._call.job, fields = started
        self._call.job.on_cancelled = self._call.cancel_job
        self._call.delivery.job_cancelled = fields.pop("cancelled", False)
        entry.pop("reference", None)  # the event's URL may have expired, and is not to be trusted
        entry.update(fields)
        self._until_finished.enter_context(self._target._reporting(record, self.deliveries))
        return True

    async def wait_until_alone(self, is_stopping: Callable[[], bool]) -> None:
        """Extends the claim meanwhile. After a stop or the end of the claim, `run` does not call the handler."""
        job, delivery, timeout = self._call.job, self._call.delivery, self._record.job_timeout
        assert job and timeout
        log.warning(RUNS_ALONE, delivery.name, names_in(path_of(self._record)))
        started = extended_at = time.monotonic()
        while not isolation.try_start(delivery, self._target._view._warn):
            self.has_lost_turn = not isolation.has_turn(delivery)
            if is_stopping() or self.has_lost_turn:
                self.stop()
                return
            if job.lost or delivery.job_cancelled or time.monotonic() >= job.claim_ends:
                return
            if time.monotonic() - extended_at >= timeout / 3:
                extended_at = time.monotonic()
                await self._extend(job, timeout)
            if not job.excused and time.monotonic() - started >= EXCUSE_INTERVAL:
                await self._set_excuse(job, True)  # a crash during the wait must not use up its last attempt
            await wait_a_tick(in_loop=self._target._is_async)
        if time.monotonic() - started >= ISOLATION_TICK:  # the handler gets its whole time
            await self._extend(job, timeout)
        while job.excused is not False and time.monotonic() < job.claim_ends and not is_stopping():
            await self._set_excuse(job, False)
            await wait_a_tick(in_loop=self._target._is_async)

    async def _set_excuse(self, job: StartedJob, excused: bool) -> None:
        sending = start_or_call(partial(job.set_excuse, excused))
        await (wait_in_loop if self._target._is_async else wait_blocking)(sending, None)

    def announce_stop(self) -> None:
        """Excuses the job unless it had timed out before, so that a kill costs it no attempt. Call it repeatedly."""
        job = self._call.job
        if job and not (job.handed_off or job.excused or self._call.delivery.is_to_blame) and self._announcing.done():
            if reporter := self._call.delivery.reporter:
                reporter.hurry()
            self._announcing = start_or_call(partial(job.set_excuse, True))

    async def _extend(self, job: StartedJob, seconds: float) -> None:
        extending = start_or_call(partial(job.extend, seconds))
        await (wait_in_loop if self._target._is_async else wait_blocking)(extending, None)
        if error := extending.exception():
            log.warning("extend failed: %s", error)

    async def run(self) -> BaseException | None:
        return await self._target._run(self._call, self._new_encoder)

    def _new_encoder(self, _: Delivery) -> ResultEncoder | None:
        job = self._call.job
        assert job
        if job.handed_off:
            self._target._view._warn_once("the result of a job that was handed off is ignored: pass it to ack_job")
            return None
        return ResultEncoder(self._target._view, job.reference, on_blocked=self._keep_claim)

    def _keep_claim(self, error: SpillwayError) -> None:
        """Extends the claim of a job whose result has to wait for the result topic."""
        job, timeout = self._call.job, self._record.job_timeout
        assert job and timeout
        self._report_blocked(error)
        seconds = max(timeout, MIN_BLOCKED_CLAIM)
        if job.claim_ends - time.monotonic() < seconds * 2 / 3:
            try:
                job.extend(seconds)
            except SpillwayError as failure:
                log.warning("extend failed: %s", failure)
        self._call.delivery.claim_ends = job.claim_ends

    def may_be_excused(self, error: BaseException | None) -> bool:
        """Returns whether a stop would keep the handler's error from counting."""
        delivery = self._call.delivery
        if error is None or isinstance(error, StoppedError) or delivery.is_to_blame or delivery.job_cancelled:
            return False
        return not isinstance(unwrap(error), DeadLetter | Postpone)

    def stop(self) -> None:
        """Cancels the handler, so that the job is released without counting the delivery."""
        self._stopped.set()
        self._call.stop()

    def abandon(self, error: BaseException) -> None:
        """Releases the job of a cancelled handler that has not returned, because the process is about to end."""
        if self._call.delivery.message:
            log.warning("the handler of message %s has not returned, and is left running", self._call.delivery.name)
        self.finish(self._call.delivery.timeout_error or error)

    def finish(self, error: BaseException | None) -> SpillwayError | None:
        """Settles a started job, at most once, and returns the error if Spillway could not be told. It blocks."""
        with self._lock:
            if self._call.job and not self._is_finished:
                self._is_finished = True
                with self._until_finished:
                    self._failure = self._settle(error)
            return self._failure

    def _settle(self, error: BaseException | None) -> SpillwayError | None:
        job, delivery = self._call.job, self._call.delivery
        assert job
        if job.lost:
            log.warning("message %s was abandoned, because its claim was lost", delivery.name)
            return None
        if error is None and job.handed_off:
            flush_progress([delivery], self._deadline.ends)
            return None
        if delivery.job_cancelled:  # a plain ack frees the place of its key
            error = delivery.result = None
        cutoff, delivery.claim_ends = self._deadline.ends, job.claim_ends
        retry_period = job.claim_ends - time.monotonic() if cutoff == math.inf else FUNCTION_RETRY_PERIOD
        settler = self._target._settler(self._record, retry_period, cutoff)
        if error is None and delivery.result:
            failure = self._send_result(settler)
        elif error is None:
            failure = settler.send_acks([delivery]).get(delivery)
        else:
            failure = settler.send_releases([(delivery, self._release_after(error))]).get(delivery)
        return None if failure and failure.code in ENDED_CODES else failure

    def _send_result(self, settler: Settler) -> SpillwayError | None:
        """Waits for an unavailable result topic until a stop, or until the function's time ends."""
        delivery, delays = self._call.delivery, backoff_delays()
        while (error := settler.send_results([delivery]).get(delivery)) and error.code == RESULT_TOPIC_UNAVAILABLE:
            self._keep_claim(error)
            delay = error.retry_after + next(delays)
            if time.monotonic() + delay >= self._deadline.cancel_at or self._stopped.wait(delay):
                log.warning("message %s is released without using up an attempt: %s", delivery.name, error)
                return settler.send_releases([(delivery, UNHANDLED)]).get(delivery)
        if error and is_refusal(error):
            path, is_excused = path_of(self._record), bool(self._target._stopping)
            release = report_failure(delivery, error, path, Backoff(), stack_traces=False, is_excused=is_excused)
            return settler.send_releases([(delivery, release)]).get(delivery)
        return error

    def _release_after(self, error: BaseException) -> Release:
        if isinstance(error, StoppedError):
            return UNHANDLED if self._call.delivery.cancelled_at is None else INTERRUPTED
        return self._target._release_after(self._call, error)


def blocked_reporter(record: Record) -> Callable[[SpillwayError], None]:
    """Returns a function that warns about an unavailable result topic only once."""
    has_warned = False

    def report(error: SpillwayError) -> None:
        nonlocal has_warned
        if not has_warned:
            has_warned = True
            warn_blocked(path_of(record), error)

    return report


def path_of(record: Record) -> str:
    return subscription_route(record.topic, record.subscription)


def is_async(function: object) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)
