"""Only a job's own failure uses up an attempt, in both flavors."""

import asyncio
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from threading import Event
from unittest.mock import patch

from patience import NEVER
from spillway import AsyncPriorityConsumer, Message, PriorityConsumer, Source
from spillway._bodies.temporary import TemporaryFolders
from support import Awaited, both_flavors
from timing import Clock, give_faults_time


class Excuses:
    async def fill_with_dead_letters(self, *bodies: str, max_deliveries: int = 1) -> None:
        await self.admin.create_topic(f"{self.topic}.dead")
        await self.fill(*bodies, max_deliveries=max_deliveries, dead_letter_topic=f"{self.topic}.dead")

    async def post(self, action: str, **request: object) -> dict:
        return await self.admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/s/{action}", request)

    def counts(self) -> list[bool]:
        return [request["count_delivery"] for request in self.proxy.bodies("extend") if "count_delivery" in request]

    async def test_job_that_ignores_the_drain_timeout_keeps_its_attempt(self) -> None:
        await self.fill_with_dead_letters("a")
        handler, clock = self.hanging_handler(), Clock(self, "_consuming.supervisor")
        with self.assertLogs("spillway"):
            async with self.running(handler, drain_timeout=0) as consumer:
                await self.until(lambda: handler.messages)
                [delivery] = consumer._supervisor._dispatcher.claims.held
                consumer.stop()
                await self.until(lambda: delivery.excused)
                await self.until(lambda: clock.advance(NEVER) or consumer.health().state == "stopped")
        [excuse] = self.proxy.bodies("extend")
        await self.post("extend", receipts=excuse["receipts"], visibility_timeout=1)
        self.assertEqual([message["attempt"] for message in (await self.post("claims", wait=20))["messages"]], [1])

    async def test_stop_has_no_limit_and_repeats_an_excuse_that_fails(self) -> None:
        await self.fill("a")
        handler, replies = self.hanging_handler(), [(503, {}, b"")]
        self.proxy.intercept = lambda action, _: replies.pop() if action == "extend" and replies else None
        async with self.running(handler) as consumer:
            await self.until(lambda: handler.messages)
            consumer.stop()
            await self.until(lambda: len(self.counts()) == 2)
            handler.resume.set()
        self.assertEqual((consumer.drain_timeout, self.counts(), self.proxy.bodies("release")), (None, [False] * 2, []))

    async def time_out(self, *, before_the_stop: bool) -> tuple[list[bool], bool, str]:
        """Returns the excuses that were sent, whether the release counts, and the beginning of its reason."""
        await self.fill("a", ordering="key")
        handler, skip = self.hanging_handler(), self.inject_clock()
        with self.assertLogs("spillway"):
            async with self.running(handler, timeout=100) as consumer:
                await self.until(lambda: handler.messages)
                if not before_the_stop:
                    consumer.stop()
                    await self.until(self.counts)
                skip(101)
                await self.until(handler.messages[0].cancelled.is_set)
                consumer._supervisor.abort()  # as a drain timeout does
                handler.resume.set()
        [release] = self.proxy.bodies("release")
        return self.counts(), release.get("count_delivery", True), release["reason"][:12]

    async def test_timeout_during_a_stop_does_not_count(self) -> None:
        self.assertEqual(await self.time_out(before_the_stop=False), ([False], False, "TimeoutError"))

    async def test_timeout_before_a_stop_counts(self) -> None:
        self.assertEqual(await self.time_out(before_the_stop=True), ([], True, "TimeoutError"))

    async def test_stop_waits_for_the_ack_of_a_finished_job(self) -> None:
        await self.fill("a")
        self.enterContext(patch("spillway._consuming.supervisor.STOP_TIMEOUT", 0))
        replies = [(503, {}, b"")] * 3
        self.proxy.intercept = lambda action, _: replies.pop() if action == "ack" and replies else None

        async def handle(_: Message) -> None:
            consumer.stop()

        consumer = self.consumer(handle)
        with self.assertLogs("spillway"):
            await Awaited(consumer).run()
        self.assertTrue((await self.admin.get_subscription(self.topic, "s"))["status"]["end"])

    async def test_last_attempt_is_excused_while_it_waits_to_run_alone(self) -> None:
        await self.fill_with_dead_letters("a", "b", max_deliveries=2)
        [crashed] = (await self.post("claims", max_messages=1))["messages"]
        started, at_start = Event(), []

        async def handle(message: Message) -> None:
            if message.attempt == 2:
                at_start.extend(self.counts())
            else:
                started.set()
                await self.until(self.counts)

        with self.assertLogs("spillway"):
            consuming = asyncio.create_task(self.consume(handle, concurrency=2))
            await self.until(started.is_set)
            await self.post("extend", receipts=[crashed["receipt"]], visibility_timeout=1)
            await consuming
        self.assertEqual(at_start, [False, True])

    async def test_pool_claims_last_attempts_only_for_free_slots(self) -> None:
        await self.fill_with_dead_letters(*"abcdef")
        self.inject_clock(frozen=True)  # or each reservation that expires would add a claim
        ready = []

        async def handle(_: Message) -> None:
            await give_faults_time(0.1)  # for a poll without a slot
            ready.append((await self.admin.get_subscription(self.topic, "s"))["status"]["ready"])

        sources = [Source(self.topic, "s")]
        if self.threaded:
            consumer = PriorityConsumer(self.client, sources, lambda message: asyncio.run(handle(message)), wait=20)
        else:
            consumer = AsyncPriorityConsumer(self.client, sources, handle, concurrency=1, wait=20)
        await Awaited(consumer).run()
        self.assertEqual(ready, [5, 4, 3, 2, 1, 0])
        self.assertLessEqual(len(self.proxy.bodies("claims")), 15)


ThreadedExcuses, AsyncExcuses = both_flavors(Excuses)


class TemporaryBodies(unittest.TestCase):
    def test_only_the_bodies_of_dead_workers_are_removed(self) -> None:
        parent = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(patch("tempfile.tempdir", str(parent)))
        live, _ = TemporaryFolders().create(self, int)
        program = (
            "import os, sys, tempfile; from spillway._bodies.temporary import temporary_folders as f; "
            "tempfile.tempdir = sys.argv[1]; (f.create(f, int)[0] / 'body').touch(); os._exit(0)"
        )
        subprocess.run([sys.executable, "-c", program, parent], check=True)
        self.assertEqual(len(list(parent.iterdir())), 4)
        _, remove = TemporaryFolders().create(self, int)
        remove()
        self.assertEqual(sorted(parent.iterdir()), [live, live.with_suffix(".lock")])
