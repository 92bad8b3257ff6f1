"""The results of jobs: returning them from consumers and from the targets of triggers."""

import asyncio
import io
import os
import pickle
import tempfile
import unittest
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Any
from unittest.mock import PropertyMock, patch

from trigger_support import NO_FAILURES, TriggerSupport, attempt_of

from spillway import (
    AsyncPriorityConsumer,
    ConflictError,
    Message,
    PriorityConsumer,
    Result,
    Source,
    SpillwayError,
    UnavailableError,
)
from spillway._handling.result_acks import ResultAcks
from spillway._handling.results import ResultEncoder
from spillway._runtime import run_blocking
from spillway._telemetry.trace_context import handled
from spillway.testing import make_message, run_handler
from support import Awaited, Reply, both_flavors, is_cancelled_unseen, s3_failure
from timing import block_until, unless_hung

MIB = 1 << 20


class ResultSupport:
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        # The server asks for a long pause after each attempt at an unavailable result topic.
        self.enterContext(patch.object(SpillwayError, "retry_after", PropertyMock(return_value=0), create=True))

    async def create_results(self, suffix: str = "results", **config: object) -> str:
        self.results = f"{self.topic}.{suffix}"
        await self.admin.create_topic(self.results, **config)
        return self.results

    async def stored(self) -> list[bytes]:
        return [message.body for message in await self.read_all(self.results)]

    async def block(self) -> None:
        await self.admin.seal_topic(self.results)

    async def unblock(self) -> None:
        await self.admin.update_subscription(self.topic, "s", result_topic=await self.create_results("other"))

    def seal_results(self) -> None:
        """Works in a handler of either flavor."""
        with self.direct() as client:
            client.seal_topic(self.results)


async def echo(message: Message) -> Result:
    return Result(message.body.upper())


class ConsumerResults(ResultSupport, TriggerSupport):
    async def jobs(self, *bodies: str, **config: object) -> None:
        await self.fill(*bodies, result_topic=await self.create_results(), **config)

    async def first_failure(self, handle: Callable[[Message], Any]) -> dict[str, Any]:
        """Runs a consumer until it has released a message, and returns that request."""
        with self.assertLogs("spillway") as self.logs:
            async with self.running(handle):
                await self.until(lambda: self.proxy.bodies("release"))
        return self.proxy.bodies("release")[0]

    async def test_results_are_stored_and_values_that_cannot_be_one_are_ignored(self) -> None:
        @dataclass
        class Report:
            day: date

        returned = {
            b"a": Result("é", headers={"kind": "text"}),
            b"b": Result(b"\xff\x00", content_type="image/png"),
            b"c": Result(json=Report(date(2027, 1, 5))),
            b"d": Result(),
            b"e": None,
            b"f": object(),
            b"g": {"body": "plain"},
        }
        await self.jobs(*"abcdefg")

        async def handle(message: Message) -> object:
            return returned[message.body]

        with self.assertLogs("spillway") as logs:
            await self.consume(handle)
        self.assertRegex(logs.output[0], "a value of type object, .* is ignored")
        results = {message.key: message for message in await self.read_all(self.results)}
        bodies = {key: message.body for key, message in results.items()}
        self.assertEqual(bodies.pop(b"g"), b'{"body":"plain"}')
        self.assertEqual(bodies, {b"a": "é".encode(), b"b": b"\xff\x00", b"c": b'{"day":"2027-01-05"}', b"d": b""})
        self.assertEqual((results[b"a"].headers["kind"], results[b"b"].content_type), ("text", "image/png"))
        plain = [receipt for claim in self.proxy.bodies("claims") for receipt in claim.get("ack", [])]
        with_result = [result["receipt"] for ack in self.proxy.bodies("ack") for result in ack.get("results", [])]
        self.assertEqual((len(with_result), set(plain) & set(with_result)), (5, set()))

    async def test_results_share_a_request(self) -> None:
        self.assume_fast_handlers()
        self.enterContext(patch("spillway._consuming.claims.ACK_WAIT_BUSY", 600))
        await self.jobs(*"abcdefgh")
        await self.consume(echo)
        self.assertEqual([len(ack["results"]) for ack in self.proxy.bodies("ack")], [8])

    async def test_result_waits_neither_for_a_claim_nor_for_a_slow_handler(self) -> None:
        self.assume_fast_handlers()
        self.enterContext(patch("spillway._consuming.claims.ACK_WAIT_BUSY", 600))
        self.enterContext(
            patch("spillway._consuming.dispatch.Dispatcher._needs_messages", lambda _: not self.proxy.bodies("claims"))
        )
        await self.jobs("quick", "slow")

        async def handle(message: Message) -> bytes:
            await self.until(lambda: message.body == b"quick" or self.proxy.bodies("ack"))
            return message.body

        async with self.running(handle, concurrency=2):
            await self.until(lambda: len(self.proxy.bodies("ack")) == 2)
        self.assertEqual([len(ack["results"]) for ack in self.proxy.bodies("ack")], [1, 1])

    async def test_claim_does_not_wait_for_handlers_that_return_results(self) -> None:
        self.assume_fast_handlers()
        self.enterContext(patch("spillway._consuming.dispatch.CLAIM_LINGER", 600))
        await self.jobs("quick", "slow", "next")
        started = []

        async def handle(message: Message) -> bytes:
            started.append(message.body)
            await self.until(lambda: message.body != b"slow" or b"next" in started)
            return message.body

        await self.consume(handle, concurrency=2, max_messages=2)
        self.assertEqual(sorted(await self.stored()), [b"next", b"quick", b"slow"])

    async def test_requests_are_split_to_fit_into_lambda(self) -> None:
        await self.jobs(*"abcdefg")
        started = []

        async def handle(message: Message) -> Result:
            started.append(message)
            await self.until(lambda: len(started) == 7)
            return Result(message.body * MIB)

        await self.consume(handle, concurrency=7)
        self.assertEqual(sorted(await self.stored()), [letter.encode() * MIB for letter in "abcdefg"])
        self.assertLessEqual(max(len(body) for _, body, _ in self.proxy.seen), 4 * MIB)

    async def test_request_that_a_proxy_refuses_is_split_and_fails_only_what_cannot_fit(self) -> None:
        self.assume_fast_handlers()
        await self.jobs(*"abcd")
        self.proxy.intercept = lambda action, body: (413, {}, b"") if action == "ack" and len(body) > 2000 else None

        async def handle(message: Message) -> Result:
            return Result(message.body * (3000 if message.body == b"c" and message.attempt == 1 else 1000))

        with self.assertLogs("spillway"):
            await self.consume(handle, default_backoff=False)
        self.assertEqual(sorted(await self.stored()), [letter.encode() * 1000 for letter in "abcd"])
        [release] = self.proxy.bodies("release")
        self.assertEqual(len(release["receipts"]), 1)
        self.assertIn("too large", release["reason"])

    async def test_large_results_are_uploaded_under_the_claim(self) -> None:
        await self.jobs(*"abcd")
        content = {b"a": os.urandom(MIB + 1), b"b": os.urandom(17 * MIB), b"c": os.urandom(2 * MIB), b"d": b"small"}
        stream = io.BytesIO(content[b"c"])

        async def handle(message: Message) -> Result:
            if message.body in (b"a", b"c"):
                return Result(stream if message.body == b"c" else content[b"a"])
            with tempfile.TemporaryDirectory() as folder:  # it is gone before the upload
                Path(folder, "out").write_bytes(content[message.body])
                return Result(Path(folder, "out"))

        await self.consume(handle)
        self.assertTrue({message.key: message.body for message in await self.read_all(self.results)} == content)
        steps = {step for extend in self.proxy.bodies("extend") for step in extend.get("upload", {})}
        self.assertEqual((steps, self.proxy.bodies("uploads")), ({"objects", "start", "sign", "complete"}, []))
        self.assertTrue(stream.closed)

    async def test_timeout_does_not_limit_the_upload(self) -> None:
        await self.jobs("a")
        advance, checks = self.inject_clock(), []
        check = patch("spillway._consuming.claims.Claims.expire_claims", lambda *_: checks.append(None))

        def slow_put(*_: object) -> None:
            advance(100)
            seen = len(checks)
            block_until(lambda: len(checks) >= seen + 3)

        self.proxy.relay_objects("PUT", slow_put)

        async def handle(_: Message) -> Result:
            return Result(bytes(2 * MIB))

        with check:
            await self.consume(handle, timeout=90)
        self.assertEqual((len(await self.stored()), self.proxy.bodies("release")), (1, []))

    async def test_failed_upload_fails_the_message(self) -> None:
        await self.jobs("a")
        self.proxy.relay_objects("PUT", lambda *_: s3_failure(400, "InvalidRequest"))

        async def handle(_: Message) -> Result:
            return Result(bytes(2 * MIB))

        self.assertIn("InvalidRequest", (await self.first_failure(handle))["reason"])
        self.assertEqual(self.proxy.bodies("ack"), [])

    async def test_closed_file_fails_the_message_with_advice(self) -> None:
        await self.jobs("a")

        async def handle(_: Message) -> Result:
            with io.BytesIO(b"x") as file:
                return Result(file)

        self.assertIn("leave it open, or pass its Path", (await self.first_failure(handle))["reason"])

    async def test_missing_result_topic_fails_the_message(self) -> None:
        await self.fill("a")
        release = await self.first_failure(echo)
        self.assertIn("no_result_topic", release["reason"])
        self.assertEqual((release["delay"], release.get("count_delivery")), (1, None))
        self.assertRegex(self.logs.output[0], "failed in attempt 1: .*no_result_topic")

    async def test_refused_result_is_not_overtaken_in_its_key(self) -> None:
        self.assume_fast_handlers()
        await self.fill(
            "a1", "a2", "a3", ordering="key", result_topic=await self.create_results(max_message_bytes=1024)
        )
        handled = []

        async def handle(message: Message) -> Result:
            handled.append(message.body)
            return Result(bytes(2000) if len(handled) == 1 else message.body)

        with self.assertLogs("spillway") as logs:
            await self.consume(handle, default_backoff=False)
        self.assertEqual((handled, await self.stored()), ([b"a1", b"a1", b"a2", b"a3"], [b"a1", b"a2", b"a3"]))
        self.assertIn("too_large", logs.output[0])

    async def test_lost_response_stores_one_result(self) -> None:
        await self.jobs("a")

        def lose_first(request: Any, body: bytes) -> Reply:  # noqa: ANN401
            reply = request.ask_server(body)
            is_first_ack = request.path.endswith("/ack") and len(self.proxy.bodies("ack")) == 1
            return (502, {}, b"") if is_first_ack else reply

        self.proxy.relay = lose_first
        with self.assertLogs("spillway"):
            await self.consume(echo)
        self.assertEqual((await self.stored(), len(self.proxy.bodies("ack"))), ([b"A"], 2))

    async def test_unavailable_topic_keeps_the_claim_and_stops_claiming(self) -> None:
        await self.jobs("a")
        advance, attempts, backed_up, is_backed_up = self.inject_clock(), [], [], ResultAcks.is_backed_up

        def record(results: ResultAcks) -> bool:  # the thread that claims calls it, so no claim is under way then
            backed_up.append(is_backed_up(results))
            return backed_up[-1]

        self.enterContext(patch.object(ResultAcks, "is_backed_up", record))

        async def handle(message: Message) -> Result:
            attempts.append(message.attempt)
            self.seal_results()
            return Result("kept")

        with self.assertLogs("spillway") as logs:
            async with self.running(handle) as consumer:
                await self.until(lambda: len(self.proxy.bodies("ack")) >= 2 and any(backed_up))
                self.assertEqual(consumer.health().state, "retrying")
                claims, acks = len(self.proxy.bodies("claims")), len(self.proxy.bodies("ack"))
                advance(300)
                await self.until(lambda: self.proxy.bodies("extend") and len(self.proxy.bodies("ack")) > acks)
                self.assertEqual(len(self.proxy.bodies("claims")), claims)
                await self.unblock()
                await self.until(lambda: consumer.health().state == "stopped")
        self.assertEqual((await self.stored(), attempts, len(logs.output)), ([b"kept"], [1], 1))
        self.assertIn("result_topic_unavailable", logs.output[0])

    async def test_upload_waits_for_the_topic_beyond_retry_for(self) -> None:
        await self.jobs("a")
        self.client.retry_for = 0

        async def handle(_: Message) -> Result:
            self.seal_results()
            return Result(bytes(2 * MIB))

        with self.assertLogs("spillway") as logs:
            async with self.running(handle) as consumer:
                await self.until(lambda: len(self.proxy.bodies("extend")) >= 2)
                await self.unblock()
                await self.until(lambda: consumer.health().state == "stopped")
        self.assertEqual(([len(body) for body in await self.stored()], len(logs.output)), ([2 * MIB], 1))

    async def stop_while_blocked(self, size: int) -> None:
        await self.jobs("a")

        async def handle(_: Message) -> Result:
            self.seal_results()
            return Result(bytes(size))

        with self.assertLogs("spillway") as logs:
            async with self.running(handle, drain_timeout=600):
                await self.until(lambda: logs.output)
        self.assertEqual([release["count_delivery"] for release in self.proxy.bodies("release")], [False])

    async def test_stop_without_a_drain_timeout_waits_for_the_topic(self) -> None:
        await self.jobs("a", "b")
        started: list[Message] = []

        async def handle(message: Message) -> Result:
            started.append(message)
            await self.until(lambda: len(started) == 2)
            self.seal_results()
            return Result(bytes(1 if message.body == b"a" else 2 * MIB))

        with self.assertLogs("spillway"):
            async with self.running(handle, concurrency=2) as consumer:
                await self.until(lambda: self.proxy.bodies("ack"))
                consumer.stop()
                attempts = len(self.proxy.bodies("ack"))
                await self.until(lambda: len(self.proxy.bodies("ack")) > attempts + 1)
                await self.unblock()
        self.assertEqual((len(await self.stored()), self.proxy.bodies("release")), (2, []))

    async def test_stop_gives_back_a_job_whose_ack_waits(self) -> None:
        await self.stop_while_blocked(1)

    async def test_stop_gives_back_a_job_whose_upload_waits(self) -> None:
        await self.stop_while_blocked(2 * MIB)

    async def test_late_ack_keeps_its_result_and_precedes_the_next_claim(self) -> None:
        await self.jobs("a")
        advance = self.inject_clock()
        self.enterContext(patch("spillway._consuming.claims.Claims.extend_loop"))  # as if it could not run
        self.proxy.intercept = lambda *_: (502, {}, b"") if len(self.proxy.bodies("ack")) == 1 else None

        async def handle(message: Message) -> Result:
            advance(700)
            block_until(lambda: is_cancelled_unseen(message))
            return Result("late")

        self.proxy.seen.clear()
        with self.assertLogs("spillway"):
            await self.consume(handle)
        actions = [action for action, _, _ in self.proxy.seen if action in ("claims", "ack")]
        self.assertEqual((actions, await self.stored()), (["claims", "ack", "ack", "claims"], [b"late"]))

    async def test_blocked_source_leaves_the_slots_to_the_others(self) -> None:
        await self.jobs("a1", "a2")
        other = f"{self.topic}.low"
        await self.admin.create_topic(other)
        await self.admin.create_subscription(other, "s")
        handled = []

        async def handle(message: Message) -> Result | None:
            handled.append(message.body)
            if message.topic == other:
                return None
            if len(handled) == 1:
                self.seal_results()
            return Result(message.body)

        kind = PriorityConsumer if self.threaded else AsyncPriorityConsumer
        consumer = kind(self.client, [Source(self.topic, "s"), Source(other, "s")], self.handler(handle), wait=0.05)
        with self.assertLogs("spillway") as logs:
            running = asyncio.create_task(Awaited(consumer).run())
            self.addCleanup(consumer.stop)
            await self.until(lambda: logs.output)
            await self.admin.call("POST", f"/v1/topics/{other}/messages", {"messages": [{"body": "low"}]})
            await self.admin.seal_topic(other)
            await self.until(lambda: b"low" in handled)
            await self.unblock()
            await unless_hung(running)
        self.assertEqual(sorted(await self.stored()), [b"a1", b"a2"])


class TriggerResults(ResultSupport, TriggerSupport):
    async def event(self) -> Any:  # noqa: ANN401
        return await self.job_event(result_topic=await self.create_results())

    async def test_job_stores_its_result(self) -> None:
        self.assertEqual(await self.function(echo)(await self.event()), NO_FAILURES)
        self.assertEqual((await self.stored(), await self.state()), ([b"JOB"], "finished"))

    async def test_job_fails_if_its_result_is_refused(self) -> None:
        event = await self.job_event()
        with self.assertLogs("spillway"):
            await self.function(echo)(event)
        self.assertIn("no_result_topic", self.proxy.bodies("release")[0]["reason"])
        self.assertEqual(attempt_of(await self.next_event()), 2)

    async def test_job_extends_its_claim_while_the_topic_is_unavailable(self) -> None:
        event = await self.job_event(job_timeout=19, result_topic=await self.create_results())
        await self.block()
        with self.assertLogs("spillway") as logs:
            invocation = asyncio.create_task(self.function(echo)(event))
            await self.until(lambda: len(self.proxy.bodies("ack")) >= 2)
            await self.unblock()
            await invocation
        self.assertEqual([extend["visibility_timeout"] for extend in self.proxy.bodies("extend")][:2], [19, 30])
        self.assertEqual((await self.stored(), len(logs.output)), ([b"JOB"], 1))

    async def test_stop_of_a_webhook_gives_back_a_job_that_waits_for_the_topic(self) -> None:
        event, webhook = await self.event(), self.webhook(echo)
        await self.block()
        with self.assertLogs("spillway"):
            await self.post(webhook, event)
            await self.until(lambda: self.proxy.bodies("ack"))
            await webhook.astop()
        self.assertEqual([release["count_delivery"] for release in self.proxy.bodies("release")], [False])

    async def test_job_that_was_handed_off_gets_its_result_from_ack_job(self) -> None:
        jobs = []

        async def handle(message: Message) -> Result:
            jobs.append(message.hand_off())
            return Result("too early")

        event = await self.event()
        with self.assertLogs("spillway") as logs:
            await self.function(handle)(event)
        self.assertIn("pass it to ack_job", logs.output[0])
        await self.block()
        with self.assertRaises(UnavailableError):
            await Awaited(self.connect(self.proxy.url, retry_for=0)).ack_job(jobs[0], Result("refused"))
        await self.admin.update_subscription(self.topic, "s", result_topic="")
        with self.assertRaises(ConflictError):
            await self.admin.ack_job(jobs[0], Result("refused"))
        await self.unblock()
        await self.admin.ack_job(jobs[0], Result(bytes(2 * MIB), headers={"kind": "large"}))
        [result] = await self.read_all(self.results)
        self.assertEqual((result.size, result.headers["kind"], await self.state()), (2 * MIB, "large", "finished"))

    async def test_batch_stores_its_results_and_uploads_what_the_response_cannot_hold(self) -> None:
        await self.subscribe(result_topic=await self.create_results())
        sizes = {b"a": 1, b"b": 2 * MIB} | {letter.encode(): MIB for letter in "cdefgh"}
        ids = [await self.send(body) for body in [*sizes, b"plain"]]

        async def handle(message: Message) -> Result | None:
            size = sizes.get(message.body)
            return Result(message.body * size, headers={"size": str(size)}) if size else None

        await self.push_to(await self.serve(self.webhook(handle)), batch_size=10, concurrency=1)
        await self.until_finished(*ids)
        results = await self.read_all(self.results)
        self.assertEqual(
            {m.body[:1]: (m.size, m.headers["size"]) for m in results}, {k: (n, str(n)) for k, n in sizes.items()}
        )

    async def test_batch_without_an_address_fails_only_a_result_that_needs_an_upload(self) -> None:
        async def handle(message: Message) -> Result:
            return Result(bytes(int(message.body)), headers={"kind": "zeros"})

        attributes = {"SpillwaySubscription": "s", "SentTimestamp": "0", "ApproximateReceiveCount": "1"}
        common = {"receiptHandle": "r", "eventSourceARN": "t", "attributes": attributes, "messageAttributes": {}}
        event = {"Records": [common | {"messageId": size, "body": size} for size in ("3", str(MIB + 1))]}
        with patch.dict(os.environ, SPILLWAY_ENDPOINT=""):
            function = self.function(handle, client=None)
        with self.assertLogs("spillway") as logs:
            response = await function(event)
        result = {"itemIdentifier": "3", "bodyBase64": "AAAA", "headers": {"kind": "zeros"}}
        [release] = response.pop("spillwayReleases")
        self.assertEqual(
            response, {"batchItemFailures": [{"itemIdentifier": str(MIB + 1)}], "spillwayResults": [result]}
        )
        self.assertIn("must be uploaded", release["reason"])
        self.assertRegex(logs.output[0], "must be uploaded.*SPILLWAY_ENDPOINT")


class WithoutServer(unittest.TestCase):
    def test_middleware_keeps_a_result_unless_it_returns_another(self) -> None:
        result, other = Result("handler"), Result("middleware")

        def returning(value: object) -> list[Any]:
            def middleware(message: Message, call_next: Any) -> object:  # noqa: ANN401
                call_next(message)
                return value

            async def async_middleware(message: Message, call_next: Any) -> object:  # noqa: ANN401
                await call_next(message)
                return value

            return [(lambda _: result, middleware), (handle, async_middleware)]

        async def handle(_: Message) -> Result:
            return result

        for value, expected in [(None, result), ("ignored", result), (other, other)]:
            for handler, middleware in returning(value):
                outcome = run_handler(handler, make_message(), middleware=[middleware])
                self.assertEqual((outcome.action, outcome.result), ("ack", expected))

    def test_other_return_values_are_no_result_without_a_result_topic(self) -> None:
        self.assertIsNone(run_handler(lambda _: "text", make_message()).result)

    def test_middleware_keeps_a_plain_value_unless_it_returns_another(self) -> None:
        for value, expected in [(None, b"handler"), ("middleware", b"middleware")]:
            middleware = [lambda message, call_next, value=value: call_next(message) and value]
            self.assertEqual(
                run_handler(lambda _: "handler", make_message(), middleware=middleware, job_queue=True).result.body,
                expected,
            )

    def test_trace_context_gives_way_to_the_limit_on_headers(self) -> None:
        self.addCleanup(handled.reset, handled.set({"traceparent": "parent"}))
        for count, expected in [(58, "parent"), (59, None)]:
            result = Result(headers={str(number): "x" for number in range(count)})
            encoded = run_blocking(ResultEncoder(None, None).encode(result, None))
            self.assertEqual((encoded.fields["headers"].get("traceparent"), len(result.headers)), (expected, count))

    def test_invalid_results_fail_in_the_handler(self) -> None:
        for make, error, text in [
            (lambda: Result({"a": 1}), TypeError, "json="),
            (lambda: Result("a", json=1), TypeError, "either"),
            (lambda: Result("a", headers={"n": 1}), TypeError, "header 'n'"),
            (lambda: Result(io.StringIO()), TypeError, "binary mode"),
            (lambda: Result(Path(__file__ + ".missing")), FileNotFoundError, "missing"),
        ]:
            with self.subTest(text), self.assertRaisesRegex(error, text):
                make()

    def test_result_can_leave_a_process_pool_and_hides_its_content(self) -> None:
        self.assertEqual(pickle.loads(pickle.dumps(Result(Path(__file__)))).body, Path(__file__))
        self.assertEqual(repr(Result(json=None, headers={"secret": "x"})), "Result(size=4)")


ThreadedConsumerResults, AsyncConsumerResults = both_flavors(ConsumerResults)
ThreadedTriggerResults, AsyncTriggerResults = both_flavors(TriggerResults)
