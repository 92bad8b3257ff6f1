"""Backoff, timeouts, middleware, acks and tracing, in both flavors."""

import asyncio
import json
import pickle
from collections.abc import Callable
from datetime import timedelta
from threading import Event
from unittest.mock import patch

from opentelemetry import baggage, context, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from patience import HANG
from spillway import AsyncConsumer, AsyncProducer, Client, DeadLetter, Message, Postpone, Producer, Retry, SpillwayError
from spillway._consuming.settler import group_releases
from spillway._handling.outcomes import Release, release_for
from spillway.errors import new_error
from support import ENDPOINT, TOKEN, Awaited, Reply, both_flavors
from timing import block_until, give_faults_time, hang, next_tick

TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"


class Consuming:
    def end_claim(self, message: Message, *, seek_to: str) -> None:
        """Seeks, and then releases a message behind its handler's back."""
        admin = Client(ENDPOINT, token=TOKEN)
        admin.seek(self.topic, "s", seek_to)
        release = {"receipts": [message.job_reference().receipt], "delay": 0, "count_delivery": False}
        admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/s/release", release)

    def skip_delays(self) -> None:
        """Makes the server redeliver at once, whatever delay a release has."""

        def release_now(action: str, body: bytes) -> Reply | None:
            if action != "release" or json.loads(body).get("dead_letter"):
                return None
            client = Client(ENDPOINT, token=TOKEN)
            response = client.call(
                "POST", f"/v1/topics/{self.topic}/subscriptions/s/release", json.loads(body) | {"delay": 0}
            )
            return 200, {}, json.dumps(response).encode()

        self.proxy.intercept = release_now

    def releases(self) -> list[tuple[str, float | None]]:
        return [
            (request["reason"], request["delay"]) for request in self.proxy.bodies("release") if "reason" in request
        ]

    async def fail_with(self, errors: list[Exception], **options: object) -> None:
        async def handle(message: Message) -> None:
            if message.attempt <= len(errors):
                raise errors[message.attempt - 1]

        self.skip_delays()
        self.enterContext(patch("spillway._consuming.claims.FAILURE_GRACE", 0))
        with self.assertLogs("spillway") as self.logs:
            await self.consume(handle, **options)

    async def test_default_backoff_and_reasons(self) -> None:
        await self.fill("a")
        await self.fail_with([KeyError("email"), ValueError(), Retry(0), *[OSError("x")] * 8])
        doubled = [("OSError: x", delay) for delay in [8, 16, 32, 64, 128, 256, 512, 600]]
        self.assertEqual(self.releases(), [("KeyError: 'email'", 1), ("ValueError", 2), ("Retry: 0", 0), *doubled])

    async def test_retry_takes_a_timedelta_and_needs_a_finite_number(self) -> None:
        await self.fill("a")
        invalid = [Retry(float("nan")), Retry("soon"), Retry(float("inf"))]
        await self.fail_with([Retry(86400), Retry(timedelta(hours=1)), *invalid])
        self.assertEqual([delay for _, delay in self.releases()], [86400, 3600, 4, 8, 16])

    async def test_backoff_of_the_subscription_wins(self) -> None:
        await self.fill("a", backoff=[5])
        await self.fail_with([ValueError()])
        self.assertEqual(self.releases(), [("ValueError", None)])

    async def test_default_backoff_can_be_turned_off(self) -> None:
        await self.fill("a")
        await self.fail_with([ValueError()], default_backoff=False)
        self.assertEqual(self.releases(), [("ValueError", None)])

    async def test_dead_letter_without_a_topic_is_retried_and_logged(self) -> None:
        await self.fill("a")
        await self.fail_with([DeadLetter("hopeless")])
        self.assertEqual(self.releases(), [("hopeless", None), ("hopeless", 1)])
        self.assertRegex(self.logs.output[-1], "^ERROR.*DeadLetter was refused")

    async def test_failure_is_logged_with_its_reason_and_the_next_step(self) -> None:
        await self.admin.create_topic(f"{self.topic}.dead")
        await self.fill("a", max_deliveries=5, dead_letter_topic=f"{self.topic}.dead")
        await self.fail_with([Retry(after=3), DeadLetter("bad input")])
        where = f"(topic '{self.topic}', subscription 's')"
        self.assertEqual(
            [record.getMessage().split(" ", 2)[2] for record in self.logs.records],
            [
                f"{where} failed in attempt 1: Retry: 3; releasing it for a retry in 3 s",
                f"{where} failed in attempt 2: bad input; moving it to the dead-letter topic",
            ],
        )

    async def fail_download_once(self, error: SpillwayError) -> list[int]:
        """Consumes a message that has one delivery, and returns the attempts that reached the handler."""
        await self.admin.create_topic(f"{self.topic}.dead")
        await self.result(self.producer().send(bytes(2 << 20)))
        await self.fill(max_deliveries=1, dead_letter_topic=f"{self.topic}.dead")
        self.client.sign = lambda _, url, __: {"X-Fault": "by-reference" * ("/claims" in url)}
        self.enterContext(patch("spillway._handling.received.download", side_effect=[error, b"body"]))
        self.skip_delays()
        attempts = []
        with self.assertLogs("spillway"):
            await self.consume(lambda message: next_tick(attempts.append(message.attempt)))
        return attempts

    async def test_outage_of_the_object_store_does_not_count_a_delivery(self) -> None:
        self.assertEqual(await self.fail_download_once(new_error("unavailable", "status 503", retryable=True)), [1])
        self.assertEqual([(r["delay"], r["count_delivery"]) for r in self.proxy.bodies("release")], [(1, False)])
        self.assertEqual(await self.read_all(f"{self.topic}.dead"), [])

    async def test_damaged_body_counts_a_delivery(self) -> None:
        self.assertEqual(await self.fail_download_once(new_error("corrupt", "the download is too short")), [])
        self.assertEqual([request.get("count_delivery") for request in self.proxy.bodies("release")], [None])

    async def test_retry_can_be_hashed_and_pickled(self) -> None:
        self.assertEqual({pickle.loads(pickle.dumps(error)) for error in [Retry(3), Retry(after=3)]}, {Retry(3)})

    async def test_exception_groups_are_unwrapped(self) -> None:
        await self.admin.create_topic(f"{self.topic}.dead")
        await self.fill("a", max_deliveries=5, dead_letter_topic=f"{self.topic}.dead")
        groups = [[Retry(7)], [Retry(7), KeyError("k")], [OSError(), ExceptionGroup("", [DeadLetter("bad")])]]
        await self.fail_with([ExceptionGroup("unhandled errors in a TaskGroup", group) for group in groups])
        self.assertEqual(self.releases(), [("Retry: 7", 7), ("KeyError: 'k'", 2), ("bad", None)])
        self.assertEqual(len(await self.read_all(f"{self.topic}.dead")), 1)

    async def test_middleware_sees_a_timeout_as_a_failure(self) -> None:
        await self.fill("a")
        advance, errors = self.inject_clock(), []

        def threaded(message: Message, call_next: Callable[[Message], object]) -> None:
            try:
                call_next(message)
            except BaseException as error:
                errors.append(type(error))

        async def native(message: Message, call_next: Callable[..., asyncio.Future[object]]) -> None:
            try:
                await call_next(message)
            except BaseException as error:
                errors.append(type(error))

        async def handle(message: Message) -> None:
            advance(100)
            await self.until(message.cancelled.is_set)

        consumer = self.consumer(handle, timeout=100, middleware=[threaded if self.threaded else native] * 2)
        self.proxy.intercept = lambda action, _: consumer.stop() if action == "release" else None
        with self.assertLogs("spillway"):
            await Awaited(consumer).run()
        self.assertEqual(set(errors), {TimeoutError})
        self.assertEqual(self.releases(), [("TimeoutError: the handler exceeded its timeout of 100 s", 1)])

    async def test_handler_that_ignores_its_timeout_keeps_its_key_and_fails(self) -> None:
        await self.fill("k1", "k2", ordering="key")
        self.assume_fast_handlers()
        advance, events = self.inject_clock(), []

        async def handle(message: Message) -> None:
            if (message.body, message.attempt) == (b"k1", 1):
                advance(100)
                await self.until_cancelled(message)
                await give_faults_time()
                events.append(len(self.proxy.bodies("release")))
            events.append(message.body)

        self.skip_delays()
        consumer = self.consumer(handle, timeout=100, concurrency=2)
        with self.assertLogs("spillway"):
            await Awaited(consumer).run()
        self.assertEqual(events, [0, b"k1", b"k1", b"k2"])
        self.assertEqual(self.releases()[0], ("TimeoutError: the handler exceeded its timeout of 100 s", 1))

    async def test_lost_claim_cancels_the_handler(self) -> None:
        await self.fill("a")
        advance, cancelled = self.inject_clock(), []

        async def handle(message: Message) -> None:
            consumer.stop()
            self.end_claim(message, seek_to="latest")
            advance(200)  # until the first extension
            await self.until_cancelled(message)
            cancelled.append(message.body)

        consumer = self.consumer(handle)
        with self.assertLogs("spillway") as logs:
            await Awaited(consumer).run()
        self.assertEqual((cancelled, self.releases(), self.proxy.bodies("ack")), ([b"a"], [], []))
        self.assertIn("its claim was lost", logs.output[0])

    async def test_redelivered_key_waits_for_the_handler_that_lost_its_claim(self) -> None:
        await self.fill("k1", ordering="key")
        events = []

        async def handle(message: Message) -> None:
            events.append("start")
            if len(events) == 1:
                self.end_claim(message, seek_to="earliest")
                seen = len(self.proxy.bodies("claims"))
                await self.until(lambda: len(self.proxy.bodies("claims")) > seen + 1)  # one of them has redelivered it
            else:
                await self.until(lambda: logs.output)  # the first ack fails, unless the second one overtakes it
            events.append("end")

        with self.assertLogs("spillway") as logs:
            await self.consume(handle, concurrency=2)
        self.assertEqual(events, ["start", "end"] * 2)

    async def test_free_slots_are_filled_while_handlers_are_running(self) -> None:
        await self.fill("a", "b", "c")
        started = []

        async def handle(message: Message) -> None:
            started.append(message)
            await self.until(lambda: len(started) >= 3)

        with self.assertNoLogs("spillway"):
            await self.consume(handle, concurrency=3, max_messages=1)
        self.assertEqual([message.attempt for message in started], [1, 1, 1])

    async def test_middleware_runs_outermost_first(self) -> None:
        await self.fill("a")
        events = []

        def layer(name: str) -> Callable[..., object]:
            def threaded(message: Message, call_next: Callable[[Message], object]) -> None:
                events.append(name)
                call_next(message)
                events.append(f"/{name}")

            async def native(message: Message, call_next: Callable[..., asyncio.Future[object]]) -> None:
                events.append(name)
                await call_next(message)
                events.append(f"/{name}")

            return threaded if self.threaded else native

        await self.consume(lambda m: next_tick(events.append(m.body)), middleware=[layer("1"), layer("2")])
        self.assertEqual(events, ["1", "2", b"a", "/2", "/1"])

    async def test_claims_carry_acks_again_after_a_failure(self) -> None:
        await self.fill(*"abcdefghi")
        self.assume_fast_handlers()
        self.enterContext(patch("spillway._consuming.claims.ACK_WAIT_BUSY", 600))
        self.enterContext(patch("spillway._consuming.dispatch.Dispatcher._pause"))
        claims = lambda: self.proxy.bodies("claims")  # noqa: E731
        self.proxy.intercept = lambda action, _: (502, {}, b"") if action == "claims" and len(claims()) == 2 else None
        with self.assertLogs("spillway"):
            await self.consume(lambda _: next_tick(), max_messages=3)
        self.assertEqual([len(claim.get("ack", [])) for claim in claims()], [0, 3, 3, 3, 3])
        self.assertEqual(self.proxy.bodies("ack"), [])

    async def test_ack_that_fails_in_a_claim_is_not_added_to_another_claim(self) -> None:
        await self.fill("a", "b")
        self.enterContext(patch("spillway._consuming.claims.ACK_WAIT_BUSY", 600))

        async def handle(message: Message) -> None:
            if len(self.proxy.bodies("claims")) == 1:
                self.end_claim(message, seek_to="earliest")
            else:
                await self.until(lambda: logs.output)

        with self.assertLogs("spillway") as logs:
            await self.consume(handle, max_messages=1)
        receipts = [receipt for claim in self.proxy.bodies("claims") for receipt in claim.get("ack", [])]
        self.assertEqual(receipts.count(receipts[0]), 1)
        self.assertEqual(self.proxy.bodies("ack"), [{"receipts": receipts[:1]}])
        self.assertIn("ack failed: claim_lost", logs.output[0])

    async def test_ack_does_not_wait_for_a_slow_handler_and_stop_releases_the_rest(self) -> None:
        await self.fill("k1", "k2", "k3")
        self.assume_fast_handlers()

        async def handle(message: Message) -> None:
            if message.body == b"k2":
                await self.until(lambda: self.proxy.bodies("ack"))
                consumer.stop()

        consumer = self.consumer(handle)
        await Awaited(consumer).run()
        status = (await self.admin.get_subscription(self.topic, "s"))["status"]
        self.assertEqual((status["ready"], status["in_flight"], self.releases()), (1, 0, []))

    async def test_ack_does_not_wait_for_a_long_poll(self) -> None:
        await self.fill("a", "b")
        self.enterContext(patch("spillway._consuming.claims.ACK_WAIT_BUSY", 600))
        acked = Event()

        def hold_second_claim(action: str, _body: bytes) -> None:
            if action == "ack":
                acked.set()
            if action == "claims" and len(self.proxy.bodies("claims")) == 2:
                self.acked_during_poll = acked.wait(HANG)

        async def handle(message: Message) -> None:
            await self.until(lambda: len(self.proxy.bodies("claims")) >= 2)
            if message.body == b"b":
                await give_faults_time()  # meanwhile the other ack starts to wait for the next claim

        self.proxy.intercept = hold_second_claim
        await self.consume(handle, concurrency=3)
        self.assertTrue(self.acked_during_poll)

    async def forward(self, message: Message) -> None:
        """Sends a message from within a handler."""
        kind = Producer if self.threaded else AsyncProducer
        await self.result(kind(self.client, f"{self.topic}.next").send(message.body))

    async def test_trace_context_is_inherited_without_opentelemetry(self) -> None:
        await self.admin.create_topic(f"{self.topic}.next")
        context = {"traceparent": TRACEPARENT, "tracestate": "a=b"}
        await self.result(self.producer().send("traced", headers=context | {"other": "x"}))
        await self.fill("untraced")
        await self.consume(self.forward)
        self.assertEqual([m.headers for m in await self.read_all(f"{self.topic}.next")], [context, {}])

    async def test_settle_spans_metrics_and_baggage(self) -> None:
        exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        reader = InMemoryMetricReader()
        meters = MeterProvider([reader], shutdown_on_exit=False)
        self.enterContext(patch("opentelemetry.trace.get_tracer_provider", lambda: provider))
        self.enterContext(patch("opentelemetry.metrics.get_meter_provider", lambda: meters))
        token = context.attach(baggage.set_baggage("tenant", "acme"))
        await self.fill("a")
        context.detach(token)
        tenants = []

        async def handle(message: Message) -> None:
            tenants.append(baggage.get_baggage("tenant"))
            if message.attempt == 1:
                raise Retry(0)

        with self.assertLogs("spillway"):
            await self.consume(handle)
        self.assertEqual(tenants, ["acme", "acme"])
        spans = exporter.get_finished_spans()
        servers = {(span.attributes["server.address"], span.attributes["server.port"]) for span in spans}
        self.assertEqual(servers, {("127.0.0.1", self.proxy.server_port)})
        settled = [span for span in spans if span.attributes["messaging.operation.type"] == "settle"]
        self.assertCountEqual([span.name for span in settled], [f"release {self.topic}", f"ack {self.topic}"])
        self.assertEqual({span.links[0].context.span_id for span in settled}, {spans[0].context.span_id})
        metrics = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        points = {metric.name.removeprefix("messaging."): metric.data.data_points for metric in metrics}
        self.assertEqual([points[f"client.{kind}.messages"][0].value for kind in ("sent", "consumed")], [1, 2])
        self.assertEqual([point.attributes.get("error.type") for point in points["process.duration"]], ["Retry", None])
        kinds = {point.attributes["messaging.operation.type"] for point in points["client.operation.duration"]}
        self.assertEqual(kinds, {"send", "receive", "settle"})

    async def test_postpone_is_no_failure_and_uses_no_attempt(self) -> None:
        exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        reader = InMemoryMetricReader()
        meters = MeterProvider([reader], shutdown_on_exit=False)
        self.enterContext(patch("opentelemetry.trace.get_tracer_provider", lambda: provider))
        self.enterContext(patch("opentelemetry.metrics.get_meter_provider", lambda: meters))
        await self.admin.create_topic(f"{self.topic}.dead")
        await self.fill("a", max_deliveries=1, dead_letter_topic=f"{self.topic}.dead")
        attempts = []

        async def handle(message: Message) -> None:
            attempts.append(message.attempt)
            if len(attempts) < 3:
                raise Postpone(0.01)

        with self.assertNoLogs("spillway"):
            await self.consume(handle)
        self.assertEqual(attempts, [1, 1, 1])
        self.assertEqual({span.status.is_ok for span in exporter.get_finished_spans()}, {True})
        metrics = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        self.assertEqual({p.attributes.get("error.type") for m in metrics for p in m.data.data_points}, {None})

    async def test_postponing_until_one_time_shares_requests(self) -> None:
        jobs = 200
        await self.fill(*(f"{i}" for i in range(jobs)))
        self.assume_fast_handlers()
        asked: list[float] = []

        async def handle(_: Message) -> None:
            asked.append(3600 - len(asked) / 1000)  # the remaining time shrinks
            raise Postpone(asked[-1])

        def hold_until_all_are_handled(action: str, _: bytes) -> None:
            block_until(lambda: action != "release" or len(asked) == jobs)

        self.proxy.intercept = hold_until_all_are_handled  # the count must not depend on the machine's speed
        consumer = self.consumer(handle, max_messages=jobs, concurrency=1)
        running = asyncio.ensure_future(Awaited(consumer).run())
        await self.until(lambda: len(asked) == jobs)
        consumer.stop()
        await running
        requests = self.proxy.bodies("release")
        self.assertLessEqual(len(requests), 4)
        granted = [request["delay"] for request in requests for _ in request["receipts"]]
        for delay, shared in zip(asked, granted, strict=True):
            self.assertTrue(delay <= shared <= delay + 1, f"{delay} became {shared}")

    def test_only_similar_postponements_share_a_request(self) -> None:
        delays = [0, 0.001, 1.9, 1.96, 2, 43198.9, 43199.1, 43200]
        entries = [(delay, release_for(Postpone(delay), 1, False)) for delay in delays] + [
            ("failed", Release(1.99, "error"))
        ]
        self.assertEqual(
            {release.delay: members for release, members in group_releases(entries).items()},
            {
                0: [0],
                0.001: [0.001],
                1.9: [1.9],
                1.99: ["failed"],
                2: [1.96, 2],
                43198.9: [43198.9],
                43200: [43199.1, 43200],
            },
        )

    async def test_postpone_lasts_longer_than_a_claim_can(self) -> None:
        await self.fill("a")
        errors = [Postpone(timedelta(days=1))]

        async def handle(_: Message) -> None:
            if errors:
                raise errors.pop()

        self.skip_delays()
        with self.assertNoLogs("spillway", "WARNING"):
            await self.consume(handle)
        self.assertEqual(self.releases(), [("postponed by the handler", 86400)])

    async def test_spans(self) -> None:
        exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        self.enterContext(patch("opentelemetry.trace.get_tracer_provider", lambda: provider))
        await self.admin.create_topic(f"{self.topic}.next")
        await self.fill("a")

        async def handle(message: Message) -> None:
            if message.attempt == 1:
                raise Retry(0)
            await self.forward(message)

        with self.assertLogs("spillway"):
            await self.consume(handle)
        send, failed, forwarded, process = [s for s in exporter.get_finished_spans() if s.kind.name != "CLIENT"]
        self.assertEqual((send.name, send.kind), (f"send {self.topic}", trace.SpanKind.PRODUCER))
        self.assertEqual((process.name, process.kind), (f"process {self.topic}", trace.SpanKind.CONSUMER))
        self.assertEqual([process.parent.span_id, process.links[0].context.span_id], [send.context.span_id] * 2)
        self.assertEqual(forwarded.parent, process.context)
        self.assertEqual(process.attributes["messaging.message.id"], send.attributes["messaging.message.id"])
        self.assertEqual(process.attributes["messaging.destination.subscription.name"], "s")
        self.assertEqual((failed.attributes["error.type"], failed.status.is_ok), ("Retry", False))

        self.topic += ".next"
        untouched = [{"traceparent": TRACEPARENT}, {str(n): "" for n in range(64)}, {"a": "x" * 16_380}]
        for headers in untouched:
            await self.result(self.producer().send("b", headers=headers))
        self.assertEqual([message.headers for message in (await self.read_all())[1:]], untouched)

    async def test_handler_or_middleware_that_is_not_callable_claims_nothing(self) -> None:
        await self.fill("a")
        for field, value in (("handler", None), ("middleware", ["timed"])):
            consumer = self.consumer(lambda _: next_tick())
            setattr(consumer, field, value)
            self.proxy.intercept = lambda action, _, stop=consumer.stop: stop() if action == "claims" else None
            with self.assertRaisesRegex(TypeError, "must be callable"):
                await Awaited(consumer).run()
        self.assertEqual(self.proxy.bodies("claims"), [])


ThreadedConsuming, AsyncConsuming = both_flavors(Consuming)


class AsyncConsuming(AsyncConsuming):
    async def test_cancelling_run_releases_all_messages_without_counting(self) -> None:
        await self.fill("a", "b", "c")
        started, attempts = [], []

        async def handle(message: Message) -> None:
            started.append(message)
            if len(started) == 1:
                await self.until_cancelled(message)  # swallows the cancellation
            else:
                await hang()

        consumer = self.consumer(handle, concurrency=2)
        running = asyncio.create_task(consumer.run())
        await self.until(lambda: len(started) == 2)
        running.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await running
        self.assertEqual(asyncio.all_tasks(), {asyncio.current_task()})
        await self.consume(lambda m: next_tick(attempts.append(m.attempt)))
        self.assertEqual(attempts, [1, 1, 1])

    async def test_middleware_that_does_not_await_the_handler_acknowledges_nothing(self) -> None:
        async def forgetful(message: Message, call_next: Callable[[Message], object]) -> None:
            call_next(message)

        await self.fill("a")
        with self.assertRaisesRegex(TypeError, "await next"):
            await self.consume(lambda _: next_tick(), middleware=[forgetful])
        self.assertEqual((await self.admin.get_subscription(self.topic, "s"))["status"]["ready"], 1)

    async def test_synchronous_handler_and_middleware_are_reported_once(self) -> None:
        await self.fill("a", "b")
        with self.assertLogs("spillway") as logs:
            await self.consume(lambda _: None, middleware=[lambda message, call_next: call_next(message)])
        for line, subject in zip(logs.output, ["middleware", "handler"], strict=True):
            self.assertIn(f"{subject} of an AsyncConsumer is synchronous", line)

    async def test_generator_is_not_acknowledged(self) -> None:
        await self.fill("a")
        with self.assertRaisesRegex(TypeError, "instead of doing its work"):
            await AsyncConsumer(self.client, self.topic, "s", lambda m: (yield m), wait=0.05).run()
        self.assertEqual((await self.admin.get_subscription(self.topic, "s"))["status"]["ready"], 1)
