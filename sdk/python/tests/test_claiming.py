"""Claim sizes, giving messages back, polling, outages and health, in both flavors."""

from collections.abc import Awaitable, Callable
from threading import Event
from unittest.mock import patch

from spillway import Health, Message, NotFoundError, Retry, SpillwayError
from support import Awaited, Reply, both_flavors
from timing import eventually, next_tick

PAGE = b"<html>Back in a moment</html>"


class Claiming:
    def sizes(self) -> list[int]:
        return [claim["max_messages"] for claim in self.proxy.bodies("claims")]

    def released(self) -> list[dict[str, object]]:
        return [request | {"receipts": len(request["receipts"])} for request in self.proxy.bodies("release")]

    async def test_claims_grow_while_handlers_are_fast(self) -> None:
        await self.fill(*"a" * 150)
        self.keep_horizon()
        self.inject_clock(frozen=True)
        await self.consume(lambda _: next_tick())
        self.assertEqual(self.sizes()[:4], [1, 11, 121, 1000])

    async def test_rate_limit_bounds_the_lookahead(self) -> None:
        await self.fill(*"a" * 30, rate_limit={"deliveries": 4, "burst": 100})
        self.keep_horizon()
        self.inject_clock(frozen=True)
        await self.consume(lambda _: next_tick())
        self.assertEqual(max(self.sizes()[1:]), 3)

    async def test_slow_jobs_are_claimed_one_at_a_time(self) -> None:
        await self.fill(*"abc")
        self.keep_horizon()
        advance = self.inject_clock(frozen=True)
        await self.consume(lambda _: next_tick(advance(2)), max_messages=100)
        self.assertEqual(set(self.sizes()), {1})

    async def test_claim_asks_only_for_free_slots(self) -> None:
        await self.fill(*"abc")
        await self.consume(lambda _: self.until(lambda: len(self.sizes()) > 1), concurrency=4)
        self.assertEqual(self.sizes()[:2], [4, 1])

    async def test_only_messages_that_wait_for_a_slot_are_given_back(self) -> None:
        await self.fill("a1", "a2", "a3", "b1", "b2", "b3", ordering="key")
        self.assume_fast_handlers()
        advance, seen = self.inject_clock(), []

        async def handle(message: Message) -> None:
            seen.append((message.body.decode(), message.attempt))
            if len(seen) == 1:
                advance(160)
                await self.until(self.released)
                self.enterContext(patch("spillway._consuming.claim_size.ClaimSizer.lookahead", return_value=0))

        await self.consume(handle)
        # The rest of the slow key goes back when its handler has returned, so that other keys get the only slot too.
        self.assertEqual(self.released(), [{"receipts": n, "delay": 0, "count_delivery": False} for n in (3, 2)])
        by_key = sorted(seen, key=lambda entry: entry[0][0])
        self.assertEqual(by_key, [(body, 1) for body in ["a1", "a2", "a3", "b1", "b2", "b3"]])

    async def hang_past_timeout(self, inspect: Callable[[], Awaitable[None]], **config: object) -> None:
        await self.fill("k1", "k2", "k3", **config)
        self.assume_fast_handlers()
        advance, handler = self.inject_clock(), self.hanging_handler()
        async with self.running(handler, timeout=100) as consumer:
            await self.until(lambda: handler.messages)
            advance(160)
            await self.until(lambda: consumer.health() == Health("stalled", None, active=1, waiting=0))
            await inspect()
            consumer.stop()
            handler.resume.set()
        self.assertEqual([(r["receipts"], "reason" in r) for r in self.released()].count((1, True)), 1)
        self.assertIn({"receipts": 2, "delay": 0, "count_delivery": False}, self.released())

    async def test_hung_handler_keeps_only_its_key(self) -> None:
        async def inspect() -> None:
            await eventually(
                lambda: self.admin.get_subscription(self.topic, "s"), lambda found: found["status"]["in_flight"] <= 1
            )
            claimed = await self.admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/s/claims", {})
            self.assertEqual((claimed["messages"], len(self.released())), ([], 1))

        with self.assertLogs("spillway"):
            await self.hang_past_timeout(inspect, ordering="key")

    async def test_requests_get_out_while_a_handler_blocks(self) -> None:
        await self.fill("k1", "k2", "k3")
        self.assume_fast_handlers()
        advance, sent = self.inject_clock(), []
        events = {action: Event() for action in ["ack", "extend", "release"]}
        self.proxy.intercept = lambda action, _: events.get(action, Event()).set()

        async def handle(message: Message) -> None:
            if message.body == b"k2":
                advance(250)
                sent.extend(action for action, event in events.items() if event.wait(60))

        await self.consume(handle)
        self.assertEqual(sent, list(events))

    async def test_failures_share_release_requests(self) -> None:
        await self.fill(*"a" * 20, "after all failures")
        self.assume_fast_handlers()
        self.enterContext(patch("spillway._consuming.claims.FAILURE_GRACE", 0))  # each would end at another time
        all_failed = Event()
        self.proxy.intercept = lambda action, _: None if action != "release" or all_failed.wait(60) else (500, {}, b"")

        async def handle(message: Message) -> None:
            if message.body == b"a":
                raise Retry(600)
            all_failed.set()

        with self.assertLogs("spillway"):
            async with self.running(handle):
                await self.until(all_failed.is_set)
        self.assertEqual(sum(request["receipts"] for request in self.released()), 20)
        self.assertLessEqual(len(self.released()), 2)

    async def test_each_batch_takes_one_request_where_a_pause_is_announced(self) -> None:
        await self.admin.create_subscription(self.topic, "s", visibility_timeout=600)
        self.assume_fast_handlers()
        self.proxy.extra_headers = {"Spillway-Poll-Pause": "60"}
        self.enterContext(patch.multiple("spillway._consuming.poll_schedule", METERED_WAIT=19))
        self.enterContext(patch("spillway._consuming.dispatch.CLAIM_LINGER_METERED", 600))
        self.enterContext(patch("spillway._consuming.claims.ACK_WAIT_METERED", 600))
        send_batch = ("POST", f"/v1/topics/{self.topic}/messages", {"messages": [{"body": "a"}] * 100})
        await self.admin.call(*send_batch)
        async with self.running(lambda _: next_tick(), wait=None, concurrency=8):
            await self.until(lambda: len(self.sizes()) >= 2)
            await self.admin.call(*send_batch)
            await self.until(lambda: len(self.sizes()) >= 3)
        claims = [(claim["wait"], len(claim.get("ack", []))) for claim in self.proxy.bodies("claims")]
        self.assertEqual((claims, self.proxy.bodies("ack")), ([(0, 0), (19, 100), (19, 100)], []))

    async def test_ack_and_stop_end_a_pause(self) -> None:
        await self.admin.create_subscription(self.topic, "s", visibility_timeout=600)
        await self.result(self.producer().send("a"))
        self.proxy.extra_headers = {"Spillway-Poll-Pause": "600"}
        self.enterContext(patch.multiple("spillway._consuming.poll_schedule", FIRST_POLL_PAUSE=600, METERED_WAIT=0.01))
        self.enterContext(patch("spillway._consuming.claims.MAX_POLL_PAUSE", 600))
        async with self.running(lambda _: self.until(lambda: len(self.sizes()) == 2), wait=None, concurrency=2):
            await self.until(lambda: len(self.sizes()) >= 3)
        self.assertEqual([claim["wait"] for claim in self.proxy.bodies("claims")][:3], [0, 0.01, 0])

    async def test_running_consumer_retries_what_is_not_from_spillway(self) -> None:
        await self.fill("a")
        self.enterContext(patch("spillway._consuming.poll_schedule.FIRST_RETRY_PAUSE", 0))
        replies = [(status, {}, PAGE) for status in (200, 302, 403, 404, 408)]
        replies += [(200, {}, b"[]"), (200, {}, b"{}"), (403, {}, b'{"error": {"code": "Denied"}}')]
        self.proxy.intercept = lambda action, _: replies.pop() if action == "claims" and replies else None
        self.proxy.extra_headers = {"Spillway-Warning": "note"}
        self.client.on_warning = lambda _: 1 / 0
        states, handled = [], []

        def sign(_method: str, url: str, _body: bytes | None) -> dict[str, str]:
            states.append(consumer.health().state)
            if len(states) == 2:
                raise OSError("the token cannot be refreshed")
            return {}

        self.client.sign = sign
        consumer = self.consumer(lambda _: next_tick(handled.append(consumer.health())))
        with self.assertLogs("spillway"):
            await Awaited(consumer).run()
        self.assertEqual(states[:11], ["not_started", "running", *["retrying"] * 9])
        self.assertEqual([(h.healthy, h.active, h.error.code) for h in handled], [(True, 1, "http_error")])
        self.assertEqual(consumer.health().state, "stopped")

    async def test_refused_wait_is_no_failure(self) -> None:
        await self.fill("a")
        self.enterContext(patch("spillway._consuming.poll_schedule.FIRST_RETRY_PAUSE", 0))
        refusal = b'{"error": {"code": "throttled", "message": "", "retryable": true, "details": {"field": "wait"}}}'
        replies, health = [(429, {}, refusal)] * 3, []
        self.proxy.intercept = lambda action, _: replies.pop() if action == "claims" and replies else None
        consumer = self.consumer(lambda _: next_tick(health.append(consumer.health())))
        with self.assertNoLogs("spillway", "WARNING"):
            await Awaited(consumer).run()
        self.assertEqual((replies, [(h.state, h.error) for h in health]), ([], [("running", None)]))

    async def test_ack_is_retried_after_a_page_of_a_proxy(self) -> None:
        await self.fill("a")
        replies = [(404, {}, PAGE)]
        self.proxy.intercept = lambda action, _: replies.pop() if action == "ack" and replies else None
        consumer = self.consumer(lambda _: next_tick(consumer.stop()))
        with self.assertLogs("spillway"):
            await Awaited(consumer).run()
        self.assertEqual((await self.admin.get_subscription(self.topic, "s"))["status"]["in_flight"], 0)

    async def test_permanent_error_fails_visibly_and_run_can_be_repeated(self) -> None:
        await self.fill("a")
        gone = b'{"error": {"code": "subscription_not_found", "message": "deleted", "retryable": false}}'
        self.proxy.intercept = lambda action, _: (404, {}, gone) if action == "claims" else None
        handled = []
        consumer = self.consumer(lambda message: next_tick(handled.append(message.body)))
        with self.assertLogs("spillway", "ERROR"), self.assertRaises(NotFoundError) as caught:
            await Awaited(consumer).run()
        self.assertEqual(consumer.health(), Health("failed", caught.exception))
        self.proxy.intercept = lambda *_: None
        await Awaited(consumer).run()
        self.assertEqual(handled, [b"a"])

    async def test_wrong_address_fails_at_the_start(self) -> None:
        for reply in [(200, {}, PAGE), (200, {}, b"{}"), (403, {}, PAGE), (404, {}, PAGE)]:
            self.client, self.proxy.intercept = self.connect(self.proxy.url), lambda *_, reply=reply: reply
            with self.assertLogs("spillway"), self.assertRaisesRegex(SpillwayError, "^http_error") as caught:
                await self.consume(lambda _: next_tick())
            self.assertFalse(caught.exception.retryable)

    async def test_claim_expires_by_the_local_clock_after_failed_extensions(self) -> None:
        await self.fill("a", visibility_timeout=60)
        advance, handler, timeouts = self.inject_clock(frozen=True), self.hanging_handler(), self.record_timeouts()
        self.enterContext(
            patch("spillway._api.base.SLOWEST_UPLOAD", float("inf"))
        )  # adds no time for the request's body

        def fail_extensions(action: str, _body: bytes) -> Reply | None:
            return (502, {}, PAGE) if action == "extend" else None

        self.proxy.intercept = fail_extensions
        with self.assertLogs("spillway"):
            async with self.running(handler) as consumer:
                await self.until(lambda: handler.messages)
                advance(20)
                await self.until(lambda: len(self.proxy.bodies("extend")) >= 2)
                self.assertEqual(consumer.health().state, "retrying")
                advance(40)
                await self.until(handler.messages[0].cancelled.is_set)
                consumer.stop()
                handler.resume.set()
        self.assertLessEqual(max(timeouts["extend"]), 20)  # half of the claim's remaining time
        self.assertEqual(self.proxy.bodies("ack") + self.released(), [])


ThreadedClaiming, AsyncClaiming = both_flavors(Claiming)
