"""Claiming messages when handlers can take them, and passing them to handlers in the order of their keys."""

import asyncio
import math
import time
from collections.abc import Callable
from concurrent.futures import Future

from .._api.base import BaseClient, ThreadedView, log, names_in, subscription_route
from .._bodies.downloads import Origin
from .._handling.attempts import Backoff, Invoke, call_handler
from .._handling.cancellation import Stopping
from .._handling.deliveries import OVERDUE_GRACE, Delivery, WaitingQueue
from .._handling.isolation import RUNS_ALONE, Member, isolation
from .._handling.outcomes import FAILURE_GRACE, DownloadUnavailableError, NotRunError, Release
from .._handling.progress import flush_progress
from .._handling.received import Message, receive, receive_inline, remote_body
from .._handling.results import ResultEncoder
from .._handling.workers import StillRunningError, StoppedError, Workers, pause
from .._jobs.jobs import JobReference
from .._runtime import Wakeup, new_lock, start_thread, wait_blocking, wait_in_loop
from .._telemetry.tracing import Telemetry
from ..errors import SpillwayError, as_spillway_error, is_permanent, is_wait_refused
from ..types import Json
from .claim_size import ClaimSizer
from .claims import Claimed, Claims, Poll
from .failures import Failures
from .give_back import CHECKS_PER_HORIZON, stale_after, starves_other_keys
from .health import RequestStatus
from .poll_schedule import PollSchedule
from .run_alone import wait_until_alone
from .settings import Settings
from .settler import MAX_RECEIPTS

YIELD_INTERVAL = 0.005
MAX_CHECK_INTERVAL = 0.25
# How long a claim waits for the last handlers of a batch, in order to carry their acks: normally, and where the
# deployment announces that requests cost money.
CLAIM_LINGER, CLAIM_LINGER_METERED = 0.005, 0.1


class Dispatcher:
    """The claim loop fills the waiting queue, workers empty it, and the supervisor calls `check` periodically."""

    def __init__(
        self,
        client: BaseClient,
        view: ThreadedView,
        settings: Settings,
        config: Json,
        invoke: Invoke,
        workers: Workers,
        status: RequestStatus,
        supervisor: Wakeup,
    ) -> None:
        self._client, self._settings, self._invoke, self._workers = client, settings, invoke, workers
        self._status, self._supervisor = status, supervisor
        self._path = subscription_route(settings.topic, settings.subscription)
        self._origin = Origin(client, settings.topic, settings.subscription)
        backoff = Backoff.of(config) if settings.default_backoff else Backoff()
        self._failures = Failures(self._path, backoff, settings.stack_traces, self._stop_starting)
        self._telemetry = Telemetry(client, settings.topic, settings.subscription)
        self.claims = Claims(view, self._path, config, status, self._telemetry, self._on_settled, self._on_refused)
        self.stopping = False  # no further claim or handler starts
        self.stop_event = Stopping()  # tells the handlers so
        self.aborted = False  # the running handlers are cancelled too
        self.error: BaseException | None = None
        self._changed = Wakeup()  # wakes the claim loop
        self._settled_since_claim = False
        self._last_had_result = False  # of the latest handler that has succeeded
        self._yield_at = 0.0
        self._member = Member(self, self._make_way, self.wake)

        self._lock = new_lock()  # guards the fields below, and the decision to ack or release a delivery
        self._sizer = ClaimSizer(settings.concurrency, config["visibility_timeout"])
        self._waiting = WaitingQueue()
        self._active: dict[Delivery, float] = {}  # with the monotonic time at which a worker took each
        self._active_by_id: dict[str, Delivery] = {}  # the earliest delivery of each of their messages
        self._is_claiming = False  # from the start of a claim until its messages have been queued
        self._ended_poll: Poll | None = None
        self._isolated: Delivery | None = None  # set while a delivery of this dispatcher has a turn to run alone
        self._worker_count = 0  # includes the workers that are about to take a delivery

    def stop(self, *, excuses: bool = True) -> None:
        """Takes no lock, because a signal handler may call it. A stop that a job has caused excuses no failure."""
        if excuses:
            self.claims.begin_excusing()
        self.stopping = True
        self.stop_event.announce()
        self._changed.set()
        self._supervisor.set()

    def wake(self) -> None:
        self._changed.set()

    def fail(self, error: BaseException, *, excuses: bool = True) -> None:
        self.error = self.error or error
        self.stop(excuses=excuses)

    def _stop_starting(self) -> None:
        self.stop(excuses=False)

    def counts(self) -> tuple[int, int]:
        """Returns the numbers of active and waiting messages."""
        return len(self._active), len(self._waiting)

    def is_idle(self) -> bool:
        with self._lock:
            return not self._active

    def is_stalled(self) -> bool:
        return self.cancelled_count() >= self._settings.concurrency

    def cancelled_count(self) -> int:
        """Returns the number of handlers that have been cancelled and have not returned."""
        return sum(d.is_overdue() for d in self._active.copy())

    # Claiming

    def claim_loop(self) -> None:
        schedule = PollSchedule(self._settings.wait)
        while not self.stopping:
            if not self._needs_messages():
                self._changed.wait()
                continue
            self._linger()
            claimed = self._claim(schedule)
            announced, pause_after = self.claims.announced_pause, self.claims.pause_after
            more = claimed.more or claimed.needs_slots
            schedule.record_response(len(claimed.deliveries), more, announced, pause_after, time.monotonic())
            self.claims.is_metered = schedule.is_metered
            self._enqueue(claimed.deliveries)
            if claimed.end:
                self.stop()
            if claimed.was_long_poll and not claimed.deliveries and not more and not schedule.is_metered:
                # The jobs after a quiet period may be slow, so measure again unless requests must be saved.
                with self._lock:
                    self._sizer.reset()
            # Settling a message may make the next one of its key available, so it ends the pause.
            self._pause(schedule.pause, until=lambda: self._settled_since_claim or bool(self.claims.acks))

    def _needs_messages(self) -> bool:
        """Waiting until no message is ready bounds memory, because the server limits the bytes of each response."""
        concurrency = self._settings.concurrency
        releases_keep_up = not self.claims.has_release_backlog(concurrency)
        with self._lock:
            has_free_slot = not self._waiting.ready and self._worker_count < concurrency
        return has_free_slot and releases_keep_up and not self.claims.results.is_backed_up()

    def _linger(self) -> None:
        """Waits briefly for handlers that are about to finish, unless they return results, which no claim carries."""
        if self._last_had_result and not self.claims.is_metered:
            return
        linger = CLAIM_LINGER_METERED if self.claims.is_metered else CLAIM_LINGER

        def all_are_slow() -> bool:
            with self._lock:
                return sum(age > linger for age in self._ages(time.monotonic())) == self._worker_count

        if self._sizer.estimate(time.monotonic()) <= self._sizer.horizon:
            self._pause(linger, until=all_are_slow)

    def _claim(self, schedule: PollSchedule) -> Claimed:
        """Retries a claim until it succeeds, the server rejects it for good, or the consumer stops."""
        while True:
            with self._lock:  # a stop either prevents this claim, or finds its poll after `release_waiting`
                if self.stopping:
                    return Claimed([], more=False, end=False)
                poll = None
                if not self._is_paused() and not self._expects_late_ack(time.monotonic()):
                    size = self._claim_size(time.monotonic())
                    poll = self._begin_claim(schedule.wait)
                self._is_claiming = poll is not None
            if not poll:
                self._changed.wait(MAX_CHECK_INTERVAL)
                continue
            self._settled_since_claim = False
            try:
                claimed = self._send_claim(poll, size)
            except Exception as cause:
                self._is_claiming = False
                error = as_spillway_error(cause)
                if is_permanent(error):
                    raise
                if is_wait_refused(error):
                    self._status.clear("claim")
                else:
                    self._status.fail("claim", error)
                    if not self.stopping:
                        log.warning("claim failed: %s (%s)", error, names_in(self._path))
                schedule.record_failure(error.retry_after)
                self._pause(schedule.pause)
            else:
                self._status.clear("claim")
                return claimed

    def _expects_late_ack(self, now: float) -> bool:
        """Returns whether a handler runs on after the process was too busy to extend its claim.

        A claim would get that message again and invalidate the handler's receipt, on every attempt. The consumer
        therefore waits for the handler, for up to another visibility timeout, and then for the ack of its result.
        """
        return self.claims.results.has_late() or any(
            d.claim_ends <= now < (d.cancelled_at or now) + self.claims.visibility_timeout
            and d.started_at
            and not (d.extension_failed or d.timeout_error or d.has_seen_cancellation())
            for d in self._active
        )

    def _begin_claim(self, wait: float) -> Poll:
        return self.claims.begin_claim(wait, self._free_slots())

    def _free_slots(self) -> int:
        return self._settings.concurrency - len(self._active)

    def _send_claim(self, poll: Poll, size: int) -> Claimed:
        return self.claims.claim(poll, size)

    def _claim_size(self, now: float) -> int:
        free_slots = self._settings.concurrency - len(self._active)
        return min(free_slots + self._sizer.lookahead(self._ages(now), now), self._settings.max_messages, MAX_RECEIPTS)

    def _ages(self, now: float) -> list[float]:
        return [now - taken_at for taken_at in self._active.values()]

    def _enqueue(self, deliveries: list[Delivery]) -> None:
        with self._lock:
            self._is_claiming = False
            if self.stopping:
                self.claims.release(deliveries)
                return
            if self._is_paused():
                self.claims.release(deliveries)
                deliveries = []
            self._sizer.delivery_interval = self.claims.delivery_interval
            self._sizer.key_interval = self.claims.key_interval
            self._free_ended_keys(deliveries)
            self._add_waiting(deliveries)

    def _free_ended_keys(self, deliveries: list[Delivery]) -> None:
        """A key that comes back with a later message proves that the running one has ended, as by an operator's skip.

        Its handler keeps its slot, but must not hold up the key.
        """
        if not (running := {delivery.key: delivery for delivery in self._active if delivery.key}):
            return
        for delivery in deliveries:
            if (holder := running.pop(delivery.key, None)) and delivery.follows(holder):
                self.claims.release(self._waiting.free_key(holder))

    def _add_waiting(self, deliveries: list[Delivery]) -> None:
        self._waiting.add(deliveries)
        for _ in range(min(len(self._waiting.ready), self._settings.concurrency - self._worker_count)):
            self._workers.start(self._work)
            self._worker_count += 1

    def _pause(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        ends = time.monotonic() + seconds
        while not self.stopping and not until() and time.monotonic() < ends:
            self._changed.wait(ends - time.monotonic())

    def _on_settled(self) -> None:
        self._settled_since_claim = True
        self._changed.set()
        if self._isolated:
            self._supervisor.set()

    def _on_refused(self, delivery: Delivery, error: SpillwayError) -> Release:
        return self._failures.after_refusal(delivery, error, is_excusing=self.claims.is_excusing)

    # Handling

    async def _work(self, task: asyncio.Task[None] | None) -> None:
        """Handles deliveries until none is ready."""
        key = b""
        while delivery := self._take_next(key):
            await self.process(delivery, task)
            key = delivery.key  # only now, because an active delivery can lose its key

    async def process(self, delivery: Delivery, task: asyncio.Task[None] | None) -> None:
        """Handles and settles a delivery that a worker has taken."""
        delivery.task = task
        try:
            error = await self._handle(delivery)
            if delivery.job_cancelled:  # a plain ack frees the place of its key
                error = delivery.result = None
            release = None if error is None else await self._release_after(delivery, error)
        except GeneratorExit:  # the event loop was closed; the garbage collector must not take the lock
            raise
        except BaseException as fatal:
            release, _, blames_job = self._failures.after_interrupt(
                delivery, fatal, is_excusing=self.claims.is_excusing
            )
            self.fail(fatal, excuses=not blames_job)
        if release is None and delivery.result and delivery.key:
            await self._store_before_followers(delivery)
        self._finish(delivery, release)
        if task and time.monotonic() >= self._yield_at:
            await self._yield_to_loop()

    async def _store_before_followers(self, delivery: Delivery) -> None:
        """The server may yet refuse the result, and the later messages of its key must not overtake it then."""
        stored: Future[bool] = Future()
        with self._lock:
            if not self._waiting.followers(delivery.key):
                return
            self.claims.ack(delivery, stored)
        try:
            await (wait_in_loop if delivery.task else wait_blocking)(stored, None)
        except asyncio.CancelledError:  # the event loop is shutting down
            self.stop()
        if not (stored.done() and stored.result()):
            with self._lock:
                self.claims.release(self._waiting.remove_followers(delivery.key))

    async def _yield_to_loop(self) -> None:
        """Keeps handlers that never suspend from starving the application's other tasks."""
        try:
            await asyncio.sleep(0)
        except asyncio.CancelledError:  # the event loop is shutting down, and the worker still has to free its key
            self.stop()
        self._yield_at = time.monotonic() + YIELD_INTERVAL

    def _finish(self, delivery: Delivery, release: Release | None) -> None:
        """Acknowledges a delivery, unless `release` is given."""
        now = time.monotonic()
        if delivery.claim_ends <= now and not delivery.lost and release is None:
            self.claims.expire_claims(now)  # logs the cause, which the supervisor has had no time to notice
        with self._lock:
            taken_at = self._active.pop(delivery)
            if self._active_by_id.get(delivery.entry["id"]) is delivery:
                del self._active_by_id[delivery.entry["id"]]
            if delivery.started_at:
                self._sizer.record(now - taken_at, now)
            if not delivery.settled:
                self._settle(delivery, release)
            if delivery.key:
                self.claims.release(self._remove_slow_key(delivery.key, now))
            if delivery is self._isolated:
                self.claims.flush_acks()  # no claim will carry the ack

    def _is_only_job(self) -> bool:
        return len(self._active) == 1

    def _is_saturated(self) -> bool:
        return self._worker_count == self._settings.concurrency

    def _settle(self, delivery: Delivery, release: Release | None) -> None:
        if release is None:
            self._last_had_result = delivery.result is not None
            self.claims.ack(delivery)
            return
        self.claims.release_failed(delivery, release, self._waiting.remove_followers(delivery.key))

    def _take_next(self, finished_key: bytes) -> Delivery | None:
        """Returns a worker's next delivery, or frees its slot."""
        with self._lock:
            delivery = self._waiting.advance(finished_key) if finished_key else None
            ready = self._waiting.ready
            if not delivery and ready and not self.stopping:
                delivery = ready.popleft()
                if not ready and self._worker_count < self._settings.concurrency:
                    self._changed.set()  # the free slots need another claim, however long this handler takes
            if delivery:
                self._activate(delivery, time.monotonic())
                return delivery
            self._worker_count -= 1
            self._flush_last_acks()
        self._changed.set()
        return None

    def _activate(self, delivery: Delivery, now: float) -> None:
        """Begins an isolation under the lock, so that the claim loop cannot send another claim first."""
        self._active[delivery] = now
        self._active_by_id.setdefault(delivery.entry["id"], delivery)
        if delivery.runs_alone and not self.stopping and isolation.acquire(delivery, self._member.family):
            self._isolated = delivery

    def _flush_last_acks(self) -> None:
        """Is called when a slot finds no message to handle."""
        if (
            not self.claims.is_metered
        ):  # callers may be waiting, and results that end during this request share the next
            self.claims.results.flush()
        if not self._worker_count and self.claims.open_poll and self.claims.has_queued_acks():
            self.claims.flush_acks()  # no other claim or ack will follow soon

    async def _handle(self, delivery: Delivery) -> BaseException | None:
        """Runs the handler, and returns the error that prevents the message's ack, if any."""
        if isolation.excludes(delivery, self._member.family) or not self._may_start(delivery):
            return StoppedError()
        if self._active_by_id.get(delivery.entry["id"]) is not delivery:
            return StillRunningError()
        if delivery is self._isolated and not await self._wait_until_alone(delivery):
            return StoppedError()
        try:
            message = receive_inline(self._origin, delivery.entry) or await self._receive(delivery)
        except Exception as failure:
            is_outage = "reference" in delivery.entry and isinstance(failure, SpillwayError) and failure.retryable
            return DownloadUnavailableError(failure) if is_outage else failure
        if "reference" in delivery.entry and not self._may_start(delivery):  # a download takes time
            return StoppedError()
        message.topic, message.subscription = self._settings.topic, self._settings.subscription
        message._stopping = self.stop_event
        delivery.started_at = time.monotonic()
        error = await call_handler(delivery, message, self._invoke, self._telemetry, self._new_encoder)
        if not isinstance(error, NotRunError):
            self._failures.has_run_a_handler = True
        if error is not None:
            return error
        # A handler that knew of its cancellation may have returned without doing its work.
        return asyncio.CancelledError() if self.aborted or delivery.has_seen_cancellation() else None

    def _new_encoder(self, delivery: Delivery) -> ResultEncoder:
        job = JobReference(self._settings.topic, self._settings.subscription, delivery.entry["receipt"])
        return ResultEncoder(self._client, job, on_blocked=self._on_upload_blocked)

    def _on_upload_blocked(self, error: SpillwayError) -> None:
        if self.stopping and self._settings.drain_timeout is not None:  # such a stop does not wait for the result topic
            raise StoppedError
        self.claims.results.report_blocked(error)

    def _may_start(self, delivery: Delivery) -> bool:
        if delivery.job_cancelled:
            return False
        if delivery.expires and self.claims.has_expired(delivery):
            # The message is released, because an ack would lose it if the server considers it still valid.
            log.warning("message %s expired while it waited for a handler", delivery.name)
            return False
        return not self.stopping and not delivery.lost and time.monotonic() < delivery.claim_ends

    async def _receive(self, delivery: Delivery) -> Message:
        """A stop or a cancel abandons a download, because its handler would not start anyway."""
        delivery.download = remote = remote_body(self._origin, delivery.entry)
        work = receive(self._origin, delivery.entry, remote, lazy=not self._settings.download)
        if not remote:
            return await work
        try:
            return await self._workers.unless_stopped(work)
        except StoppedError:
            remote.cancel_transfers()
            raise
        finally:
            delivery.download = None

    async def _release_after(self, delivery: Delivery, error: BaseException) -> Release:
        """Reports why a message is not acknowledged, ends the consumer if necessary, and returns the release."""
        release, fatal, blames_job = self._failures.decide(
            delivery, error, is_alone=self._is_only_job(), is_excusing=self.claims.is_excusing, is_aborted=self.aborted
        )
        if blames_job:  # unless that turns out to be the effect of a signal, after which `run` must not raise
            await pause(FAILURE_GRACE, in_loop=delivery.task is not None)
        if fatal and not (blames_job and self.claims.is_excusing):
            self.fail(fatal, excuses=not blames_job)
        return release

    # Running a message alone

    def join_isolation(self) -> None:
        """Must be called before the first claim."""
        isolation.members.add(self._member)

    def _is_paused(self) -> bool:
        return isolation.is_paused(self._member.family)

    async def _wait_until_alone(self, delivery: Delivery) -> bool:
        log.warning(RUNS_ALONE, delivery.name, names_in(self._path))
        return await wait_until_alone(delivery, self.claims, self._may_start, self._client._warn)

    def _make_way(self, holder: Delivery) -> bool:
        """Also waits for open claims, acks and releases, because a crash would cost their messages a delivery."""
        self.release_waiting()
        with self._lock:
            self._end_poll()
            if self.claims.has_queued_acks():
                self.claims.flush_acks()
            now = time.monotonic()
            others = {*self._active, *self.claims.held.copy()} - {holder}
            return not self._is_claiming and all(delivery.is_hung(now) for delivery in others)

    def _end_poll(self) -> None:
        poll = self.claims.open_poll
        if poll and poll.id and poll is not self._ended_poll:
            self._ended_poll = poll
            start_thread(self.claims.end_poll)

    def _end_isolation(self) -> None:
        """Waits for the ack too, or the next message could crash the process before it is sent."""
        delivery = self._isolated
        if delivery and delivery not in self._active and delivery not in self.claims.held:
            self._isolated = None
            isolation.release(delivery)

    def leave_isolation(self) -> None:
        """Lets the other consumers of the process continue, after this one has stopped."""
        isolation.members.discard(self._member)
        with self._lock:
            if self._isolated:
                isolation.release(self._isolated)

    # Supervising

    def check(self) -> float:
        """Cancels handlers and gives back messages as necessary. Returns the seconds until the next check."""
        if not self.stopping and not self._workers.can_run():
            self.fail(RuntimeError("the event loop was closed while the consumer was running"))
        now = time.monotonic()
        self.claims.expire_claims(now)
        interval = min(self._sizer.horizon / CHECKS_PER_HORIZON, self._settings.timeout or math.inf, MAX_CHECK_INTERVAL)
        for delivery in self._active.copy():
            # The timeout does not limit the upload of a result.
            if self._settings.timeout and delivery.message and not delivery.encoder and not self.aborted:
                remaining = delivery.started_at + self._settings.timeout - now
                if remaining > 0:
                    interval = min(interval, remaining)
                else:
                    self._time_out(delivery, overdue=-remaining)
            if delivery.timeout_error or delivery.lost or delivery.job_cancelled or self.aborted:
                delivery.cancel(now)
        isolation.release_if_hung(now)
        with self._lock:
            self._end_isolation()
            self._give_back(now)
        return interval

    def _time_out(self, delivery: Delivery, overdue: float) -> None:
        """The handler keeps its slot and its claim until it returns, or its job would start again beside it."""
        if not delivery.timeout_error:
            log.warning("the handler of message %s has exceeded its timeout", delivery.name)
            delivery.is_to_blame = not self.claims.is_excusing
            delivery.timeout_error = TimeoutError(f"the handler exceeded its timeout of {self._settings.timeout:g} s")
        elif overdue >= min(OVERDUE_GRACE, self.claims.visibility_timeout):
            delivery.is_past_grace = True

    def _give_back(self, now: float) -> None:
        starting_soon = self._starting_soon(now)
        if stale := self._remove_stale(starting_soon, now):
            if not starting_soon:
                self._sizer.suspend()
            self.claims.release(stale)
            self._changed.set()

    def _remove_stale(self, starting_soon: int, now: float) -> list[Delivery]:
        """Removes the messages that have waited too long for a slot, or behind a cancelled handler of their key."""
        stale: list[Delivery] = []
        ready = self._waiting.ready
        # A worker that waits for a busy event loop keeps one message, or the consumer might never make progress.
        keep = max(starting_soon, 1 if self._awaits_worker() else 0)
        if keep < len(ready) and self._is_stale(ready[keep], now):
            stale += self._waiting.remove_ready(keep)
        for delivery in self._active:
            if delivery.cancelled_at is not None and self._has_stale_followers(delivery.key, now):
                stale += self._waiting.remove_followers(delivery.key)
        return stale

    def _remove_slow_key(self, key: bytes, now: float) -> list[Delivery]:
        """Removes the followers of a handler that has returned, if they would keep the last slot from other keys."""
        if not self._is_saturated() or not self._has_stale_followers(key, now):
            return []
        followers = len(self._waiting.followers(key))
        return self._waiting.remove_followers(key) if starves_other_keys(self._sizer, followers, now) else []

    def _starting_soon(self, now: float) -> int:
        """Unless a handler has started recently, the event loop may be blocked, and free slots would start nothing."""
        ages = self._ages(now)
        return self._sizer.lookahead(ages, now) if any(age < self._sizer.horizon for age in ages) else 0

    def _awaits_worker(self) -> bool:
        return self._worker_count > len(self._active)

    def _is_stale(self, delivery: Delivery, now: float) -> bool:
        return now - delivery.claimed_at >= stale_after(self._sizer, pooled=False)

    def _has_stale_followers(self, key: bytes, now: float) -> bool:
        followers = self._waiting.followers(key)
        return bool(followers) and self._is_stale(followers[0], now)

    def release_waiting(self) -> None:
        """Releases all messages that no worker has taken."""
        with self._lock:
            unhandled = self._waiting.remove_ready()
            for delivery in self._active:
                unhandled += self._waiting.remove_followers(delivery.key)
            self.claims.release(unhandled)

    def abandon_handlers(self) -> None:
        """Lets the claims of hung handlers expire. After a release, another worker would run beside them at once."""
        hung = list(self._active.copy())
        flush_progress(hung)
        for delivery in hung:
            log.warning("the handler of message %s has not returned, and is left running", delivery.name)
            self.claims.lose(delivery)
