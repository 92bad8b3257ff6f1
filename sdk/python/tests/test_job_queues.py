"""Job queues: opening them, following jobs, and what workers and the targets of triggers do with their jobs."""

import asyncio
import io
import json
import pickle
import tempfile
import unittest
from collections.abc import Callable
from dataclasses import fields
from datetime import UTC, date, datetime
from pathlib import Path
from threading import Event
from typing import Any
from unittest.mock import patch

import httpx
from job_queue_support import JobQueueSupport
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from trigger_support import NO_FAILURES, TriggerSupport

from programs import ProgramTest
from spillway import (
    AuthError,
    ConflictError,
    DeadLetter,
    JobCancelledError,
    JobFailedError,
    JobRemovedError,
    JobUnknownError,
    Message,
    Result,
    Retry,
    SpillwayError,
    UnavailableError,
    WaitTimeoutError,
)
from spillway._jobs.job_queues import BaseWorker, WorkerOptions
from support import Awaited, Reply, api_failure, both_flavors, fetch, json_reply
from timing import unless_hung

MIB = 1 << 20
TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"


class Submitting(JobQueueSupport):
    async def test_queue_is_created_once_and_then_opened_with_one_request(self) -> None:
        self.proxy.seen.clear()
        await self.open(max_in_flight_per_key=2, default_ttl=60)
        await self.admin.job_queue(self.topic)
        self.queue.job("0000000000000000-0")
        config = {"subscription": {"visibility_timeout": 600, "max_in_flight_per_key": 2}, "topic": {"default_ttl": 60}}
        requests = [(action, json.loads(body)) for action, body, _ in self.proxy.seen]
        self.assertEqual(requests, [("open", config), ("job-queue", config), ("open", {})])

    async def test_what_cannot_be_opened_is_refused(self) -> None:
        await self.open(max_in_flight_per_key=2)
        with self.assertRaisesRegex(ConflictError, "not_job_queue"):
            await self.admin.job_queue(self.plain_topic)
        with self.assertRaisesRegex(ConflictError, "default_ttl.*spillway job-queue update"):
            await self.admin.job_queue(self.topic, default_ttl=60)
        with self.assertRaisesRegex(TypeError, "no setting 'retries'"):
            await self.admin.job_queue(self.topic, retries=3)
        self.proxy.intercept = lambda action, _: api_failure(403, "forbidden") if action == "job-queue" else None
        with self.assertRaisesRegex(AuthError, "does not exist: an administrator must create it"):
            await self.admin.job_queue(f"{self.topic}2")

    async def test_submit_takes_what_send_takes(self) -> None:
        await self.open()
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "talk.mp4")
        path.write_bytes(bytes(2 * MIB))
        for body in ["text", b"\xff", path, io.BytesIO(b"file"), {"on": date(2027, 1, 5)}]:
            await self.submit(body, headers={"a": "b"})
        await Awaited(self.queue).submit_json("text")
        expected = [b"text", b"\xff", bytes(2 * MIB), b"file", b'{"on":"2027-01-05"}', b'"text"']
        self.assertTrue([message.body for message in await self.read_all()] == expected)
        first, second = [await Awaited(self.queue).submit("once", dedup_id="d") for _ in range(2)]
        self.assertEqual((first.duplicate, second.duplicate, second.id), (False, True, first.id))
        self.assertEqual((await Awaited(self.queue).status())["waiting"], 7)
        with self.assertRaises(TypeError):
            await self.submit(None)

    async def test_waiting_jobs_have_a_status_and_can_be_cancelled(self) -> None:
        await self.open()
        queued, delayed = await self.submit(key="kunde-ü"), await self.submit(key=b"\xff", delay=3600)
        for job, phase, key in [(queued, "queued", "kunde-ü"), (delayed, "delayed", b"\xff")]:
            status = await self.own(job).status()
            self.assertEqual((status.state, status.phase, status.key), ("pending", phase, key))
            self.assertEqual((status.attempts, status.progress, status.error), (0, None, None))
            self.assertEqual(status.due_at is not None, job is delayed)
            with self.assertRaises(WaitTimeoutError):
                await self.own(job).result(timeout=0)
            self.assertTrue(await self.own(job).cancel())
            self.assertEqual((await self.own(job).wait()).state, "cancelled")
            with self.assertRaises(JobCancelledError):
                await self.own(job).result()

    async def test_unknown_id_has_one_error(self) -> None:
        await self.open()
        segment = (await self.submit()).id.partition("-")[0]
        for job_id in [f"{segment}-99", "0000000000000000-0", "nonsense"]:
            for method in ("status", "wait", "result", "dead_letter", "cancel", "retry"):
                with self.subTest(job_id, method=method), self.assertRaises(JobUnknownError):
                    await getattr(Awaited(self.queue.job(job_id)), method)()

    async def test_result_that_is_no_longer_kept_is_unknown(self) -> None:
        await self.open()
        job = await self.submit()
        ended = {"id": job.id, "job": {"state": "succeeded", "detail": "it has expired"}}
        self.proxy.intercept = lambda *_: json_reply({"jobs": [ended]})
        with self.assertRaisesRegex(JobUnknownError, "its result is gone: it has expired"):
            await self.own(job).result()

    async def test_purged_job_is_removed(self) -> None:
        await self.open()
        job = await self.submit()
        await self.admin.purge_subscription(self.topic, self.subscription)
        status = await self.own(job).wait(60)
        self.assertEqual((status.state, status.removal_reason, status.error), ("removed", "purged", None))
        with self.assertRaisesRegex(JobRemovedError, "was removed: purged") as raised:
            await self.own(job).result()
        self.assertEqual(pickle.loads(pickle.dumps(raised.exception)).reason, "purged")
        ended = {"id": job.id, "job": {"state": "removed", "detail": "gone"}}
        self.proxy.intercept = lambda *_: json_reply({"jobs": [ended]})
        with self.assertRaisesRegex(JobRemovedError, "was removed: gone") as raised:
            await self.own(job).result()
        self.assertIsNone(raised.exception.reason)

    async def test_status_has_the_times_of_a_job_without_a_result(self) -> None:
        await self.open()
        job, running = await self.submit(), []
        queued = await self.own(job).status()
        self.assertEqual((queued.message_id, queued.started_at, queued.ended_at), (job.id, None, None))

        async def handle(_: Message) -> None:
            running.append(job.status())

        async with self.running(handle):
            ended = await self.own(job).wait(60)
        self.assertEqual((ended.state, ended.submitted_at), ("succeeded", queued.submitted_at))
        self.assertTrue(ended.submitted_at <= running[0].started_at <= ended.ended_at <= datetime.now(UTC))

    async def test_failed_job_leads_to_its_input_and_stack_trace(self) -> None:
        await self.open(max_deliveries=1)
        job = await self.submit(bytes(2 * MIB))
        self.assertIsNone(await self.own(job).dead_letter())

        async def handle(_: Message) -> None:
            raise ValueError("no audio")

        with self.assertLogs("spillway"):
            async with self.running(handle):
                status = await self.own(job).wait(60)
        self.proxy.seen.clear()
        letter, place = await self.own(job).dead_letter(), status.dead_letter
        self.assertEqual((letter.id, letter.job_id, len(self.proxy.seen)), (place.id, job.id, 2))
        self.assertGreaterEqual(place.moved_at, status.submitted_at)
        self.assertRegex(letter.headers["spillway-dead-letter-stack-trace"], r"(?s)in handle.*ValueError: no audio")
        self.assertTrue((await self.own(job).dead_letter(download=True)).body == bytes(2 * MIB))
        self.proxy.intercept = lambda action, _: api_failure(403, "forbidden") if action == place.id else None
        with self.assertRaises(AuthError):
            await self.own(job).dead_letter()
        self.proxy.intercept = lambda *_: None
        await self.admin.purge_topic(place.topic)
        self.assertIsNone(await self.own(job).dead_letter())

    async def test_job_keeps_its_id_through_a_delay_and_a_retry(self) -> None:
        exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        self.enterContext(patch("opentelemetry.trace.get_tracer_provider", lambda: provider))
        await self.open()
        job, seen = await self.submit(delay=0.001), []

        async def handle(message: Message) -> Result:
            seen.append(message)
            if len(seen) == 1:
                raise DeadLetter("no audio")
            return Result(message.job_id, headers=message.headers)

        with self.assertLogs("spillway") as logs:
            async with self.running(handle):
                await self.own(job).wait(60)
                await self.own(job).retry()
                result = await self.own(job).result(60)
                self.assertEqual([message.job_id for message in (*seen, result)], [job.id] * 3)
                self.assertEqual(len({job.id, seen[0].id, seen[1].id}), 3)
                self.assertEqual((await self.own(job).status()).message_id, seen[1].id)
                child = await self.submit(headers=seen[1].headers)
                self.assertEqual((await self.own(child).result(60)).text(), child.id)
        self.assertIn(f"message {job.id} (", logs.output[0])
        spans = [span for span in exporter.get_finished_spans() if span.name.startswith("process")]
        self.assertEqual([span.attributes["messaging.message.id"] for span in spans], [job.id, job.id, child.id])

    async def test_failed_job_has_its_reason_and_can_be_retried(self) -> None:
        await self.open()
        job, calls = await self.submit(), []

        async def handle(_: Message) -> str:
            calls.append(None)
            if len(calls) == 1:
                raise DeadLetter("no audio")
            return "done"

        with self.assertLogs("spillway"):
            async with self.running(handle):
                with self.assertRaisesRegex(JobFailedError, "has failed: no audio") as raised:
                    await self.own(job).result(60)
                self.assertEqual(pickle.loads(pickle.dumps(raised.exception)).reason, "no audio")
                status = await self.own(job).status()
                self.assertEqual((status.state, status.error, status.attempts), ("dead_lettered", "no audio", 1))
                self.assertTrue(await self.own(job).retry())
                self.assertEqual((await self.own(job).result(60)).text(), "done")
        for late in (await self.own(job).retry(), await self.own(job).cancel()):
            self.assertEqual((bool(late), late.state), (False, "succeeded"))

    async def test_retry_is_not_repeated_after_a_lost_response(self) -> None:
        await self.open()
        job = await self.submit()
        self.proxy.intercept = lambda *_: (502, {}, b"")
        with self.assertRaisesRegex(UnavailableError, "outcome_unknown"):
            await self.own(job).retry()
        self.assertEqual([action for action, _, _ in self.proxy.seen].count("retry"), 1)

    async def test_queue_and_job_can_be_passed_to_another_process(self) -> None:
        await self.open()
        job = self.queue.job((await self.submit(key="k")).id)
        queue, job = pickle.loads(pickle.dumps((self.queue, job)))
        self.addCleanup(queue._client.close if self.threaded else queue._client.aclose)
        self.assertEqual((queue.name, (await Awaited(job).status()).key), (self.topic, "k"))


class Returning(JobQueueSupport):
    async def test_what_a_handler_returns_is_its_result(self) -> None:
        await self.open()
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "out")
        path.write_bytes(b"path")
        values = {"text": "é", "bytes": b"\xff", "path": path, "file": io.BytesIO(b"file"), "none": None}
        values |= {"json": {"on": date(2027, 1, 5)}, "false": False, "empty": ""}
        jobs = {name: await self.submit(name) for name in values}

        async def handle(message: Message) -> object:
            return values[message.text()]

        async with self.running(handle, concurrency=4):
            results = {name: await self.own(job).result(60) for name, job in jobs.items()}
        self.assertIsNone(results.pop("none"))
        expected = {"text": "é".encode(), "bytes": b"\xff", "path": b"path", "file": b"file", "empty": b""}
        expected |= {"json": b'{"on":"2027-01-05"}', "false": b"false"}
        self.assertEqual({name: result.body for name, result in results.items()}, expected)
        types = {name: result.content_type for name, result in results.items() if result.content_type}
        self.assertEqual(types, {"json": "application/json", "false": "application/json"})

    async def test_other_values_fail_the_job_without_a_retry(self) -> None:
        await self.open()
        values = {"object": object(), "float": float("nan"), "Response": httpx.Response(200), "str": "secret\ud800"}
        jobs = {name: await self.submit(name) for name in values}

        async def handle(message: Message) -> object:
            return values[message.text()]

        with self.assertLogs("spillway"):
            async with self.running(handle):
                statuses = {name: await self.own(job).wait(60) for name, job in jobs.items()}
        for name, status in statuses.items():
            self.assertEqual((status.state, status.attempts), ("dead_lettered", 1))
            self.assertIn(f"a value of type {name}, which cannot be a result", status.error)
            self.assertNotIn("ud800", status.error)

    async def test_removed_file_fails_the_attempt_with_advice(self) -> None:
        await self.open(backoff=[600])
        job = await self.submit()

        async def handle(_: Message) -> Path:
            with tempfile.NamedTemporaryFile() as file:
                return Path(file.name)

        with self.assertLogs("spillway"):
            async with self.running(handle):
                await self.until_status(job, phase="retrying")
        self.assertIn("return Result(path)", (await self.own(job).status()).error)

    async def test_large_result_has_a_url_and_is_not_downloaded(self) -> None:
        await self.open()
        job = await self.submit()

        async def handle(_: Message) -> bytes:
            return bytes(2 * MIB)

        async with self.running(handle):
            await self.own(job).wait(60)
        self.proxy.seen.clear()
        result = await self.own(job).result()
        self.assertEqual((result.by_reference, result.size, len(self.proxy.seen)), (True, 2 * MIB, 1))
        with patch("spillway._bodies.downloads.MIN_URL_LIFETIME", 1e6):  # as if it were about to expire
            url = await result.aurl()
        self.assertEqual(["/results/" in path for path in self.proxy.paths[-2:]], [True, True])
        self.assertEqual(len(await asyncio.to_thread(fetch, url)), 2 * MIB)

    async def traceparent_of_result(self) -> str:
        await self.open()
        job = await self.submit(headers={"traceparent": TRACEPARENT})

        async def handle(_: Message) -> str:
            return "done"

        async with self.running(handle):
            return (await self.own(job).result(60)).headers["traceparent"]

    async def test_result_inherits_the_trace_without_opentelemetry(self) -> None:
        self.assertEqual(await self.traceparent_of_result(), TRACEPARENT)

    async def test_result_is_a_child_of_its_handler(self) -> None:
        exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        self.enterContext(patch("opentelemetry.trace.get_tracer_provider", lambda: provider))
        traceparent = await self.traceparent_of_result()
        [span] = [span for span in exporter.get_finished_spans() if span.name.startswith("process")]
        self.assertEqual(traceparent, f"00-{'1' * 32}-{span.context.span_id:016x}-01")


class Working(JobQueueSupport):
    async def test_progress_is_in_the_status_and_reaches_the_next_attempt(self) -> None:
        await self.open()
        self.bill_requests()
        self.enterContext(patch("spillway._handling.progress.METERED_PROGRESS_INTERVAL", 600))
        job = await self.submit()

        async def handle(message: Message) -> object:
            if message.attempt == 2:
                message.progress("sent with the ack")
                return message.last_progress
            self.assertIsNone(message.last_progress)
            message.progress({"percent": 1})
            await self.until_status(job, phase="running", attempts=1, progress={"percent": 1})
            for percent in range(1000):
                message.progress({"percent": percent, "step": "é"})
            raise Retry(0)

        with self.assertLogs("spillway"):
            async with self.running(handle):
                self.assertEqual((await self.own(job).result(60)).json(), {"percent": 999, "step": "é"})
        reports = [request["progress"][0]["value"]["percent"] for request in self.plain_extensions()]
        self.assertEqual(reports, [1, 999])
        self.assertEqual((await self.own(job).status()).progress, "sent with the ack")

    async def test_only_an_unsent_value_takes_an_ack_out_of_a_claim(self) -> None:
        await self.open()
        self.enterContext(patch("spillway._handling.progress.PROGRESS_INTERVAL", 600))
        self.enterContext(patch("spillway._consuming.claims.ACK_WAIT_BUSY", 600))
        stored, unsent = await self.submit("stored"), await self.submit("unsent")

        async def handle(message: Message) -> None:
            message.progress(message.text())
            await self.until(lambda: message.text() == "unsent" or not message._report.args[0].progress)

        async with self.running(handle, max_messages=1):
            for job, value in (stored, "stored"), (unsent, "unsent"):
                self.assertEqual((await self.own(job).wait(60)).progress, value)
        self.assertEqual([p["value"] for ack in self.proxy.bodies("ack") for p in ack.get("progress", [])], ["unsent"])
        self.assertEqual([p["value"] for r in self.plain_extensions() for p in r.get("progress", [])], ["stored"])

    async def test_older_value_in_flight_neither_delays_the_ack_nor_replaces_its_value(self) -> None:
        await self.open()
        self.enterContext(patch("spillway._handling.progress.REPORT_TIMEOUT", 600))
        job, arrived, may_pass, has_passed = await self.submit(), Event(), Event(), Event()
        self.addCleanup(may_pass.set)

        def relay(request: Any, body: bytes) -> Reply:  # noqa: ANN401
            if b"older" not in body:
                return request.ask_server(body)
            arrived.set()
            may_pass.wait()
            reply = request.ask_server(body)
            has_passed.set()
            return reply

        async def handle(message: Message) -> None:
            message.progress("older")
            await self.until(arrived.is_set)
            message.progress("last")

        self.proxy.relay = relay
        async with self.running(handle):
            await self.own(job).wait(60)
            may_pass.set()
            await self.until(has_passed.is_set)
        self.assertEqual((await self.own(job).status()).progress, "last")

    async def test_extension_carries_progress_and_learns_of_a_cancel(self) -> None:
        await self.open()
        self.delay_reports()
        job, advance = await self.submit(), self.inject_clock()

        async def handle(message: Message) -> None:
            message.progress(40)
            advance(250)
            await self.until_status(job, progress=40)
            job.cancel()  # it blocks, so that an async handler is cancelled only in its next wait
            advance(250)
            await self.until_cancelled(message)

        with self.assertNoLogs("spillway"):
            await self.admin.seal_topic(self.topic)
            await self.consume(handle)
        shapes = [sorted(request) for request in self.plain_extensions()]
        self.assertEqual(shapes, [["progress", "receipts", "visibility_timeout"], ["receipts", "visibility_timeout"]])

    async def test_handler_that_outlasts_a_stop_leaves_its_checkpoint(self) -> None:
        await self.open()
        self.delay_reports()
        self.enterContext(patch("spillway._consuming.supervisor.CANCEL_GRACE", 0))
        job, hung = await self.submit(), self.hanging_handler()

        async def handle(message: Message) -> None:
            message.progress(40)
            await hung(message)

        with self.assertLogs("spillway"):
            async with self.running(handle, drain_timeout=0):
                await self.until(lambda: hung.messages)
        self.assertEqual((await self.own(job).status()).progress, 40)
        hung.resume.set()

    async def test_cancelled_job_keeps_its_place_until_its_handler_returns(self) -> None:
        await self.open(max_in_flight_per_key=1)
        running, following = await self.submit("running", key="k"), await self.submit("following", key="k")
        self.delay_reports()
        advance, hung = self.inject_clock(), self.hanging_handler()

        async def handle(message: Message) -> bytes:
            if message.body == b"running":
                await hung(message)
            return bytes(2 * MIB if message.body == b"running" else 1)

        with self.assertNoLogs("spillway"):
            async with self.running(handle, concurrency=2):
                await self.until(lambda: hung.messages)
                self.assertTrue((await self.own(running).cancel()).running)
                advance(250)
                await self.until(hung.messages[0].cancelled.is_set)
                self.assertTrue(hung.messages[0].job_cancelled)
                extensions = len(self.plain_extensions())
                advance(250)
                await self.until(lambda: len(self.plain_extensions()) > extensions)
                self.assertEqual((await self.own(following).status()).phase, "queued")
                hung.resume.set()
                await self.own(following).result(60)
        self.assertEqual((len(self.results_sent()), self.proxy.bodies("release")), (1, []))
        self.assertFalse([request for request in self.proxy.bodies("extend") if "upload" in request])
        self.assertEqual((await self.own(running).status()).state, "cancelled")

    async def test_check_tells_the_handler_and_the_worker_stays_healthy(self) -> None:
        await self.open()
        self.check_often()
        job, states = await self.submit(), []

        async def handle(message: Message) -> None:
            job.cancel()  # it blocks, so that an async handler is cancelled only in its next wait
            await self.until_cancelled(message)
            states.append(worker.health().state)
            raise RuntimeError("ffmpeg was killed")

        await self.admin.seal_topic(self.topic)
        worker = self.consumer(handle)
        with self.assertNoLogs("spillway"):
            await Awaited(worker).run()
        self.assertEqual((states, self.proxy.bodies("release")), (["running"], []))
        self.assertEqual({tuple(request) for request in self.plain_extensions()}, {("receipts", "check")})

    async def test_job_that_is_cancelled_behind_another_never_starts(self) -> None:
        await self.open(ordering="key", fair=False)
        self.assume_fast_handlers()
        self.check_often()
        jobs, handled = [await self.submit(body, key="k") for body in "abc"], []

        async def handle(message: Message) -> None:
            handled.append(message.body)
            if message.body == b"a":
                self.assertTrue((await asyncio.to_thread(jobs[1].cancel)).running)
                await self.until(lambda: any(len(check["receipts"]) == 2 for check in self.plain_extensions()))

        await self.admin.seal_topic(self.topic)
        with self.assertNoLogs("spillway"):
            await self.consume(handle)
        self.assertEqual(handled, [b"a", b"c"])

    async def test_cancel_ends_the_download_of_the_body(self) -> None:
        await self.open()
        self.check_often()
        job, handler = await self.submit(bytes(5 * MIB)), self.hanging_handler()
        self.client.retry_for = 600

        def cancel_and_fail(*_: object) -> Reply:
            job.cancel()
            return 503, {}, b""

        self.proxy.relay_objects("GET", cancel_and_fail)
        await self.admin.seal_topic(self.topic)
        with self.assertNoLogs("spillway"):
            await unless_hung(self.consume(handler))
        self.assertEqual((handler.messages, self.proxy.bodies("release")), ([], []))

    async def test_cancel_that_the_worker_has_not_seen_ends_the_job_quietly(self) -> None:
        await self.open(max_in_flight_per_key=1)
        self.delay_reports()
        jobs = {body: await self.submit(body, key="k") for body in ("small", "large", "dead")}

        async def handle(message: Message) -> bytes:
            await asyncio.to_thread(jobs[message.text()].cancel)
            if message.body == b"dead":
                raise DeadLetter("too late")
            return bytes(2 * MIB if message.body == b"large" else 1)

        await self.admin.seal_topic(self.topic)
        with self.assertLogs("spillway") as logs:
            await unless_hung(self.consume(handle))
        self.assertEqual(["too late" in line for line in logs.output], [True])
        self.assertEqual([await self.read_all(self.topic + suffix) for suffix in (".results", ".dead")], [[], []])
        self.assertEqual({(await self.own(job).status()).state for job in jobs.values()}, {"cancelled"})

    async def test_cancel_of_another_job_is_an_ordinary_failure(self) -> None:
        await self.open(max_deliveries=1)
        child = await self.submit()
        await self.own(child).cancel()
        parent = await self.submit()

        async def handle(_: Message) -> None:
            await asyncio.to_thread(child.result)

        with self.assertLogs("spillway"):
            async with self.running(handle):
                with self.assertRaisesRegex(JobFailedError, "JobCancelledError"):
                    await self.own(parent).result(60)

    async def test_another_process_reports_by_reference(self) -> None:
        await self.open()
        self.delay_reports()
        job, seen = await self.submit(), []

        async def handle(message: Message) -> None:
            with self.assertRaisesRegex(SpillwayError, "report_progress"):
                pickle.loads(pickle.dumps(message)).progress(1)
            client = self.enterContext(self.direct())
            seen.append(client.report_progress(message.job_reference(), {"percent": 40}))
            seen.append((await asyncio.to_thread(job.status)).progress)
            await asyncio.to_thread(job.cancel)
            seen.append(client.report_progress(message.job_reference(), {"percent": 50}))

        await self.admin.seal_topic(self.topic)
        await self.consume(handle)
        self.assertEqual(seen, [False, {"percent": 40}, True])


class OutsideJobQueues(TriggerSupport):
    async def test_progress_is_refused_and_values_are_ignored(self) -> None:
        await self.fill("a")

        async def handle(message: Message) -> object:
            with self.assertRaisesRegex(SpillwayError, "only in the handler of a job queue"):
                message.progress(1)
            return {"ignored": True}

        with self.assertNoLogs("spillway"):
            await self.consume(handle)
        self.assertEqual((self.plain_extensions(), self.proxy.bodies("release")), ([], []))


class Targets(JobQueueSupport):
    async def event(self, **settings: object) -> Any:  # noqa: ANN401
        await self.open(**settings)
        self.next_event = await self.capture_jobs()
        self.job = await self.submit(key="k")
        return await self.next_event()

    async def test_last_progress_of_a_job_travels_with_its_ack(self) -> None:
        self.delay_reports()

        async def handle(message: Message) -> None:
            message.progress(100)

        await self.function(handle)(await self.event())
        self.assertEqual(((await self.own(self.job).status()).progress, self.plain_extensions()), (100, []))

    async def test_function_knows_a_delayed_job_by_its_id(self) -> None:
        await self.open()
        next_event = await self.capture_jobs()
        job = await self.submit(delay=0.001)

        async def handle(message: Message) -> None:
            raise DeadLetter(message.job_id)

        with self.assertLogs("spillway") as logs:
            await self.function(handle)(await next_event())
        self.assertEqual((await self.own(job).wait(60)).error, job.id)
        self.assertIn(f"message {job.id} (", logs.output[0])

    async def test_function_leaves_a_checkpoint_and_returns_a_value(self) -> None:
        self.delay_reports()

        async def handle(message: Message) -> object:
            if message.attempt == 1:
                message.progress({"percent": 40})
                raise Retry(0)
            return message.last_progress

        function = self.function(handle)
        with self.assertLogs("spillway"):
            await function(await self.event())
        self.assertEqual(await function(await self.next_event()), NO_FAILURES)
        self.assertEqual((await self.own(self.job).result(60)).json(), {"percent": 40})

    async def cancel_function(self, tell: Callable[[Message], object], features: list[str]) -> None:
        event, causes = await self.event(max_in_flight_per_key=1), []
        following = await self.submit(key="k")

        async def handle(message: Message) -> None:
            self.job.cancel()  # it blocks, so that an async handler is cancelled only in its next wait
            tell(message)
            await self.until_cancelled(message)
            causes.append(message.job_cancelled)
            raise RuntimeError("ffmpeg was killed")

        with self.assertNoLogs("spillway"):
            self.assertEqual(await self.function(handle)(event | {"features": features}), NO_FAILURES)
        self.assertEqual((causes, len(self.proxy.bodies("ack")), self.proxy.bodies("release")), ([True], 1, []))
        self.assertEqual((await self.next_event())["Records"][0]["messageId"], following.id)

    async def test_function_learns_of_a_cancel_by_its_progress(self) -> None:
        await self.cancel_function(lambda message: message.progress(1), ["results", "jobs"])

    async def test_function_learns_of_a_cancel_by_its_extension(self) -> None:
        await self.cancel_function(lambda message: message.extend(60), ["results", "jobs"])

    async def test_function_learns_of_a_cancel_by_a_check(self) -> None:
        self.check_often()
        await self.cancel_function(lambda _: None, ["results", "jobs", "cancel-poll"])

    async def test_job_that_is_cancelled_before_its_event_arrives_never_starts(self) -> None:
        event, handler = await self.event(max_in_flight_per_key=1), self.hanging_handler()
        handler.resume.set()
        following = await self.submit(key="k")
        await self.own(self.job).cancel()
        self.assertEqual((await self.function(handler)(event), handler.messages), (NO_FAILURES, []))
        self.assertEqual((await self.next_event())["Records"][0]["messageId"], following.id)

    async def test_container_learns_of_a_cancel_and_frees_its_place(self) -> None:
        self.delay_reports()
        references = []

        async def handle(message: Message) -> object:
            message.progress("starting a container")
            references.append(message.hand_off())
            return object()

        event = await self.event(max_in_flight_per_key=1)
        with self.assertLogs("spillway"):
            await self.function(handle)(event)
        following, [reference] = await self.submit(key="k"), references
        await self.until_status(self.job, phase="running", progress="starting a container")
        self.assertIs(await self.admin.extend_job(reference, 600), False)
        await self.own(self.job).cancel()
        self.assertIs(await self.admin.extend_job(reference, 600), True)
        with self.assertRaises(JobCancelledError):
            await self.admin.ack_job(reference, bytes(2 * MIB))
        self.assertEqual((await self.next_event())["Records"][0]["messageId"], following.id)

    async def test_jobs_of_a_webhook_share_their_checks(self) -> None:
        await self.open()
        self.check_often()
        jobs, started = [await self.submit() for _ in range(3)], []

        async def handle(message: Message) -> None:
            started.append(message)
            await self.until_cancelled(message)

        webhook = self.webhook(handle)
        await self.push_to(await self.serve(webhook), mode="async", job_timeout=600)
        await self.until(lambda: any(len(request["receipts"]) == 3 for request in self.plain_extensions()))
        with self.assertNoLogs("spillway"):
            for job in jobs:
                await self.own(job).cancel()
            self.assertTrue(await webhook.ajoin(60))
        self.assertEqual(([message.job_cancelled for message in started], webhook._reporters), ([True] * 3, {}))

    async def test_batch_returns_values_reports_progress_and_skips_cancelled_jobs(self) -> None:
        await self.open(backoff=[0])
        self.check_often()
        self.enterContext(patch("spillway._handling.progress.PROGRESS_INTERVAL", 600))
        jobs = {name: await self.submit(name) for name in ("running", "unstarted", "resumed", "odd")}
        handled = []

        async def handle(message: Message) -> object:
            handled.append(message.text())
            if message.body == b"running":
                jobs["unstarted"].cancel()
                jobs["running"].cancel()
                message.progress(1)
                await self.until_cancelled(message)
            if message.body == b"resumed" and message.attempt == 1:
                message.progress(40)
                raise OSError
            return object() if message.body == b"odd" else [message.last_progress]

        with self.assertLogs("spillway"):
            await self.push_to(await self.serve(self.webhook(handle)), batch_size=10, concurrency=1)
            self.assertEqual((await self.own(jobs["resumed"]).result(60)).json(), [40])
            states = [(await self.own(job).wait(60)).state for job in jobs.values()]
        self.assertEqual(states, ["cancelled", "cancelled", "succeeded", "dead_lettered"])
        self.assertEqual(handled, ["running", "resumed", "odd", "resumed"])

    async def test_batch_without_an_address_says_why_it_has_no_progress(self) -> None:
        async def handle(message: Message) -> str:
            message.progress(1)
            return "ok"

        attributes = {"SpillwaySubscription": "workers", "SentTimestamp": "0", "ApproximateReceiveCount": "1"}
        record = {"receiptHandle": "r", "eventSourceARN": "t", "attributes": attributes, "messageAttributes": {}}
        with patch.dict("os.environ", SPILLWAY_ENDPOINT=""):
            function = self.function(handle, client=None)
        event = {"Records": [record | {"messageId": "1", "body": ""}], "features": ["results", "jobs"]}
        results = [{"itemIdentifier": "1", "bodyBase64": "b2s="}]
        progress = [{"itemIdentifier": "1", "value": 1}]
        self.assertEqual(
            await function(event), NO_FAILURES | {"spillwayResults": results, "spillwayProgress": progress}
        )


class Programs(ProgramTest):
    def test_worker_finishes_its_job_after_sigterm(self) -> None:
        result = self.run_program("""
            videos = connect(Client).job_queue(topic + ".jobs")
            def transcode(message):
                message.progress({"percent": 40})
                os.kill(os.getpid(), signal.SIGTERM)
                while worker.health().state != "stopping":
                    threading.Event().wait(0.01)
                return {"seconds": 12}
            async def atranscode(message):
                return await asyncio.to_thread(transcode, message)
            async def main():
                global worker
                async with connect(AsyncClient) as client:
                    worker = (await client.job_queue(videos.name)).worker(atranscode)
                    await worker.run()
            for is_async in (False, True):
                job, worker = videos.submit("talk", key="customer-7"), videos.worker(transcode, concurrency=4)
                asyncio.run(main()) if is_async else worker.run()
                print(job.result(timeout=0).json(), job.status().key)
        """)
        self.assertEqual((result.stdout, result.stderr), ("{'seconds': 12} customer-7\n" * 2, ""))

    def test_forked_process_is_told_how_to_report(self) -> None:
        result = self.run_program("""
            videos = connect(Client).job_queue(topic + ".jobs")
            def transcode(message):
                if not os.fork():
                    try:
                        message.progress(1)
                    except SpillwayError as error:
                        print("report_progress" in str(error), flush=True)
                    os._exit(0)
                os.wait()
                worker.stop()
            videos.submit("talk")
            worker = videos.worker(transcode)
            thread = threading.Thread(target=worker.run)  # which cannot handle signals
            thread.start()
            thread.join()
        """)
        self.assertEqual(result.stdout, "True\n")


class Options(unittest.TestCase):
    def test_worker_takes_what_a_consumer_takes(self) -> None:
        self.assertEqual(WorkerOptions.__annotations__, {option.name: option.type for option in fields(BaseWorker)})


ThreadedSubmitting, AsyncSubmitting = both_flavors(Submitting)
ThreadedReturning, AsyncReturning = both_flavors(Returning)
ThreadedWorking, AsyncWorking = both_flavors(Working)
ThreadedOutsideJobQueues, AsyncOutsideJobQueues = both_flavors(OutsideJobQueues)
ThreadedTargets, AsyncTargets = both_flavors(Targets)
