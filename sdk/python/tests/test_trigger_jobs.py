"""The jobs of an asynchronous trigger, in a LambdaHandler. The events come from the real server."""

import asyncio
import copy
import json
import os
import pickle
import threading
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

from trigger_support import NO_FAILURES, TriggerSupport, attempt_of

from spillway import (
    ConflictError,
    DeadLetter,
    InvalidEventError,
    JobReference,
    LambdaHandler,
    Message,
    Postpone,
    Retry,
    SpillwayError,
    UnavailableError,
)
from support import TOKEN, ProxyHandler, Reply, both_flavors, json_reply, s3_failure
from timing import give_faults_time

BAD_GATEWAY = 502, {}, b""


async def succeed(_: Message) -> None:
    """Does nothing."""


def raising(error: Exception) -> object:
    async def handle(_: Message) -> None:
        raise error

    return handle


class Jobs(TriggerSupport):
    async def test_handler_gets_the_original_message_which_is_then_acknowledged(self) -> None:
        await self.admin.update_topic(self.topic, dedup_window=60)
        await self.subscribe(ordering="key")
        next_event = await self.capture_jobs()
        trigger = await self.admin.get_trigger(self.topic, "s")
        self.assertEqual((trigger["mode"], trigger["job_timeout"]), ("async", 600))
        headers = {"kind": "paid", "content-type": "image/png", "control": "a\x01b"}
        message_id = await self.send(b"\xff\x00body", key=b"\xfe\x01", headers=headers, dedup_id="once")
        seen: list[Message] = []

        async def handle(message: Message) -> None:
            seen.append(pickle.loads(pickle.dumps(message)))

        self.assertEqual(await self.function(handle)(await next_event()), NO_FAILURES)
        [m] = seen
        self.assertEqual(
            (m.id, m.topic, m.subscription, m.body, m.key, m.dedup_id, m.attempt, m.headers),
            (message_id, self.topic, "s", b"\xff\x00body", b"\xfe\x01", "once", 1, headers | {"spillway-hops": "1"}),
        )
        self.assertLess(abs(datetime.now(UTC) - m.created_at), timedelta(minutes=5))
        self.assertEqual(await self.state(message_id), "finished")

    async def test_duplicate_is_skipped_while_the_job_runs_and_after_it(self) -> None:
        event, calls, resume = await self.job_event(), [], threading.Event()

        async def handle(message: Message) -> None:
            calls.append(message.id)
            await self.until(lambda: resume.is_set() or len(calls) > 1)

        invoke = self.function(handle)
        first = asyncio.ensure_future(invoke(event))
        await self.until(lambda: calls)
        self.assertEqual(await invoke(event), NO_FAILURES)
        resume.set()
        await first
        self.assertEqual(await invoke(event), NO_FAILURES)
        self.assertEqual((len(calls), len(self.proxy.bodies("ack"))), (1, 1))

    async def test_late_event_is_skipped(self) -> None:
        late, attempts = await self.job_event(backoff=[0]), []
        await self.admin.extend_job(JobReference(self.topic, "s", late["Records"][0]["receiptHandle"]), 1)
        fresh = await self.next_event()

        async def handle(message: Message) -> None:
            attempts.append(message.attempt)

        await self.function(handle)(late)
        await self.function(handle)(fresh)
        self.assertEqual(attempts, [2])

    async def test_lost_start_response_is_retried_with_the_same_token(self) -> None:
        event = await self.job_event()

        def lose_first(request: ProxyHandler, body: bytes) -> Reply:
            reply = request.ask_server(body)
            return BAD_GATEWAY if len(self.proxy.bodies("extend")) == 1 else reply

        self.proxy.relay = lose_first
        await self.function(succeed)(event)
        first, second = self.proxy.bodies("extend")
        self.assertEqual(first, second)
        self.assertEqual(await self.state(), "finished")

    async def test_failed_start_fails_the_invocation_whose_retry_runs_the_job(self) -> None:
        event = await self.job_event()
        advance = self.freeze_target_clock()
        self.proxy.intercept = lambda *_: advance(300) or BAD_GATEWAY
        with self.assertRaises(UnavailableError):
            await self.function(raising(AssertionError()))(event, 600)
        self.assertEqual(len(self.proxy.bodies("extend")), 2)
        self.proxy.intercept = lambda *_: None
        await self.function(succeed)(event)
        self.assertEqual((self.proxy.bodies("release"), await self.state()), ([], "finished"))

    async def test_ack_is_retried_and_fails_the_invocation_before_its_deadline(self) -> None:
        event = await self.job_event()
        advance = self.freeze_target_clock()
        self.proxy.intercept = lambda action, _: (advance(5) or BAD_GATEWAY) if action == "ack" else None
        with self.assertLogs("spillway"), self.assertRaises(UnavailableError):
            await self.function(succeed)(event, 15)
        self.assertEqual(len(self.proxy.bodies("ack")), 3)  # the client's retry_for would allow 13

    async def test_outcomes_are_those_of_a_consumer(self) -> None:
        event = await self.job_event()
        cases = [
            (ValueError("bad"), {"reason": "ValueError: bad", "delay": None, "dead_letter": False}, 2),
            (Postpone(0.1), {"reason": "postponed by the handler", "delay": 0.1, "count_delivery": False}, 2),
            (Retry(0.2), {"reason": "Retry: 0.2", "delay": 0.2, "dead_letter": False}, 3),
        ]
        for error, expected, next_attempt in cases:
            with self.assertLogs("spillway", "DEBUG"):
                self.assertEqual(await self.function(raising(error))(event), NO_FAILURES)
            release = self.proxy.bodies("release")[-1]
            self.assertEqual({name: release[name] for name in expected}, expected)
            event = await self.next_event()
            self.assertEqual(attempt_of(event), next_attempt)
        with self.assertLogs("spillway"):
            await self.function(raising(DeadLetter("no such user")))(event)
        self.assertIn("in handle", self.proxy.bodies("release")[-1]["stack_trace"])
        self.assertIn("no such user", (await self.dead_letter()).headers.values())

    async def test_failure_needs_only_a_release_and_can_omit_its_stack_trace(self) -> None:
        event = await self.job_event(backoff=[300])
        self.proxy.seen.clear()
        with self.assertLogs("spillway"):
            await self.function(raising(ValueError()), stack_traces=False)(event)
        self.assertEqual([action for action, *_ in self.proxy.seen], ["extend", "release"])
        self.assertNotIn("stack_trace", self.proxy.bodies("release")[0])

    async def test_job_with_a_damaged_body_fails_at_once(self) -> None:
        await self.subscribe(backoff=[0])
        next_event = await self.capture_jobs()
        await self.send(bytes(600 << 10))

        def damage(request: ProxyHandler, body: bytes) -> Reply:
            reply, error = request.ask_server(body), {"code": "corrupt", "message": "injected", "retryable": False}
            return json_reply({"results": [{"error": error}]}) if b'"references": true' in body else reply

        self.proxy.relay = damage
        with self.assertLogs("spillway"):
            await self.function(succeed)(await next_event())
        self.assertIn("corrupt", self.proxy.bodies("release")[0]["reason"])
        self.assertEqual(attempt_of(await next_event()), 2)

    async def test_refused_dead_letter_is_retried(self) -> None:
        await self.admin.create_subscription(self.topic, "s", backoff=[0])
        next_event = await self.capture_jobs()
        await self.send("job")
        with self.assertLogs("spillway", "ERROR"):
            await self.function(raising(DeadLetter()))(await next_event())
        self.assertEqual(attempt_of(await next_event()), 2)

    async def test_large_body_comes_from_the_starts_reference(self) -> None:
        await self.subscribe()
        next_event, body, bodies = await self.capture_jobs(), os.urandom(2 << 20), []

        async def handle(message: Message) -> None:
            bodies.append((await message.apath()).read_bytes())

        for size, download in [(600 << 10, True), (len(body), True), (len(body), False)]:
            await self.send(body[:size])
            event = await next_event()
            record = event["Records"][0]
            record["body"] = json.dumps(json.loads(record["body"]) | {"url": f"{self.proxy.url}/stale"})
            await self.function(handle, download=download)(event)
            self.assertTrue(bodies.pop() == body[:size])
        self.assertNotIn("/stale", self.proxy.paths)

    async def test_outage_of_the_object_store_uses_up_no_attempt(self) -> None:
        await self.subscribe()
        next_event = await self.capture_jobs()
        await self.send(bytes(2 << 20))
        self.proxy.relay_objects("GET", lambda *_: s3_failure(503, "SlowDown"))
        with self.assertLogs("spillway") as logs:
            await self.function(succeed, client=self.connect(self.proxy.url, retry_for=0))(await next_event())
        self.assertIn("could not be downloaded", logs.output[0])
        self.assertEqual(attempt_of(await next_event()), 1)

    async def test_handler_is_cancelled_and_fails_before_the_functions_deadline(self) -> None:
        event = await self.job_event(backoff=[0])
        advance = self.freeze_target_clock()

        async def handle(message: Message) -> None:
            advance(95)
            await self.until_cancelled(message)

        with self.assertLogs("spillway"):
            self.assertEqual(await self.function(handle)(event, 100), NO_FAILURES)
        [release] = self.proxy.bodies("release")
        self.assertIn("the function's timeout", release["reason"])
        self.assertEqual(attempt_of(await self.next_event()), 2)

    async def test_job_is_released_although_its_handler_blocks_beyond_the_deadline(self) -> None:
        event, resume = await self.job_event(backoff=[0]), threading.Event()
        self.addCleanup(resume.set)
        advance = self.freeze_target_clock()

        async def block(_: Message) -> None:
            advance(97)
            resume.wait()

        with self.assertLogs("spillway"):
            invocation = asyncio.ensure_future(self.function(block)(event, 100))
            self.assertEqual(attempt_of(await self.next_event()), 2)
            resume.set()
            await invocation
        self.assertEqual((len(self.proxy.bodies("release")), self.proxy.bodies("ack")), (1, []))

    async def test_handler_is_cancelled_when_its_claim_ends_unless_it_has_extended_it(self) -> None:
        event = await self.job_event(backoff=[0])
        advance = self.freeze_target_clock()

        async def outlast(message: Message) -> None:
            advance(600)
            await self.until_cancelled(message)

        with self.assertLogs("spillway") as logs:
            await self.function(outlast)(event, 3600)
        self.assertIn("the job's claim ended", "".join(logs.output))
        self.assertEqual(self.proxy.bodies("ack"), [])

        async def extend(message: Message) -> None:
            await message.aextend(timedelta(minutes=20))
            advance(1199)
            await give_faults_time()

        await self.function(extend)(await self.next_event(), 3600)
        self.assertEqual([request["visibility_timeout"] for request in self.plain_extensions()], [1200])
        self.assertEqual((len(self.proxy.bodies("ack")), await self.state()), (1, "finished"))

    async def test_extending_a_lost_claim_cancels_the_handler(self) -> None:
        event, cancelled = await self.job_event(), []

        async def handle(message: Message) -> None:
            await self.admin.purge_subscription(self.topic, "s")
            with self.assertRaises(ConflictError):
                message.extend(60)
            await self.until_cancelled(message)
            cancelled.append(True)

        with self.assertLogs("spillway"):
            await self.function(handle)(event)
        self.assertEqual((cancelled, self.proxy.bodies("ack"), self.proxy.bodies("release")), ([True], [], []))

    async def test_job_that_was_handed_off_is_settled_by_its_reference(self) -> None:
        event, texts = await self.job_event(), []

        async def hand_off(message: Message) -> None:
            texts.append(message.hand_off().to_json())

        async def run(event: object) -> JobReference:
            await self.function(hand_off)(event)
            return JobReference.from_json(texts.pop())

        job = await run(event)
        self.assertNotIn(job.receipt, repr(job))
        self.assertEqual(self.proxy.bodies("ack"), [])
        await self.admin.extend_job(job, timedelta(hours=1))
        self.assertEqual(self.proxy.bodies("extend")[-1], {"receipts": [job.receipt], "visibility_timeout": 3600})
        await self.admin.fail_job(job, delay=0, reason="é" * 300)
        retried = await run(await self.next_event())
        with self.assertRaises(ConflictError):
            await self.admin.extend_job(job, 60)
        await self.admin.dead_letter_job(retried, "the container failed")
        self.assertIn("the container failed", (await self.dead_letter()).headers.values())
        message_id = await self.send("another")
        await self.admin.ack_job(await run(await self.next_event()))
        self.assertEqual(await self.state(message_id), "finished")
        for text in ["[]", '{"topic": "t", "subscription": "s"}', "{"]:
            self.assertRaises(ValueError, JobReference.from_json, text)

    async def test_job_is_released_if_its_handler_fails_after_the_hand_off(self) -> None:
        async def handle(message: Message) -> None:
            message.hand_off()
            raise OSError("the container did not start")

        with self.assertLogs("spillway"):
            await self.function(handle)(await self.job_event(backoff=[0]))
        self.assertEqual(attempt_of(await self.next_event()), 2)

    async def test_job_of_an_sqs_queue(self) -> None:
        self.subscription = "sqs"
        await self.subscribe()
        next_event, body, bodies = await self.capture_jobs(), os.urandom(2 << 20), []
        message_id = await self.send(body)

        async def handle(message: Message) -> None:
            bodies.append(message.body)

        event = await next_event()
        self.assertNotEqual(event["Records"][0]["messageId"], message_id)
        await self.function(handle)(event)
        self.assertTrue(bodies == [body])
        self.assertEqual(await self.state(message_id), "finished")

    async def test_address_comes_from_the_environment(self) -> None:
        event = await self.job_event()
        with patch.dict(os.environ, SPILLWAY_ENDPOINT=""), self.assertRaisesRegex(SpillwayError, "SPILLWAY_ENDPOINT"):
            await self.function(succeed, client=None)(event)
        with patch.dict(os.environ, SPILLWAY_ENDPOINT=self.proxy.url, SPILLWAY_TOKEN=TOKEN):
            await self.function(succeed, client=None)(event)
        self.assertEqual(len(self.proxy.bodies("ack")), 1)

    async def test_invocations_share_the_thread_and_the_event_loop_and_survive_dead_connections(self) -> None:
        events, places = [await self.job_event()], []
        await self.send("second")
        events.append(await self.next_event())

        async def note_loop(_: Message) -> None:
            places.append((threading.current_thread(), asyncio.get_running_loop()))

        def note_thread(_: Message) -> None:
            places.append((threading.current_thread(), None))

        function = LambdaHandler(note_thread if self.threaded else note_loop, client=self.client)

        def runtime() -> threading.Thread:
            for event in events:
                function(event, None)
                self.proxy.drop_connections()
            return threading.current_thread()

        thread = await asyncio.to_thread(runtime)
        self.assertEqual(places, [(thread, places[0][1])] * 2)
        self.assertEqual(len(self.proxy.bodies("ack")), 2)

    async def test_middleware_and_trace_context(self) -> None:
        await self.subscribe()
        next_event, calls = await self.capture_jobs(), []
        parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
        await self.send("job", headers={"traceparent": parent})

        def around(message: Message, call_next: object) -> None:
            calls.append("middleware")
            call_next(message)

        async def async_around(message: Message, call_next: object) -> None:
            calls.append("middleware")
            await call_next(message)

        async def handle(_: Message) -> None:
            calls.append("handler")
            await self.send("follow-up")

        await self.function(handle, middleware=[around if self.threaded else async_around])(await next_event())
        self.assertEqual(calls, ["middleware", "handler"])
        follow_up = (await next_event())["Records"][0]
        self.assertEqual(follow_up["messageAttributes"]["traceparent"]["stringValue"][:36], parent[:36])

    async def test_other_events_are_rejected_without_a_request(self) -> None:
        event = await self.job_event()
        record = event["Records"][0]

        def changed(**attributes: object) -> object:
            result = copy.deepcopy(record)
            result["attributes"] = {k: v for k, v in (record["attributes"] | attributes).items() if v is not None}
            return {"Records": [result]}

        for problem, other in [
            ("no Records", None),
            ("no Records", {"httpMethod": "GET"}),
            ("no field 'attributes'", {"Records": [{"s3": {}}]}),
            ("wrong type", {"Records": ["text"]}),
            ("no field 'SpillwaySubscription'", changed(SpillwaySubscription=None)),
            ("SpillwayJobTimeout", changed(SpillwayJobTimeout="nan")),
            ("wrong type", changed(SpillwayBodyEncoding="base64")),
            ("does not know the encoding", changed(SpillwayBodyEncoding="brotli")),
            ("a job and other records", {"Records": [record, record]}),
        ]:
            with self.subTest(problem), self.assertRaisesRegex(InvalidEventError, problem):
                await self.function(succeed)(other)
        self.assertEqual(self.proxy.bodies("extend"), [])


ThreadedJobs, AsyncJobs = both_flavors(Jobs)
