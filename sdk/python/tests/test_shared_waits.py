"""Waits that share requests. The proxy responds as each test tells it to, so the number of requests is exact."""

import asyncio
import math
import queue
import select
import threading
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest.mock import patch
from urllib.parse import parse_qsl

import spillway._jobs.waiter
from programs import ProgramTest
from spillway import AuthError, InvalidArgumentError, NotFoundError, SpillwayError, WaitTimeoutError
from spillway._handling.cancellation import wait_unless_cancelled
from spillway._jobs.waiter import MAX_IDS_BYTES, Waiter
from spillway._runtime import in_thread
from support import ProxyHandler, Reply, api_failure, both_flavors, json_reply
from timing import Clock, real_time

FINISHED = {"state": "finished"}


@dataclass
class Held:
    """A request that the proxy has not responded to."""

    query: dict[str, str]
    arrived_at: float = field(default_factory=real_time)
    replies: queue.SimpleQueue[Reply] = field(default_factory=queue.SimpleQueue)
    was_aborted: bool = False

    @property
    def ids(self) -> list[str]:
        return self.query["ids"].split(",")

    def respond(self, *ended: str, job: object = FINISHED, errors: object = (), **fields: object) -> None:
        entries = [{"id": id, "job": job} for id in ended] + [{"id": id, "error": e} for id, e in dict(errors).items()]
        self.replies.put(json_reply({"jobs": entries} | fields))


class SharedWaits:
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.requests: list[Held] = []
        self.taken = 0
        self.proxy.relay = self.hold

    def hold(self, request: ProxyHandler, _: bytes) -> Reply:
        held = Held(dict(parse_qsl(request.path.partition("?")[2])))
        self.requests.append(held)
        while held.replies.empty():
            if select.select([request.connection], [], [], 0.002)[0]:
                held.was_aborted = True
                raise ConnectionError
        return held.replies.get()

    async def next_request(self) -> Held:
        await self.until(lambda: len(self.requests) > self.taken)
        self.taken += 1
        return self.requests[self.taken - 1]

    def waiters(self) -> list[Waiter]:
        return list(self.client._runtime.local().values())

    def wait(self, id: str, timeout: float | None = None) -> asyncio.Task[Any]:
        call = partial(self.client.wait_for_result, self.topic, "s", id, "results", timeout=timeout)
        return asyncio.create_task(in_thread(call) if self.threaded else call())

    async def until_waiting(self, count: int) -> None:
        await self.until(
            lambda: count == sum(len(job.waits) for w in self.waiters() for job in w._jobs.copy().values())
        )

    async def wait_together(self, *ids: str, **timeouts: float) -> list[asyncio.Task[Any]]:
        """Threads have no ticks, so their first request is held back until all of them wait."""
        if not self.threaded:
            return [self.wait(id, timeouts.get(id)) for id in ids]
        waits = []
        with patch.object(Waiter, "_send_at", return_value=math.inf):
            for id in ids:
                waits.append(self.wait(id, timeouts.get(id)))
                await self.until_waiting(len(waits))
        self.waiters()[0]._wakeup.set()
        return waits

    async def assert_ended_after(self, requests: int) -> None:
        await self.until(lambda: not self.waiters() and not self.client._on_close)
        await self.until(lambda: not any(thread.name == "spillway-waiter" for thread in threading.enumerate()))
        self.assertEqual(len(self.requests), requests)

    async def test_requests_are_full_and_repeat_only_pending_jobs(self) -> None:
        ids = [f"j-{number}" for number in range(203)]
        waits = await self.wait_together(*ids)
        rest, full = sorted([await self.next_request(), await self.next_request()], key=lambda held: len(held.ids))
        self.assertEqual((full.ids, rest.ids), (ids[:200], ids[200:]))
        self.assertEqual((full.query["topic"], full.query["subscription"], full.query["wait"]), (self.topic, "s", "20"))
        full.respond(*ids[1:200])
        again = await self.next_request()
        self.assertEqual(again.ids, ids[:1])
        again.respond(*again.ids)
        rest.respond(*rest.ids)
        self.assertEqual({job.state for job in await asyncio.gather(*waits)}, {"finished"})
        await self.assert_ended_after(3)

    async def test_long_ids_keep_the_url_short(self) -> None:
        waits = await self.wait_together(*[f"{number:0100}" for number in range(60)])
        for held in await self.next_request(), await self.next_request():
            self.assertLess(len("%2C".join(held.ids)), MAX_IDS_BYTES)
            held.respond(*held.ids)
        await asyncio.gather(*waits)
        await self.assert_ended_after(2)

    async def test_each_caller_of_a_job_gets_its_own_result(self) -> None:
        waits = await self.wait_together("a", "a")
        held = await self.next_request()
        waits.append(self.wait("a"))
        await self.until_waiting(3)
        held.respond("a", job=FINISHED | {"progress": [1]})
        first, *others = await asyncio.gather(*waits)
        first.progress.clear()
        self.assertEqual((held.ids, [job.progress for job in others]), (["a"], [[1], [1]]))
        await self.assert_ended_after(1)

    async def test_bad_id_fails_only_its_own_wait(self) -> None:
        good, unknown = await self.wait_together("good", "unknown")
        held = await self.next_request()
        for id in "", "a,good", "..", "a&wait=0", "\ud800", "x" * 100_000, None:
            with self.assertRaises(InvalidArgumentError) as raised:
                await self.wait(id)
            self.assertLess(len(str(raised.exception)), 200)
        held.respond("good", errors={"unknown": {"code": "message_not_found", "message": "no"}})
        with self.assertRaises(NotFoundError):
            await unknown
        self.assertEqual((await good).state, "finished")
        await self.assert_ended_after(1)

    async def test_error_of_a_request_ends_all_its_waits(self) -> None:
        waits = await self.wait_together("a", "b")
        (await self.next_request()).replies.put(api_failure(403, "forbidden"))
        first, second = await asyncio.gather(*waits, return_exceptions=True)
        self.assertEqual((type(first), type(second)), (AuthError, AuthError))
        self.assertIsNot(first, second)
        await self.assert_ended_after(1)

    async def test_outage_is_retried_with_backoff_and_one_warning(self) -> None:
        self.client.retry_for = 0
        with self.assertLogs("spillway") as logs:
            waits = await self.wait_together("a", "b")
            (await self.next_request()).replies.put((502, {}, b""))
            await self.next_request()
            self.proxy.drop_connections()  # as a restart does
            held = await self.next_request()
            held.respond("a", errors={"b": {"code": "unavailable", "message": "later", "retryable": True}})
            last = await self.next_request()
            last.respond("b")
            await asyncio.gather(*waits)
        self.assertEqual((held.ids, last.ids, len(logs.output)), (["a", "b"], ["b"], 1))
        self.assertGreater(last.arrived_at - held.arrived_at, 0.1)
        await self.assert_ended_after(4)

    async def test_retry_after_is_followed_until_another_wait_begins(self) -> None:
        old = self.wait("old")
        first = await self.next_request()
        first.respond(retry_after=0.2)
        second = await self.next_request()
        self.assertGreaterEqual(second.arrived_at - first.arrived_at, 0.2)
        self.assertGreaterEqual(float(second.query["waited"]), 0.2)
        second.respond(retry_after=600)
        await self.until(lambda: self.waiters()[0]._idle)
        began, new = real_time(), self.wait("new")
        third = await self.next_request()
        self.assertEqual(third.ids, ["old", "new"])
        self.assertLessEqual(float(third.query["waited"]), third.arrived_at - began + 0.001)
        third.respond("old", "new")
        await asyncio.gather(old, new)
        await self.assert_ended_after(3)

    async def test_full_request_that_is_not_due_is_not_sent(self) -> None:
        self.enterContext(patch("spillway._jobs.waiter.MAX_IDS", 2))
        waits = await self.wait_together("a", "b")
        (await self.next_request()).respond(retry_after=600)
        await self.until(lambda: self.waiters()[0]._idle)
        new = self.wait("c")
        (await self.next_request()).respond("c")
        await new
        await self.close()
        await asyncio.gather(*waits, return_exceptions=True)
        await self.assert_ended_after(2)

    async def test_busy_callers_share_a_request_and_a_lone_one_never_pauses(self) -> None:
        self.enterContext(patch("spillway._jobs.waiter.GAP_PER_REQUEST", 600))
        waits = [self.wait("a")]
        first = await self.next_request()
        for id in "bc":
            waits.append(self.wait(id))
            await self.until_waiting(len(waits))
        first.respond("a")
        second = await self.next_request()
        self.assertEqual(second.ids, ["b", "c"])
        second.respond("b", "c")
        await asyncio.gather(*waits)
        await self.assert_ended_after(2)

    async def test_timeout_of_zero_checks_once(self) -> None:
        waiting = self.wait("a", 0)
        held = await self.next_request()
        held.respond()
        with self.assertRaisesRegex(WaitTimeoutError, "job a .*after 0 s$"):
            await waiting
        self.assertEqual(held.query["wait"], "0")
        await self.assert_ended_after(1)

    async def test_last_check_is_at_the_deadline_and_leaves_other_waits_alone(self) -> None:
        clock = Clock(self, "_jobs.waiter", frozen=True)
        short, long = await self.wait_together("short", "long", short=0.125)
        first = await self.next_request()
        self.assertEqual(first.query["wait"], "0.125")
        first.respond(retry_after=600)
        await self.until(lambda: len(self.waiters()[0]._idle) == 2)
        clock.advance(0.125)
        last = await self.next_request()
        self.assertEqual((last.ids, last.query["wait"], short.done()), (["short"], "0", False))
        last.respond()
        with self.assertRaises(WaitTimeoutError):
            await short
        self.assertFalse(long.done())
        await self.close()
        await asyncio.gather(long, return_exceptions=True)
        await self.assert_ended_after(2)

    async def test_job_that_a_response_had_no_room_for_does_not_time_out(self) -> None:
        waits = await self.wait_together("a", "b", a=0, b=0)
        (await self.next_request()).respond("a")
        (await self.next_request()).respond("b")
        await asyncio.gather(*waits)
        await self.assert_ended_after(2)

    async def test_short_wait_replaces_the_long_request_of_its_job(self) -> None:
        long = self.wait("a")
        first = await self.next_request()
        short = self.wait("a", 0)
        second = await self.next_request()
        await self.until(lambda: first.was_aborted)
        self.assertEqual(second.query["wait"], "0")
        second.respond("a")
        await asyncio.gather(long, short)
        await self.assert_ended_after(2)

    async def test_deadline_passes_during_an_outage(self) -> None:
        waiting = self.wait("a", 0)
        with self.assertLogs("spillway"), self.assertRaisesRegex(WaitTimeoutError, "last request failed.*502"):
            (await self.next_request()).replies.put((502, {}, b""))
            try:
                await waiting
            finally:
                await self.assert_ended_after(1)

    async def test_request_that_hangs_delays_no_timeout_and_is_aborted(self) -> None:
        pause = self.enterContext(patch("spillway._jobs.waiter.wait_unless_cancelled", wraps=wait_unless_cancelled))
        with self.assertNoLogs("spillway"):
            waiting = self.wait("a", 0)
            held = await self.next_request()
            await self.until(lambda: pause.await_args)
            signal, seconds = pause.await_args.args
            self.assertEqual(seconds, spillway._jobs.waiter.LAST_CHECK_TIMEOUT)
            signal.set()  # as if that time had passed
            with self.assertRaisesRegex(WaitTimeoutError, "no_answer"):
                await waiting
            await self.until(lambda: held.was_aborted)
            await self.assert_ended_after(1)

    async def close(self) -> None:
        await (self.admin.close if self.threaded else self.admin.aclose)()

    async def test_close_ends_the_waits_but_not_later_ones(self) -> None:
        with self.assertNoLogs("spillway"):
            waits = await self.wait_together("a", "b")
            held = await self.next_request()
            await self.close()
            for waiting in waits:
                with self.assertRaisesRegex(SpillwayError, "^canceled: .*the client was closed"):
                    await waiting
            await self.until(lambda: held.was_aborted)
            later = self.wait("a")
            (await self.next_request()).respond("a")
            await later
            await self.assert_ended_after(2)


ThreadedSharedWaits, BaseAsyncSharedWaits = both_flavors(SharedWaits)


class AsyncSharedWaits(BaseAsyncSharedWaits):
    async def test_request_is_aborted_when_its_last_wait_is_cancelled(self) -> None:
        first, twin, other = await self.wait_together("a", "a", "b")
        held = await self.next_request()
        first.cancel()
        await self.until_waiting(2)
        held.respond("a")
        self.assertEqual((await twin).state, "finished")
        held = await self.next_request()
        other.cancel()
        await self.until(lambda: held.was_aborted)
        await self.assert_ended_after(2)
        await self.until(lambda: not self.client._runtime._tasks)

    async def test_event_loops_wait_separately(self) -> None:
        here = self.wait("a")
        first = await self.next_request()
        call = self.client.wait_for_result(self.topic, "s", "a", "results")

        async def elsewhere() -> None:
            await call
            await self.client._runtime.close()

        there = asyncio.create_task(asyncio.to_thread(asyncio.run, elsewhere()))
        (await self.next_request()).respond("a")
        await there
        first.respond("a")
        await here
        await self.assert_ended_after(2)


del BaseAsyncSharedWaits


class Processes(ProgramTest):
    def test_forked_process_neither_joins_nor_ends_its_parents_waits(self) -> None:
        result = self.run_program("""
            client = connect(Client)
            jobs = client.job_queue(topic + ".jobs")
            job = jobs.submit("job")
            waiting = threading.Thread(target=lambda: os.write(1, f"parent {job.wait().state}\\n".encode()))
            waiting.start()
            while waiting.is_alive() and not any(w._polls for w in list(client._runtime.local().values())):
                waiting.join(0.01)
            if not os.fork():
                client.close()
                job.cancel()
                os.write(1, f"child {job.wait(60).state}\\n".encode())
                os._exit(0)
            os.wait()
            waiting.join()
        """)
        self.assertEqual(sorted(result.stdout.splitlines()), ["child cancelled", "parent cancelled"])
        self.assertNotIn("retried", result.stderr)

    def test_abandoned_waits_let_the_process_end_quietly(self) -> None:
        result = self.run_program("""
            job = connect(Client).job_queue(topic + ".jobs").submit("job")
            threading.Thread(target=job.result, daemon=True).start()
            async def main():
                global waiting
                jobs = await connect(AsyncClient).job_queue(topic + ".jobs")
                waiting = asyncio.create_task(jobs.job(job.id).result())
                await asyncio.sleep(0.1)
            asyncio.run(main())
            print(waiting.cancelled())
        """)
        self.assertEqual((result.stdout, result.stderr), ("True\n", ""))
