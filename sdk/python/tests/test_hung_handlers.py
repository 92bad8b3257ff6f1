"""A job does not run beside itself, and a handler that never returns costs only its own slot."""

import asyncio
import json
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import patch

from trigger_support import Handle, TriggerSupport, batch_event

from spillway import AsyncConsumer, AsyncPriorityConsumer, Message, PriorityConsumer, Source
from support import Awaited, Flavor, both_flavors
from timing import eventually


class HungHandlers(TriggerSupport):
    def overdue(self) -> list[Any]:
        return [request for request in self.proxy.bodies("extend") if request.get("overdue")]

    async def act(self, action: str, **request: object) -> Any:  # noqa: ANN401
        return await self.admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/s/{action}", request)

    @asynccontextmanager
    async def running(self, handler: Handle, **options: object) -> AsyncIterator[Any]:
        """Ends the hung handler too, or a failed assertion would keep the stop waiting."""
        async with super().running(handler, **options) as consumer:
            try:
                yield consumer
            finally:
                consumer.stop()
                self.hung.resume.set()

    def hanging_on(self, body: str) -> Any:  # noqa: ANN401
        """Returns a handler that hangs on one body, and records all in `self.started`."""
        self.hung, self.started = self.hanging_handler(), []

        async def handle(message: Message) -> None:
            self.started.append(message.text())
            if message.text() == body:
                await self.hung(message)

        return handle

    async def test_handler_that_ignores_its_timeout_keeps_its_claim_and_is_reported_once(self) -> None:
        await self.subscribe(max_deliveries=1, visibility_timeout=600)
        self.message_id = await self.send("hang")
        skip, replies = self.inject_clock(), [(503, {}, b"")]
        self.proxy.intercept = lambda _, body: replies.pop() if b"overdue" in body and replies else None
        with self.assertLogs("spillway"):
            async with self.running(self.hanging_on("hang"), timeout=100, concurrency=2):
                await self.until(lambda: self.started)
                skip(106)
                await self.until(lambda: len(self.overdue()) == 2)
                await self.until_finished(await self.send("other"))
                skip(300)
                await self.until(lambda: len(self.plain_extensions()) > 2)
                status = (await self.admin.get_subscription(self.topic, "s"))["status"]
                self.assertEqual((status["in_flight"], self.proxy.bodies("release")), (1, []))
                self.hung.resume.set()
                letter = await self.dead_letter()
        self.assertIn("TimeoutError", letter.headers["spillway-dead-letter-reason"])
        self.assertEqual(self.started, ["hang", "other"])
        receipts = [self.hung.messages[0].job_reference().receipt]
        self.assertEqual(self.overdue(), [{"receipts": receipts, "visibility_timeout": 600, "overdue": True}] * 2)

    async def end_hung_message(self, *, with_followers: bool, pooled: bool = False) -> None:
        await self.subscribe(ordering="key", visibility_timeout=600)
        await self.send("hang", key="k")
        later = [await self.send(body, key="k") for body in ("second", "third") if with_followers]
        self.enterContext(patch("spillway._consuming.claim_size.ClaimSizer.lookahead", return_value=10))
        skip, handler = self.inject_clock(), self.handler(self.hanging_on("hang"))
        consumer = self.consumer(self.hanging_on("hang"), concurrency=2)
        if pooled:
            kind = PriorityConsumer if self.threaded else AsyncPriorityConsumer
            consumer = kind(self.client, [Source(self.topic, "s")], handler, concurrency=2, wait=0.05)
        running = asyncio.create_task(Awaited(consumer).run())
        self.addCleanup(consumer.stop)
        await self.until(lambda: self.started)
        await self.act("release", receipts=[self.hung.messages[0].job_reference().receipt], dead_letter=True)
        if with_followers:
            skip(250)  # until the next extension, which finds the claim lost
        later = later or [await self.send(body, key="k") for body in ("second", "third")]
        await self.until_finished(*later)
        self.assertEqual(self.started, ["hang", "second", "third"])
        self.hung.resume.set()
        await self.until(lambda: not consumer.health().active)
        await self.until_finished(await self.send("fourth", key="k"))
        consumer.stop()
        await running

    async def test_key_moves_on_once_an_operator_has_ended_its_hung_message(self) -> None:
        await self.end_hung_message(with_followers=False)

    async def test_key_moves_on_with_the_messages_that_were_claimed_behind_it(self) -> None:
        await self.end_hung_message(with_followers=True)

    async def test_key_moves_on_in_a_priority_consumer(self) -> None:
        await self.end_hung_message(with_followers=False, pooled=True)

    async def redeliver(self, **config: object) -> None:
        await self.subscribe(visibility_timeout=600, **config)
        self.enterContext(patch("spillway._consuming.failures.GIVE_BACK_DELAY", 0.05))
        ids = [await self.send("hang", key="k")]
        async with self.running(self.hanging_on("hang"), concurrency=3):
            await self.until(lambda: self.started)
            ids += [await self.send("second", key="k")] if config else []
            await self.act("release", receipts=[self.hung.messages[0].job_reference().receipt], delay=0)
            await self.until(lambda: len(self.proxy.bodies("release")) > 1 or config)
            claims = len(self.proxy.bodies("claims"))
            await self.until(lambda: len(self.proxy.bodies("claims")) > claims + 3)
            self.assertEqual(self.started, ["hang"])
            self.hung.resume.set()
            await self.until_finished(*ids)

    async def test_redelivery_does_not_start_beside_its_handler(self) -> None:
        await self.redeliver()
        self.assertEqual([message.attempt for message in self.hung.messages], [1, 2])

    async def test_redelivery_keeps_its_key_in_order(self) -> None:
        await self.redeliver(ordering="key")
        self.assertEqual(self.started, ["hang", "hang", "second"])

    async def test_earlier_message_that_returns_waits_for_the_running_one(self) -> None:
        await self.subscribe(ordering="key", visibility_timeout=600)
        await self.send("first", key="k")
        await self.send("hang", key="k")
        self.enterContext(patch("spillway._consuming.claim_size.ClaimSizer.lookahead", return_value=10))
        async with self.running(self.hanging_on("hang"), concurrency=2) as consumer:
            await self.until(lambda: len(self.started) == 2 and not consumer.health().waiting)
            await self.admin.seek(self.topic, "s", "earliest")
            await self.act("release", receipts=[self.hung.messages[0].job_reference().receipt], delay=0)
            await self.until(lambda: consumer.health().waiting or len(self.started) > 2)
            self.assertEqual(self.started, ["first", "hang"])

    async def test_target_gives_back_a_message_that_it_still_runs(self) -> None:
        webhook = self.webhook(self.hanging_on("a"))
        first = asyncio.create_task(self.post(webhook, batch_event("a")))
        await self.until(lambda: self.started)
        with self.assertLogs("spillway"):
            response = json.loads((await self.post(webhook, batch_event("a", "b"))).body)
        self.hung.resume.set()
        await first
        self.assertEqual(response["spillwayReleases"], [{"itemIdentifier": "a", "delay": 3, "countDelivery": False}])
        self.assertEqual(self.started, ["a", "b"])


ThreadedHungHandlers, AsyncHungHandlers = both_flavors(HungHandlers)


class AsyncHandlerWithThread(TriggerSupport, Flavor):
    threaded = False

    async def test_thread_of_a_cancelled_async_handler_keeps_its_claim(self) -> None:
        await self.subscribe(max_deliveries=1, visibility_timeout=600)
        await self.send("hang")
        skip, started, may_return = self.inject_clock(), threading.Event(), threading.Event()

        async def handle(_: Message) -> None:
            await asyncio.to_thread(lambda: (started.set(), may_return.wait()))

        consumer = AsyncConsumer(self.client, self.topic, "s", handle, timeout=100, wait=0.05)
        with self.assertLogs("spillway"):
            running = asyncio.create_task(consumer.run())
            try:
                await self.until(started.is_set)
                skip(106)
                await eventually(
                    lambda: self.admin.get_subscription(self.topic, "s"), lambda found: "handler_overdue" in str(found)
                )
                may_return.set()
                letter = await self.dead_letter()
            finally:
                may_return.set()
                consumer.stop()
                await running
        self.assertIn("TimeoutError", letter.headers["spillway-dead-letter-reason"])
