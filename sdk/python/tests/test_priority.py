"""Several subscriptions on one pool of handlers."""

import asyncio
import json
import unittest
from collections.abc import Awaitable, Callable
from dataclasses import replace
from threading import Event
from typing import Any
from unittest.mock import patch

from spillway import (
    AsyncPriorityConsumer,
    Client,
    Message,
    NotFoundError,
    PriorityConsumer,
    Retry,
    Source,
    SourceError,
)
from spillway._consuming.slots import Share, SlotScheduler
from support import ENDPOINT, Awaited, Reply, both_flavors
from timing import give_faults_time, next_tick


class Priorities:
    """Each source has a topic of its own. The consumer's clock moves only when a test calls `advance`."""

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.advance, self.sources, self.started = self.inject_clock(frozen=True), [], []
        self.keep_horizon()

    async def add(self, name: str, count: int = 0, weight: int | None = None, **config: object) -> None:
        topic = f"{self.topic}.{name}"
        self.sources.append(Source(topic, name, weight))
        await self.admin.create_topic(topic)
        await self.admin.create_subscription(topic, name, **{"visibility_timeout": 600} | config)
        if count:
            await self.send(name, count)

    async def send(self, name: str, count: int) -> None:
        await self.post(name, "messages", {"messages": [{"body": f"{name}{i}", "key": "k"} for i in range(count)]})

    async def post(self, name: str, action: str, body: object = None) -> Any:  # noqa: ANN401
        return await self.admin.call("POST", f"/v1/topics/{self.topic}.{name}/{action}", body)

    def consumer(self, handler: Callable[[Message], Awaitable[object]] | None, **options: Any) -> Any:  # noqa: ANN401
        async def handle(message: Message) -> None:
            self.started.append(message)
            if handler:
                await handler(message)

        if self.threaded:
            return PriorityConsumer(self.client, self.sources, lambda m: asyncio.run(handle(m)), wait=20, **options)
        return AsyncPriorityConsumer(self.client, self.sources, handle, wait=20, **options)

    def order(self) -> str:
        return "".join(message.subscription for message in self.started)

    async def test_strict_order_across_claims(self) -> None:
        for name in "abc":
            await self.add(name, 7)
            await self.post(name, "seal")
        consumer = self.consumer(None, max_messages=2)
        await Awaited(consumer).run()
        self.assertEqual(self.order(), "aaaaaaabbbbbbbccccccc")
        self.assertEqual(self.started[7].topic, f"{self.topic}.b")
        self.assertEqual(consumer.health().state, "stopped")

    async def test_weights(self) -> None:
        await self.add("a", 20, weight=4)
        await self.add("b", 20, weight=1)
        async with self.running(None, max_messages=3):
            await self.until(lambda: len(self.started) == 40)
        self.assertEqual(self.order()[:20], "abaaa" * 4)

    async def test_urgent_message_overtakes_prefetched_ones_of_a_key(self) -> None:
        await self.add("a")
        await self.add("b", 3, ordering="key")
        blocked = self.hanging_handler()
        async with self.running(lambda m: blocked(m) if m.body == b"b1" else next_tick()) as consumer:
            await self.until(lambda: blocked.messages and consumer.health().waiting == 1)
            await self.send("a", 3)
            await self.until(lambda: consumer.health().waiting == 2)
            blocked.resume.set()
            await self.until(lambda: len(self.started) == 6)
        self.assertEqual(b" ".join(m.body for m in self.started), b"b0 b1 a0 a1 a2 b2")

    async def test_waiting_message_is_given_back_and_keeps_its_rank(self) -> None:
        await self.add("a")
        await self.add("b", 2)
        blocked = self.hanging_handler()
        async with self.running(blocked) as consumer:
            await self.until(lambda: blocked.messages)
            await self.send("a", 1)
            await self.until(lambda: consumer.health().waiting)
            self.advance(300)
            await self.until(lambda: self.proxy.bodies("release") and self.proxy.bodies("extend"))
            self.assertEqual((consumer.health().active, consumer.health().waiting), (1, 0))
            self.assertEqual(len(self.proxy.bodies("claims")), 3)
            blocked.resume.set()
            await self.until(lambda: len(self.started) == 3)
        self.assertEqual([(m.body, m.attempt) for m in self.started], [(b"b0", 1), (b"a0", 1), (b"b1", 1)])

    async def test_rate_limited_message_waits_for_three_seconds_at_most(self) -> None:
        await self.add("a")
        await self.add("b", 3)
        blocked = self.hanging_handler()
        async with self.running(blocked) as consumer:
            await self.until(lambda: blocked.messages)
            limit = {"rate_limit": {"deliveries": 1, "period": 3600}}  # is set while the consumer runs
            await self.admin.call("PATCH", f"/v1/topics/{self.topic}.a/subscriptions/a", limit)
            await self.send("a", 5)
            await self.until(lambda: consumer.health().waiting)
            self.advance(2)
            await give_faults_time()
            self.assertEqual(consumer.health().waiting, 1)
            self.advance(1)
            await self.until(lambda: self.proxy.bodies("release"))
            blocked.resume.set()
            await self.until(lambda: self.order() == "bbb")

    async def test_slowly_limited_source_claims_only_for_a_free_slot(self) -> None:
        await self.add("a", rate_limit_per_key={"deliveries": 10, "period": 86400, "burst": 10})
        await self.add("b")
        blocked = self.hanging_handler()
        spy = patch.object(Share, "assume_backlog_by", autospec=True, side_effect=Share.assume_backlog_by)
        deferred = self.enterContext(spy)
        async with self.running(blocked) as consumer:
            await self.until(lambda: sum(claim["wait"] > 0 for claim in self.proxy.bodies("claims")) == 2)
            await self.send("b", 3)
            await self.until(lambda: deferred.called)  # its poll has ended
            await self.send("a", 10)
            self.advance(5)
            await give_faults_time()
            self.assertEqual(consumer.health().waiting, 0)
            blocked.resume.set()
            await self.until(lambda: len(self.started) == 13)
        self.assertEqual((self.order(), self.proxy.bodies("release")), ("baaaaaaaaaabb", []))

    async def test_limit_of_slots_keeps_the_others_free(self) -> None:
        await self.add("a")
        await self.add("b", 5)
        self.sources[1] = replace(self.sources[1], max_concurrency=2)
        blocked = self.hanging_handler()
        async with self.running(blocked, concurrency=3) as consumer:
            await self.until(lambda: len(self.started) == 2)
            await self.send("a", 1)
            await self.until(lambda: len(self.started) == 3)
            self.assertEqual((self.order(), consumer.health().waiting), ("bba", 0))
            blocked.resume.set()
            await self.until(lambda: len(self.started) == 6)

    async def test_retry_keeps_the_order_of_a_key(self) -> None:
        async def handle(message: Message) -> None:
            if message.body == b"a1" and message.attempt == 1:
                raise Retry(0)

        await self.add("a", 4, ordering="key")
        await self.add("b", 4)
        with self.assertLogs("spillway"):
            async with self.running(handle, concurrency=3):
                await self.until(lambda: len(self.started) == 9)
        self.assertEqual(b" ".join(m.body for m in self.started if m.subscription == "a"), b"a0 a1 a1 a2 a3")

    async def test_unavailable_sources_do_not_hold_up_the_others(self) -> None:
        hanging, resume = Event(), Event()
        self.addCleanup(resume.set)

        def intercept(action: str, body: bytes) -> Reply | None:
            timeout = json.loads(body)["visibility_timeout"] if action == "claims" else None
            if timeout == 602:
                hanging.set()
                resume.wait()
            return (502, {}, b"") if timeout == 601 else None

        await self.add("paused", 1)
        await self.post("paused", "pause")
        await self.add("failing", 1, visibility_timeout=601)
        await self.add("hanging", visibility_timeout=602)
        await self.add("b", 3)
        self.proxy.intercept = intercept
        with self.assertLogs("spillway"):
            async with self.running(None) as consumer:
                await self.until(hanging.is_set)
                self.advance(1)
                await self.until(lambda: self.order() == "bbb" and consumer.health().state == "retrying")
                resume.set()

    async def test_idle_sources_have_one_long_poll_each(self) -> None:
        await self.add("a")
        await self.add("b")
        async with self.running(None) as consumer:
            await self.until(lambda: len(self.proxy.bodies("claims")) >= 4)
            self.assertTrue(consumer.health().healthy)
        self.assertEqual(sorted(claim["wait"] for claim in self.proxy.bodies("claims")), [0, 0, 20, 20])

    async def test_sources_share_the_slots_and_stall_together(self) -> None:
        await self.add("a", 1)
        await self.add("b", 5)
        blocked = self.hanging_handler()
        with self.assertLogs("spillway"):
            async with self.running(blocked, concurrency=3, timeout=1) as consumer:
                await self.until(lambda: len(blocked.messages) == 3)
                self.advance(2)
                await self.until(lambda: consumer.health().state == "stalled")
                consumer.stop()
                blocked.resume.set()
        self.assertEqual(sorted(self.order()), ["a", "b", "b"])

    async def test_fatal_error_names_its_source_and_drains_the_others(self) -> None:
        await self.add("a")
        await self.add("b", 2)
        blocked = self.hanging_handler()
        with self.assertLogs("spillway"), self.assertRaisesRegex(SourceError, "subscription 'a': ") as raised:
            async with self.running(blocked) as consumer:
                await self.until(lambda: blocked.messages)
                await self.admin.delete_subscription(f"{self.topic}.a", "a")
                await self.until(lambda: consumer.health().state == "stopping")
                blocked.resume.set()
        self.assertIsInstance(raised.exception.__cause__, NotFoundError)
        self.assertEqual((consumer.health().state, consumer.health().error), ("failed", raised.exception))
        self.assertEqual((self.order(), len(self.proxy.bodies("ack"))), ("b", 1))
        with self.assertLogs("spillway"), self.assertRaisesRegex(SourceError, "subscription 'a': "):
            await self.consume(None)  # the subscription is now missing from the start


ThreadedPriorities, AsyncPriorities = both_flavors(Priorities)


def start(scheduler: SlotScheduler, count: int) -> list[int]:
    """Runs `count` messages one after the other, and returns the indexes of their sources."""
    order = []
    for _ in range(count):
        share = scheduler.next(0)
        scheduler.acquire(share, 0)
        scheduler.release(share)
        order.append(scheduler.shares.index(share))
    return order


class Scheduling(unittest.TestCase):
    def test_idle_source_accumulates_no_credit(self) -> None:
        scheduler = SlotScheduler(1, [(1, None)] * 2)
        busy, idle = scheduler.shares
        busy.ready = ["message"]
        idle.clear_backlog()
        start(scheduler, 100)
        idle.ready = ["message"]
        self.assertEqual(start(scheduler, 6), [1, 0, 1, 0, 1, 0])

    def test_weighted_source_reserves_only_its_turns(self) -> None:
        scheduler = SlotScheduler(4, [(1, None)] * 2)
        scheduler.shares[1].ready = ["message"]
        self.assertEqual(start(scheduler, 3), [1, 1, 1])
        self.assertIsNone(scheduler.next(0))

    def test_partial_claim_reserves_slots_only_when_it_is_outdated(self) -> None:
        scheduler = SlotScheduler(1, [(None, None)] * 2)
        urgent, low = scheduler.shares
        low.ready = ["message"]
        urgent.record_claim(0, is_full=False, duration=0)
        self.assertEqual([scheduler.next(0), scheduler.next(1)], [low, None])

    def test_invalid_sources(self) -> None:
        a = Source("a", "s")
        cases = {"empty": [], "twice": [a, a], "every source": [a, Source("b", "s", 1)], "a Source": ["a"], "list": a}
        for text, sources in cases.items():
            with self.subTest(text), self.assertRaisesRegex((TypeError, ValueError), text):
                PriorityConsumer(Client(ENDPOINT), sources, print)
        for weight in (0, 1.5, 1001):
            with self.subTest(weight), self.assertRaisesRegex(ValueError, "weight"):
                Source("a", "s", weight)
        for limit in (0, 1.5):
            with self.subTest(limit), self.assertRaisesRegex(ValueError, "max_concurrency"):
                Source("a", "s", max_concurrency=limit)
