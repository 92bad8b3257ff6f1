"""How a job ends: acknowledged after its claim seemed to expire, alone in the process, or as a dead letter."""

import asyncio
import json
from collections.abc import Callable
from threading import Event
from typing import Any
from unittest.mock import patch

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from trigger_support import TriggerSupport

from spillway import AsyncPriorityConsumer, Message, PriorityConsumer, Source
from spillway._handling.isolation import isolation
from support import Awaited, ProxyHandler, Reply, both_flavors, is_cancelled_unseen, json_reply
from timing import Clock, block_for_faults, block_until, give_faults_time


class LateAcks:
    async def outlive_claim(self, observe: Callable[[Message], object]) -> list[int]:
        """Runs a handler that does not yield until its claim has expired locally, and returns the attempts."""
        await self.fill("a")
        advance, attempts = self.inject_clock(), []
        self.enterContext(patch("spillway._consuming.claims.Claims.extend_loop"))  # as if it could not run

        async def handle(message: Message) -> None:
            attempts.append(message.attempt)
            advance(700)
            block_until(lambda: is_cancelled_unseen(message))
            observe(message)
            consumer.stop()

        consumer = self.consumer(handle)
        with self.assertLogs("spillway") as self.logs:
            await Awaited(consumer).run()
        return attempts

    async def test_handler_that_never_saw_its_cancellation_is_acknowledged(self) -> None:
        self.assertEqual(await self.outlive_claim(lambda _: None), [1])
        self.assertEqual(len(self.proxy.bodies("ack")), 1)
        self.assertTrue((await self.admin.get_subscription(self.topic, "s"))["status"]["end"])
        self.assertEqual(len(self.logs.output), 1)
        self.assertRegex(self.logs.output[0], r"no request failed.*interpreter lock.*visibility_timeout \(600 s\)")

    async def test_handler_that_checked_its_cancellation_is_not_acknowledged(self) -> None:
        await self.outlive_claim(lambda message: message.cancelled.is_set())
        self.assertEqual(self.proxy.bodies("ack"), [])

    async def test_handler_that_waited_for_its_cancellation_is_not_acknowledged(self) -> None:
        await self.outlive_claim(lambda message: message.cancelled.wait())
        self.assertEqual(self.proxy.bodies("ack"), [])

    async def test_consumer_does_not_claim_its_own_running_job_again(self) -> None:
        """The process stalls during an extension until the claim has expired, as under the interpreter lock."""
        await self.fill("a")
        advance, claims_before, new_claims = self.inject_clock(), [], []
        lost = {"error": {"code": "claim_lost", "message": "injected", "retryable": False}}

        def stall(action: str, _body: bytes) -> Reply | None:
            if action != "extend" or claims_before:
                return None
            advance(450)
            claims_before.append(len(self.proxy.bodies("claims")))
            return json_reply({"results": [lost]})

        async def handle(message: Message) -> None:
            advance(250)
            block_until(lambda: claims_before and is_cancelled_unseen(message))
            block_for_faults(0.3)
            new_claims.append(len(self.proxy.bodies("claims")) - claims_before[0])

        self.proxy.intercept = stall
        with self.assertLogs("spillway"):
            await self.consume(handle, concurrency=8, wait=0.01)
        self.assertIn(new_claims, [[0], [1]])  # one may have begun before the stall


class RunningAlone:
    def mark(self, *bodies: str) -> None:
        """Makes the proxy set `run_alone` on the messages with these bodies."""

        def relay(request: ProxyHandler, body: bytes) -> Reply:
            status, headers, reply = request.ask_server(body)
            if request.path.endswith("/claims") and status == 200:
                response = json.loads(reply)
                for message in response["messages"]:
                    message["run_alone"] = message["body"] in bodies
                reply = json.dumps(response).encode()
                headers["Content-Length"] = str(len(reply))
            return status, headers, reply

        self.proxy.relay = relay

    def hold_second_claim(self, started: list[Any]) -> None:
        """Lets the first message start before the second one arrives. It would be given back otherwise."""

        def hold(action: str, _body: bytes) -> None:
            if action == "claims" and len(self.proxy.bodies("claims")) == 2:
                block_until(lambda: started)

        self.proxy.intercept = hold

    async def queue(self, subscription: str = "s", **config: object) -> None:
        await self.admin.create_subscription(self.topic, subscription, **{"visibility_timeout": 600} | config)

    async def send(self, *bodies: str) -> None:
        producer = self.producer(linger=0.01)
        for body in bodies:
            producer.send(body, key=body[0], headers={"kind": body})
        await Awaited(producer).flush()

    def in_flight(self) -> int:
        """Returns the number of messages that a crash would affect. A handler may call it."""
        with TriggerSupport.direct(self) as client:
            names = [subscription["name"] for subscription in client.list_subscriptions(self.topic)]
            return sum(client.get_subscription(self.topic, name)["status"]["in_flight"] for name in names)

    async def check_alone(self, start: Callable[..., list[Any]]) -> None:
        """A slow job runs when two marked ones arrive. Two others, which must run together, arrive meanwhile."""
        self.mark("x", "y")
        events: list[str] = []
        attempts: set[int] = set()
        claimed_while_alone: list[int] = []

        async def handle(message: Message) -> None:
            body = message.body.decode()
            events.append(f"+{body}")
            attempts.add(message.attempt)
            if body == "slow":
                await self.until(lambda: logs.output)
                await give_faults_time(0.1)
            elif body in "xy":
                claims = len(self.proxy.bodies("claims"))
                in_flight = self.in_flight()
                await give_faults_time(0.1)
                claimed_while_alone.append(len(self.proxy.bodies("claims")) - claims + in_flight - 1)
            else:
                await self.until(lambda: {"+a", "+b"} <= set(events))
            events.append(f"-{body}")

        consumers = start(handle)
        with self.assertLogs("spillway") as logs:
            runs = [asyncio.create_task(Awaited(consumer).run()) for consumer in consumers]
            try:
                await self.send("slow")
                await self.until(lambda: events)
                await self.send("x", "y")
                await self.until(lambda: "-y" in events and "-x" in events)
                await self.send("a", "b")
                await self.until(lambda: len(events) == 10)
            finally:
                for consumer in consumers:
                    consumer.stop()
                await asyncio.gather(*runs)
        self.assertIn(" ".join(events[:6]), ["+slow -slow +x -x +y -y", "+slow -slow +y -y +x -x"])
        self.assertEqual((attempts, claimed_while_alone), ({1}, [0, 0]))

    async def split_queue(self) -> None:
        """The marked messages go to another subscription than the rest."""
        await self.queue("s", filter={"headers": {"kind": ["slow", "a", "b"]}})
        await self.queue("marked", filter={"headers": {"kind": ["x", "y"]}})

    async def test_in_one_consumer(self) -> None:
        await self.queue()
        await self.check_alone(lambda handle: [self.consumer(handle, concurrency=4, wait=5)])

    async def test_with_ordering(self) -> None:
        await self.queue(ordering="key")
        await self.check_alone(lambda handle: [self.consumer(handle, concurrency=4)])

    async def test_in_two_consumers(self) -> None:
        def start(handle: Callable[..., Any]) -> list[Any]:
            consumers = [self.consumer(handle, concurrency=4, wait=5) for _ in range(2)]
            consumers[1].subscription = "marked"
            return consumers

        await self.split_queue()
        await self.check_alone(start)

    async def test_in_a_priority_consumer(self) -> None:
        def start(handle: Callable[..., Any]) -> list[Any]:
            kind = PriorityConsumer if self.threaded else AsyncPriorityConsumer
            sources = [Source(self.topic, "s"), Source(self.topic, "marked")]
            return [kind(self.client, sources, self.consumer(handle).handler, concurrency=4)]

        await self.split_queue()
        await self.check_alone(start)

    async def check_dependency(self, first: str, second: str) -> list[str]:
        """The handler of `first` waits for that of `second`, in another consumer. Returns the client's warnings."""
        await self.split_queue()
        self.mark("x")
        clock = Clock(self, "_handling.isolation", frozen=True)
        started, warnings = [], []
        self.client.on_warning = warnings.append

        async def handle(message: Message) -> None:
            started.append(message.body.decode())
            if message.body.decode() == first:
                await self.until(lambda: second in started)

        consumers = [self.consumer(handle, concurrency=4, wait=5) for _ in range(2)]
        consumers[1].subscription = "marked"
        with self.assertLogs("spillway") as logs:
            runs = [asyncio.create_task(Awaited(consumer).run()) for consumer in consumers]
            try:
                await self.send(first)
                await self.until(lambda: started)
                await self.send(second)
                await self.until(lambda: any(turn.pauses_all() for turn in isolation._turns.copy().values()))
                clock.advance(59)
                await give_faults_time(0.3)
                self.assertEqual(started, [first])
                clock.advance(1)
                await self.until(lambda: second in started)
            finally:
                for consumer in consumers:
                    consumer.stop()
                await asyncio.gather(*runs)
        self.assertEqual((started, len(logs.output)), ([first, second], 1))
        return warnings

    async def test_wait_for_another_consumer_is_limited(self) -> None:
        warnings = await self.check_dependency("a", "x")
        self.assertEqual([warning.partition(":")[0] for warning in warnings], ["not_isolated"])

    async def test_pause_of_another_consumer_is_limited(self) -> None:
        self.assertEqual(await self.check_dependency("x", "a"), [])

    async def test_other_consumers_work_while_it_waits_for_its_own(self) -> None:
        await self.split_queue()
        self.mark("y")
        started = []

        async def handle(message: Message) -> None:
            started.append(message.body)
            if message.body == b"x":
                await self.until(lambda: b"a" in started)

        consumers = [self.consumer(handle, concurrency=4, wait=5) for _ in range(2)]
        consumers[1].subscription = "marked"
        with self.assertLogs("spillway") as logs:
            runs = [asyncio.create_task(Awaited(consumer).run()) for consumer in consumers]
            try:
                await self.send("x")
                await self.until(lambda: started)
                await self.send("y")
                await self.until(lambda: logs.output)
                await self.send("a")
                await self.until(lambda: len(started) == 3)
            finally:
                for consumer in consumers:
                    consumer.stop()
                await asyncio.gather(*runs)
        self.assertEqual(started, [b"x", b"a", b"y"])

    async def test_message_that_still_waits_for_its_own_consumer_is_given_back_for_another(self) -> None:
        await self.split_queue()
        self.mark("y", "b")
        started = []

        async def handle(message: Message) -> None:
            started.append((message.body, message.attempt, self.in_flight()))
            if message.body == b"x":
                await self.until(lambda: self.proxy.bodies("release"))

        consumers = [self.consumer(handle, concurrency=4, wait=5) for _ in range(2)]
        consumers[1].subscription = "marked"
        with self.assertLogs("spillway") as logs:
            runs = [asyncio.create_task(Awaited(consumer).run()) for consumer in consumers]
            try:
                await self.send("x")
                await self.until(lambda: started)
                await self.send("y")
                await self.until(lambda: logs.output)
                await self.send("b")
                await self.until(lambda: len(started) == 3)
            finally:
                for consumer in consumers:
                    consumer.stop()
                await asyncio.gather(*runs)
        self.assertEqual(started, [(b"x", 1, 1), (b"b", 1, 1), (b"y", 1, 1)])

    async def test_waiting_messages_are_given_back_before_it_starts(self) -> None:
        await self.fill("k1", "k2", "k3")  # only one key's messages are stored in the order of their sends
        self.mark("k1")
        self.assume_fast_handlers()
        seen = []

        async def handle(message: Message) -> None:
            seen.append((message.body, message.attempt, self.in_flight() if message.body == b"k1" else None))

        with self.assertLogs("spillway"):
            await self.consume(handle)
        self.assertEqual((seen[0], sorted(seen[1:])), ((b"k1", 1, 1), [(b"k2", 1, None), (b"k3", 1, None)]))

    async def test_waiting_is_extended_and_ends_with_a_stop(self) -> None:
        await self.fill("k1", "k2")
        self.mark("k2")
        advance, seen = self.inject_clock(), []
        self.hold_second_claim(seen)

        async def handle(message: Message) -> None:
            seen.append(message.body)
            await self.until(lambda: logs.output)
            advance(250)
            await self.until(self.plain_extensions)
            consumer.stop()
            await self.until(lambda: self.proxy.bodies("release"))

        consumer = self.consumer(handle, concurrency=2, max_messages=1)
        with self.assertLogs("spillway") as logs:
            await Awaited(consumer).run()
        self.assertEqual((seen, len(self.plain_extensions()[0]["receipts"])), ([b"k1"], 2))
        self.assertEqual([release["count_delivery"] for release in self.proxy.bodies("release")], [False])

    async def test_hung_handlers_do_not_stop_the_process(self) -> None:
        await self.fill("k1", "k2", "k3")
        self.mark("k2")
        advance, handler = self.inject_clock(), self.hanging_handler()
        self.hold_second_claim(handler.messages)
        with self.assertLogs("spillway") as logs:
            async with self.running(handler, concurrency=3, max_messages=1, timeout=100, default_backoff=False):
                for count in (1, 2):
                    await self.until(lambda count=count: len(handler.messages) == count and logs.output)
                    advance(100)
                    await self.until(handler.messages[-1].cancelled.is_set)
                    advance(5)
                await self.until(lambda: len(handler.messages) == 3)
                handler.resume.set()


class LastAttempts(TriggerSupport):
    async def test_consumer_reports_the_dead_letter(self) -> None:
        exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        reader = InMemoryMetricReader()
        meters = MeterProvider([reader], shutdown_on_exit=False)
        self.enterContext(patch("opentelemetry.trace.get_tracer_provider", lambda: provider))
        self.enterContext(patch("opentelemetry.metrics.get_meter_provider", lambda: meters))
        await self.subscribe(max_deliveries=2, backoff=[0])
        await self.send("job")
        seen = []

        async def handle(message: Message) -> None:
            seen.append(message.last_attempt)
            raise ValueError("no")

        with self.assertLogs("spillway") as logs:
            async with self.running(handle):
                await self.dead_letter()
        self.assertEqual(seen, [False, True])
        self.assertEqual(["dead-letter topic" in record.message for record in logs.records], [False, True])
        spans = [span for span in exporter.get_finished_spans() if span.name.startswith("process")]
        metrics = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        points = next(metric.data.data_points for metric in metrics if metric.name == "messaging.process.duration")
        for attempts in (spans, points):
            self.assertEqual([each.attributes.get("messaging.spillway.dead_letter") for each in attempts], [None, True])

    async def test_function_reports_the_dead_letter(self) -> None:
        event, seen = await self.job_event(max_deliveries=1), []

        async def handle(message: Message) -> None:
            seen.append(message.last_attempt)
            raise ValueError("no")

        with self.assertLogs("spillway") as logs:
            await self.function(handle)(event)
        await self.dead_letter()
        self.assertEqual(seen, [True])
        self.assertIn("last attempt, moving it to the dead-letter topic", logs.output[0])

    async def check_webhook(self, *, as_batches: bool) -> None:
        events = [await self.job_event()]
        for body in ("x", "b"):
            await self.send(body)
            events.append(await self.next_event())
        events[1]["Records"][0]["attributes"]["SpillwayRunAlone"] = "true"
        if as_batches:
            self.enterContext(patch("spillway._triggers.batch_run.BATCH_ISOLATION_WAIT", 600))
            for event in events:
                del event["Records"][0]["attributes"]["SpillwayJobTimeout"]
        seen, refused = [], Event()

        async def handle(message: Message) -> None:
            seen.append(f"+{message.body.decode()}")
            await self.until(refused.is_set)
            await give_faults_time()
            seen.append(f"-{message.body.decode()}")

        webhook = self.webhook(handle)
        self.addCleanup(refused.set)
        with self.assertLogs("spillway") as logs:
            first = asyncio.create_task(self.post(webhook, events[0]))
            await self.until(lambda: seen)
            second = asyncio.create_task(self.post(webhook, events[1]))
            await self.until(lambda: logs.output)
            self.assertEqual((await self.post(webhook, events[2])).status, 429)
            if not as_batches:  # a job that has waited for a while is excused, and is extended when it starts
                await self.until(lambda: any("count_delivery" in request for request in self.proxy.bodies("extend")))
            refused.set()
            await asyncio.gather(first, second)
            await webhook.ajoin()
        self.assertEqual((await self.post(webhook, events[2])).status, 200 if as_batches else 202)
        await webhook.ajoin()
        self.assertEqual(seen, ["+job", "-job", "+x", "-x", "+b", "-b"])

    async def test_webhook_runs_a_job_alone(self) -> None:
        release = isolation.release  # `ajoin` must wait for it, or the next job would be refused
        self.enterContext(patch.object(isolation, "release", lambda job: block_for_faults() or release(job)))
        await self.check_webhook(as_batches=False)
        self.assertEqual([request["visibility_timeout"] for request in self.plain_extensions()], [600])

    async def test_webhook_runs_a_batch_alone(self) -> None:
        await self.check_webhook(as_batches=True)


ThreadedLateAcks, AsyncLateAcks = both_flavors(LateAcks)
ThreadedRunningAlone, AsyncRunningAlone = both_flavors(RunningAlone)
ThreadedLastAttempts, AsyncLastAttempts = both_flavors(LastAttempts)
