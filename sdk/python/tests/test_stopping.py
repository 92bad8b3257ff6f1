"""Stopping a consumer while the server fails or hangs, in both flavors."""

import asyncio
from threading import Event
from unittest.mock import patch

from patience import NEVER
from spillway import Message, UnavailableError
from support import ENDPOINT, Awaited, Reply, both_flavors
from timing import next_tick, unless_hung

UNAVAILABLE = (503, {}, b"")


class Stopping:
    def break_server(self, *actions: str, hang: bool) -> None:
        """Makes requests fail, or hang until the test has ended. Only a stop can end the client's attempts in time."""
        self.client.retry_for, ended = 600, Event()
        self.addCleanup(ended.set)

        def intercept(action: str, _body: bytes) -> Reply | None:
            if action not in actions:
                return None
            if hang:
                ended.wait()
            return UNAVAILABLE

        self.proxy.intercept = intercept

    def count(self, action: str) -> int:
        return [name for name, _, _ in self.proxy.seen].count(action)

    async def stop_at(self, action: str, count: int = 1) -> None:
        """Runs a consumer, and stops it when the proxy has seen `count` more requests of a kind."""
        count += self.count(action)
        consumer = self.consumer(lambda _: self.fail("no handler may run"))
        running = asyncio.create_task(Awaited(consumer).run())
        await self.until(lambda: self.count(action) >= count)
        consumer.stop()
        await unless_hung(running)  # sooner than a request times out

    async def test_stop_during_a_failing_startup(self) -> None:
        self.break_server("s", hang=False)
        with self.assertLogs("spillway") as logs:
            await self.stop_at("s", 3)
        [line] = logs.output
        self.assertRegex(line, f"failed at {self.proxy.url} .*status 503")

    async def test_stop_during_a_hanging_startup(self) -> None:
        self.break_server("s", hang=True)
        await self.stop_at("s")
        self.assertEqual(self.count("claims"), 0)

    async def test_startup_fails_after_retry_for(self) -> None:
        self.break_server("s", hang=False)
        self.client.retry_for = 0
        with self.assertRaises(UnavailableError):
            await self.consume(lambda _: next_tick())

    async def test_stop_during_a_hanging_claim(self) -> None:
        await self.fill("a")
        self.enterContext(patch("spillway._consuming.supervisor.STOP_TIMEOUT", 0.05))
        self.break_server("claims", hang=True)
        await self.stop_at("claims")
        self.assertEqual(self.count("claims"), 1)

    async def test_stop_during_a_hanging_claim_in_a_backlog(self) -> None:
        await self.fill("a", "b")
        self.enterContext(patch("spillway._consuming.supervisor.STOP_TIMEOUT", 0.05))
        with self.assertLogs("spillway") as logs:
            async with self.running(
                lambda _: next_tick(self.break_server("claims", "ack", hang=True)), drain_timeout=NEVER
            ):
                await self.until(lambda: self.count("claims") == 2)
        self.assertIn("the claims of 1 messages are left to expire", logs.output[0])

    async def stop_during_a_poll(self, replies: list[Reply]) -> None:
        """The poll returns a message only after the requests to end it have got all of the replies."""
        await self.fill("a")
        ended, expected = Event(), len(replies)

        def intercept(action: str, _body: bytes) -> Reply | None:
            if action == "claims":
                ended.wait(60)
            if action == "polls" and len(replies) == 1:
                ended.set()
            return replies.pop(0) if action == "polls" else None

        self.proxy.intercept = intercept
        with self.assertNoLogs("spillway"):
            await self.stop_at("claims")
        self.assertEqual(self.count("polls"), expected)
        [poll_id] = [headers["Spillway-Poll-Id"] for action, _, headers in self.proxy.seen if action == "claims"]
        self.assertIn(f"/v1/topics/{self.topic}/subscriptions/s/polls/{poll_id}", self.proxy.paths)
        claimed = await self.admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/s/claims", {})
        self.assertEqual([message["attempt"] for message in claimed["messages"]], [1])

    async def test_stop_ends_the_poll_and_releases_its_messages(self) -> None:
        await self.stop_during_a_poll([(200, {}, b'{"ended": false}'), (200, {}, b'{"ended": true}')])

    async def test_stop_waits_for_a_poll_that_cannot_be_ended(self) -> None:
        await self.stop_during_a_poll([UNAVAILABLE])

    async def test_drain_timeout_cancels_a_handler_and_releases_its_message(self) -> None:
        await self.fill("a")

        async def handle(message: Message) -> None:
            consumer.stop()
            await self.until_cancelled(message)

        consumer = self.consumer(handle, drain_timeout=0)
        with self.assertLogs("spillway"):
            await Awaited(consumer).run()
        [release] = self.proxy.bodies("release")
        self.assertEqual((release["count_delivery"], release["reason"]), (False, "interrupted by a stop"))

    async def test_stop_leaves_a_hung_handler_behind(self) -> None:
        await self.fill("a")
        self.enterContext(patch("spillway._consuming.supervisor.CANCEL_GRACE", 0))
        handler = self.hanging_handler()
        with self.assertLogs("spillway") as logs:
            async with self.running(handler, drain_timeout=0):
                await self.until(lambda: handler.messages)
        self.assertIn("is left running", logs.output[-1])
        self.assertEqual((handler.messages[0].cancelled.is_set(), self.count("release")), (True, 0))

    async def test_stop_during_a_download_releases_the_message(self) -> None:
        await self.result(self.producer().send(bytes(2 << 20)))
        await self.fill()
        self.client.sign = lambda _, url, __: {"X-Fault": "by-reference" * ("/claims" in url)}
        downloading = Event()

        async def download(*_: object) -> None:
            downloading.set()
            while downloading.is_set():
                await self.client._runtime.sleep(0.01)

        self.addCleanup(downloading.clear)
        self.enterContext(patch("spillway._handling.received.download", download))
        consumer = self.consumer(lambda _: self.fail("no handler may run"))
        running = asyncio.create_task(Awaited(consumer).run())
        await self.until(downloading.is_set)
        consumer.stop()
        await unless_hung(running)
        self.assertEqual([request["count_delivery"] for request in self.proxy.bodies("release")], [False])

    async def give_up(self, hang: bool) -> None:
        await self.fill("a", "b", "c", "d")
        self.assume_fast_handlers()
        self.enterContext(patch("spillway._consuming.supervisor.STOP_TIMEOUT", 0.2))
        self.break_server("ack", "release", "extend", hang=hang)
        handled = []

        async def handle(message: Message) -> None:
            handled.append(message)
            if len(handled) == 2:
                consumer.stop()
                raise ValueError

        consumer = self.consumer(handle, drain_timeout=NEVER)
        with self.assertLogs("spillway") as logs:
            await unless_hung(Awaited(consumer).run())
        self.assertEqual(sum("of 4 messages are left to expire" in line for line in logs.output), 1)

    async def test_failing_acks_and_releases_end_at_the_deadline(self) -> None:
        await self.give_up(hang=False)

    async def test_hanging_acks_and_releases_end_at_the_deadline(self) -> None:
        await self.give_up(hang=True)

    async def test_deadline_starts_when_the_handlers_have_finished(self) -> None:
        await self.fill("a")
        self.client, skipped = self.connect(ENDPOINT), []
        clock = self.enterContext(patch("spillway._consuming.supervisor.time"))
        clock.monotonic.side_effect = lambda: sum(skipped)

        async def handle(_: Message) -> None:
            consumer.stop()
            await self.until(lambda: clock.monotonic.call_count > 2)
            skipped.append(NEVER + 1)  # more than the deadline

        consumer = self.consumer(handle)
        await Awaited(consumer).run()
        status = (await self.admin.get_subscription(self.topic, "s"))["status"]
        self.assertEqual((status["ready"], status["in_flight"]), (0, 0))


ThreadedStopping, AsyncStopping = both_flavors(Stopping)
