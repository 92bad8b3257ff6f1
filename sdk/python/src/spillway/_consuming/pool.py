"""Running the dispatchers of several subscriptions on one pool of workers."""

import asyncio
import time
from collections.abc import Callable

from .._handling.deliveries import Delivery
from .._handling.workers import Workers
from .._runtime import new_lock
from .claims import Claimed, Poll
from .dispatch import Dispatcher
from .give_back import needs_free_slot, stale_after
from .slots import Share, SlotScheduler

LARGE_RESPONSE = 1 << 20  # a response with this many bytes may have been cut short by the server's size limit


class Pool:
    """Workers that ask the scheduler, before every message, which dispatcher to serve."""

    def __init__(self, scheduler: SlotScheduler, workers: Workers) -> None:
        self.stopping = False
        self.lock = new_lock()  # guards the fields below, and is also the lock of every dispatcher
        self.scheduler = scheduler
        self.dispatchers: dict[Share, PooledDispatcher] = {}
        self._workers = workers
        self._starting = 0  # the workers that have not asked for their first message yet

    def schedule(self, now: float) -> None:
        """Starts the claims and the workers that a change has made possible. The caller holds the lock."""
        if self.stopping:
            return
        for changed in self.scheduler.update_reservations(now):
            if dispatcher := self.dispatchers.get(changed):
                dispatcher.wake()
        if share := self.scheduler.next(now):
            while self._starting < min(self.scheduler.free_for(share), len(share.ready)):
                self._workers.start(self._work)
                self._starting += 1

    def close(self) -> None:
        with self.lock:
            self.stopping = True
            self._workers.stop()

    async def _work(self, task: asyncio.Task[None] | None) -> None:
        with self.lock:
            self._starting -= 1
            job = self._take()
        while job:
            dispatcher, delivery = job
            await dispatcher.process(delivery, task)
            with self.lock:
                dispatcher.advance(delivery.key)
                job = self._take()

    def _take(self) -> tuple[PooledDispatcher, Delivery] | None:
        now, job = time.monotonic(), None
        if not self.stopping and (share := self.scheduler.next(now)):
            self.scheduler.acquire(share, now)
            dispatcher = self.dispatchers[share]
            job = dispatcher, dispatcher.take(now)
        self.schedule(now)
        return job


class PooledDispatcher(Dispatcher):
    """A dispatcher whose slots and workers belong to a Pool."""

    # These describe the latest successful claim.
    _was_full = _needs_slots = False
    _claim_duration = 0.0

    def join(self, pool: Pool, share: Share, on_failure: Callable[[BaseException, bool], None]) -> None:
        """Must be called before the dispatcher runs."""
        self._pool, self._share, self._on_failure, self._lock = pool, share, on_failure, pool.lock
        self._member = self._member._replace(family=pool)
        with self._lock:
            share.ready = self._waiting.ready
            self._sizer.slots = share.max_slots
            pool.dispatchers[share] = self

    def fail(self, error: BaseException, *, excuses: bool = True) -> None:
        super().fail(error, excuses=excuses)
        self._on_failure(error, excuses)

    def _stop_starting(self) -> None:
        self._pool.stopping = True
        super()._stop_starting()

    def take(self, now: float) -> Delivery:
        """Passes the first ready delivery to a worker, which holds the lock."""
        delivery = self._waiting.ready.popleft()
        self._activate(delivery, now)
        self._worker_count += 1
        if not self._waiting.ready:
            self.wake()
        return delivery

    def advance(self, finished_key: bytes) -> None:
        """Frees a slot, for which the key's next delivery then competes. The finished worker holds the lock."""
        if self.stopping:
            self.claims.release(self._waiting.remove_followers(finished_key))
        if finished_key and (follower := self._waiting.advance(finished_key)):
            self._waiting.ready.appendleft(follower)
        self._worker_count -= 1
        self._pool.scheduler.release(self._share)
        if not self._waiting.ready:
            self._flush_last_acks()
            self.wake()

    def _needs_messages(self) -> bool:
        """Without a backlog, a poll stays open even while all slots are busy, so that the pool learns of messages."""
        with self._lock:
            if self._waiting.ready:
                return False
            if self.claims.results.is_backed_up():  # the other sources get its reserved slots
                self._share.clear_backlog()
                self._pool.schedule(time.monotonic())
                return False
            if self._share.has_backlog(time.monotonic()):
                # A claim that overtook a release would miss those messages, and report that there is no backlog.
                return self._share.reserved_until is not None and not self.claims.is_releasing()
            if self._must_not_poll():  # it soon competes for a slot instead, and claims when it has won one
                self._share.assume_backlog_by(time.monotonic() + self._sizer.horizon)
                return False
            return not self.claims.has_release_backlog(self._settings.concurrency)

    def _must_not_poll(self) -> bool:
        return needs_free_slot(self._sizer) and not self._free_slots()

    def _free_slots(self) -> int:
        return self._pool.scheduler.free_for(self._share)

    def _begin_claim(self, wait: float) -> Poll:
        if self._share.has_backlog(time.monotonic()):
            return super()._begin_claim(0)  # reserved slots must not wait for a long poll
        self._share.clear_backlog()
        return super()._begin_claim(wait)

    def _claim_size(self, now: float) -> int:
        size = min(super()._claim_size(now), self._pool.scheduler.claim_limit(self._share, now))
        if needs_free_slot(self._sizer):
            # Other sources may take all but one of the free slots: during a long poll, or by their weights.
            if not self._share.has_backlog(now):
                return 1
            slots = 1 if self._share.weight else self._free_slots()
            size = min(size, slots + self._sizer.lookahead(self._ages(now), now))
        return max(size, 1)

    def _send_claim(self, poll: Poll, size: int) -> Claimed:
        sent_at = time.monotonic()
        try:
            claimed = super()._send_claim(poll, size)
        except Exception:
            with self._lock:
                self._share.clear_backlog()
                self._pool.schedule(time.monotonic())
            raise
        # Under a rate limit per key, the server may end a response as soon as it fills the free slots.
        enough = min(size, max(poll.free_slots, 1)) if self.claims.key_interval else size
        self._was_full = len(claimed.deliveries) >= enough or body_bytes(claimed.deliveries) >= LARGE_RESPONSE
        self._needs_slots = claimed.needs_slots
        self._claim_duration = 0 if poll.wait else time.monotonic() - sent_at
        return claimed

    def _add_waiting(self, deliveries: list[Delivery]) -> None:
        """Ends the reservation together with the arrival of its messages, so that no other message starts between."""
        if deliveries or self._needs_slots:
            is_full = self._was_full or self._needs_slots
            self._share.record_claim(time.monotonic(), is_full=is_full, duration=self._claim_duration)
        else:
            self._share.clear_backlog()
        self._waiting.add(deliveries)
        self._pool.schedule(time.monotonic())

    def _is_only_job(self) -> bool:
        return self._pool.scheduler.free == self._settings.concurrency - 1

    def _is_saturated(self) -> bool:
        return not self._pool.scheduler.free

    def _awaits_worker(self) -> bool:
        return self._pool.scheduler.next(time.monotonic()) is self._share

    def _is_stale(self, delivery: Delivery, now: float) -> bool:
        return now - delivery.claimed_at >= stale_after(self._sizer, pooled=True)

    def _starting_soon(self, now: float) -> int:
        return min(super()._starting_soon(now), int(self._share.recent_starts(now)))

    def _give_back(self, now: float) -> None:
        super()._give_back(now)
        poll = self.claims.open_poll
        if poll and self._must_not_poll():
            self._end_poll()
        elif not poll and needs_free_slot(self._sizer) and self._free_slots():
            self.wake()  # it may poll again
        self._pool.schedule(now)


def body_bytes(deliveries: list[Delivery]) -> int:
    return sum(len(d.entry.get("body") or d.entry.get("body_base64") or "") for d in deliveries)
