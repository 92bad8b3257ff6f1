"""Jobs that break a process pool, or try to end their worker in other ways."""

import asyncio
import multiprocessing
import os
import signal
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from typing import Any
from unittest.mock import patch

from job_queue_support import JobQueueSupport
from trigger_support import batch_event

from spillway import AsyncPriorityConsumer, BrokenPoolError, Job, Message, PriorityConsumer, Source, SourceError
from support import Awaited, both_flavors
from timing import give_faults_time, unless_hung

SPAWN = multiprocessing.get_context("spawn")


class Panic(BaseException):
    """Is like the exception of an extension that is written in Rust."""


async def crash(pool: ProcessPoolExecutor) -> None:
    await asyncio.wrap_future(pool.submit(signal.raise_signal, signal.SIGKILL))


class BrokenPools(JobQueueSupport):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.enterContext(patch.dict("spillway._handling.troubles._unknown_pool", clear=True))

    def new_pool(self) -> ProcessPoolExecutor:
        return self.enterContext(ProcessPoolExecutor(2, SPAWN))

    async def broken_pool(self) -> ProcessPoolExecutor:
        pool = self.new_pool()
        with self.assertRaises(BrokenExecutor):
            await crash(pool)
        return pool

    async def outcome(self, job: Job) -> tuple[str, int]:
        status = await Awaited(job).status()
        return status.state, status.attempts

    async def run_until_broken(self, consumer: Any) -> Any:  # noqa: ANN401
        self.addCleanup(consumer.stop)
        with self.assertLogs("spillway"), self.assertRaises((BrokenPoolError, SourceError)) as raised:
            await unless_hung(Awaited(consumer).run())
        return raised.exception

    async def test_only_the_job_that_crashes_the_pool_becomes_a_dead_letter(self) -> None:
        await self.open(max_deliveries=2, backoff=[0])
        culprit, neighbour, later = [await self.submit(body) for body in ("culprit", "neighbour", "later")]
        started: list[tuple[str, int]] = []

        async def handle(message: Message) -> str:
            started.append((message.text(), message.attempt))
            if message.text() == "culprit":
                await self.until(lambda: ("neighbour", 1) in started)
                await crash(pool)
            if (message.text(), message.attempt) == ("neighbour", 1):
                await asyncio.wrap_future(pool.submit(signal.pause))
            return "done"

        # A pool can miss the death of a process that it has started since its last result, so both start beforehand.
        both_started = SPAWN.Barrier(2)
        pool = self.enterContext(ProcessPoolExecutor(2, SPAWN, initializer=both_started.wait))
        await asyncio.gather(*[asyncio.wrap_future(pool.submit(os.getpid)) for _ in range(2)])
        error = await self.run_until_broken(self.consumer(handle, concurrency=2))
        self.assertIsInstance(error.__cause__, BrokenExecutor)
        self.assertEqual(
            [await self.outcome(job) for job in (culprit, neighbour, later)], [("pending", n) for n in (1, 1, 0)]
        )
        pool = self.new_pool()
        await self.run_until_broken(self.consumer(handle, concurrency=2))
        async with self.running(handle, concurrency=2):
            for job in neighbour, later:
                await self.until_status(job, state="succeeded")
        self.assertEqual(await self.outcome(culprit), ("dead_lettered", 2))
        self.assertIn("BrokenProcessPool", (await Awaited(culprit).status()).error)

    async def test_last_attempts_after_a_broken_pool_run_alone(self) -> None:
        await self.open(max_deliveries=2, backoff=[0])
        await self.submit()
        pool = self.new_pool()
        await self.run_until_broken(self.consumer(lambda _: crash(pool)))
        claimed = await self.admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/workers/claims", {"wait": 20})
        self.assertEqual([(m["attempt"], m.get("run_alone")) for m in claimed["messages"]], [(2, True)])

    async def test_job_on_a_pool_that_another_has_broken_keeps_its_attempt(self) -> None:
        await self.open(max_deliveries=1)
        jobs, pool = [await self.submit("culprit"), await self.submit("later")], self.new_pool()

        async def handle(message: Message) -> None:
            if message.text() == "later":
                await give_faults_time()  # how soon it is refused does not matter
                pool.submit(os.getpid)
            try:
                await crash(pool)
            except BrokenExecutor:
                raise RuntimeError("the converter has crashed") from None

        await self.run_until_broken(self.consumer(handle, concurrency=1))
        self.assertEqual([await self.outcome(job) for job in jobs], [("dead_lettered", 1), ("pending", 0)])

    async def test_job_whose_own_pool_breaks_at_once_counts(self) -> None:
        await self.open(max_deliveries=1)
        job = await self.submit()

        async def handle(_: Message) -> None:
            with ThreadPoolExecutor(1, initializer=int, initargs=("no number",)) as pool:
                pool.submit(os.getpid).exception()
                pool.submit(os.getpid)

        with patch("concurrent.futures._base.LOGGER"):
            await self.run_until_broken(self.consumer(handle))
        self.assertEqual(await self.outcome(job), ("dead_lettered", 1))

    async def test_only_the_first_refusal_of_a_pool_is_in_doubt(self) -> None:
        pool = await self.broken_pool()

        async def handle(_: Message) -> None:
            pool.submit(os.getpid)

        with self.assertLogs("spillway", "ERROR"):
            response = await self.function(handle)(batch_event(*"abc"))
        counts = [release.get("countDelivery", True) for release in response["spillwayReleases"]]
        self.assertEqual(counts, [True, False, False])

    async def test_job_that_breaks_its_own_pool_and_wraps_the_refusal_counts(self) -> None:
        await self.open(max_deliveries=1)
        job = await self.submit()

        async def handle(_: Message) -> None:
            pool = await self.broken_pool()
            try:
                pool.submit(os.getpid)
            except BrokenExecutor as error:
                raise ExceptionGroup("parts", [RuntimeError("wrapped"), error]) from None

        await self.run_until_broken(self.consumer(handle))
        self.assertEqual(await self.outcome(job), ("dead_lettered", 1))

    async def test_handler_that_suppresses_the_cause_keeps_its_worker(self) -> None:
        await self.open(max_deliveries=2, backoff=[0])
        job = await self.submit()

        async def handle(_: Message) -> None:
            try:
                await crash(self.new_pool())
            except BrokenExecutor:
                raise RuntimeError("the converter has crashed") from None

        with self.assertLogs("spillway"):
            async with self.running(handle):
                await self.until_status(job, state="dead_lettered", attempts=2)

    async def test_all_sources_of_a_priority_consumer_stop_without_an_excuse(self) -> None:
        await self.open(max_deliveries=1)
        other = await self.admin.job_queue(f"{self.topic}2", max_deliveries=1)
        jobs, pool = [await self.submit("culprit"), await Awaited(other).submit("neighbour")], self.new_pool()
        started = []

        async def handle(message: Message) -> None:
            started.append(message)
            await self.until(lambda: len(started) == 2)
            if message.text() == "culprit":
                try:
                    await crash(pool)
                except BrokenExecutor as error:
                    raise RuntimeError("wrapped") from error
            await self.until(lambda: message.stopping and self.proxy.bodies("release"))
            raise OSError

        kind = PriorityConsumer if self.threaded else AsyncPriorityConsumer
        sources = [Source(self.topic, "workers"), Source(other.name, "workers")]
        error = await self.run_until_broken(kind(self.client, sources, self.handler(handle), concurrency=2))
        self.assertIsInstance(error.__cause__, BrokenPoolError)
        self.assertEqual([await self.outcome(job) for job in jobs], [("dead_lettered", 1)] * 2)

    async def test_target_gives_back_the_jobs_that_its_broken_pool_refuses(self) -> None:
        pool = self.new_pool()

        async def handle(_: Message) -> None:
            await crash(pool)

        with self.assertLogs("spillway", "ERROR"):
            response = await self.function(handle)(batch_event(*"abcd"))
        counts = [release.get("countDelivery", True) for release in response["spillwayReleases"]]
        self.assertEqual(counts, [True, False, False, False])


class OtherEnds(JobQueueSupport):
    async def test_base_exceptions_count_and_leave_the_worker_running(self) -> None:
        await self.open(max_deliveries=1)
        errors = [SystemExit(), Panic(), GeneratorExit(), MemoryError(), BaseExceptionGroup("tasks", [Panic()])]

        def handle(message: Message) -> None:
            raise errors[message.json()]

        async def ahandle(message: Message) -> None:
            handle(message)

        worker = self.queue.worker(handle if self.threaded else ahandle, handle_signals=False)
        running = asyncio.create_task(Awaited(worker).run())
        self.addCleanup(worker.stop)
        with self.assertLogs("spillway"):
            for number in range(len(errors)):
                await self.until_status(await self.submit(str(number)), state="dead_lettered")
        worker.stop()
        await running

    async def test_keyboard_interrupt_of_a_job_counts(self) -> None:
        await self.open(max_deliveries=1)
        job = await self.submit()

        async def handle(_: Message) -> None:
            raise KeyboardInterrupt

        async def work() -> None:
            with suppress(KeyboardInterrupt):  # an event loop cannot be sure that it is the job's
                await Awaited(worker).run()

        worker = self.consumer(handle)
        self.addCleanup(worker.stop)
        with self.assertLogs("spillway"), patch("signal.getsignal"):
            running = asyncio.create_task(work())
            await self.until_status(job, state="dead_lettered")
            worker.stop()
            await running

    async def test_fault_in_reporting_a_failure_counts(self) -> None:
        await self.open(max_deliveries=1)
        job = await self.submit()
        self.enterContext(patch("spillway._handling.attempts.Trace.of", side_effect=MemoryError))
        with self.assertLogs("spillway"), self.assertRaises(MemoryError):
            await self.consume(lambda message: asyncio.to_thread(message.json))
        self.assertEqual((await Awaited(job).status()).state, "dead_lettered")

    async def test_generator_fails_only_its_job_once_the_handler_has_worked(self) -> None:
        await self.open(max_deliveries=1)

        async def handle(message: Message) -> object:
            return (n for n in ()) if message.text() == "generator" else "done"

        with self.assertLogs("spillway"):
            async with self.running(handle):
                for body, state in [("plain", "succeeded"), ("generator", "dead_lettered"), ("plain", "succeeded")]:
                    await self.until_status(await self.submit(body), state=state)


ThreadedBrokenPools, AsyncBrokenPools = both_flavors(BrokenPools)
ThreadedOtherEnds, AsyncOtherEnds = both_flavors(OtherEnds)
