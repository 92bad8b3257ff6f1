"""Webhooks behind real web servers, and the batches of synchronous triggers."""

import asyncio
import json
import os
import subprocess
import sys
import textwrap
import threading
from contextlib import closing
from contextvars import ContextVar
from http.client import HTTPConnection
from unittest.mock import patch

from fastapi import FastAPI
from trigger_support import KEY, SECRET, TriggerSupport, attempt_of, batch_event, signed

from patience import NEVER
from programs import program_environment
from spillway import DeadLetter, JobReference, Message, Postpone, Retry, SpillwayError, Webhook
from spillway._triggers.web import MAX_BODY_BYTES
from spillway.types import Json
from support import both_flavors
from timing import eventually, give_faults_time

OTHER_SECRET = "whsec_" + "A" * 32


async def succeed(_: Message) -> None:
    """Does nothing."""


def request(url: str, method: str, body: object, headers: dict[str, str]) -> int:
    with closing(HTTPConnection(url.removeprefix("http://"), timeout=60)) as connection:
        connection.request(method, "/", body, headers)
        return connection.getresponse().status


def failed_ids(response: Json) -> list[str]:
    return [failure["itemIdentifier"] for failure in response["batchItemFailures"]]


class Batches(TriggerSupport):
    async def test_failure_skips_the_later_messages_of_its_key_only_with_ordering(self) -> None:
        handled: list[str] = []

        async def handle(message: Message) -> None:
            handled.append(message.id)
            if message.id == "a2":
                raise ValueError("bad")

        ids, requests = ["a1", "a2", "b1", "a3", "b2"], len(self.proxy.seen)
        with self.assertLogs("spillway"):
            self.assertEqual(failed_ids(await self.function(handle)(batch_event(*ids))), ["a2", "a3"])
            self.assertEqual(failed_ids(await self.function(handle)(batch_event(*ids, ordered=False))), ["a2"])
        self.assertEqual(handled, ["a1", "a2", "b1", "b2", *ids])
        self.assertEqual(len(self.proxy.seen), requests)

    async def test_outcomes_need_no_request(self) -> None:
        await self.subscribe(backoff=[0])
        ids = [await self.send(body) for body in ["retry", "postpone", "dead", "fail", "ok"]]
        errors = {"retry": Retry(600), "postpone": Postpone(0.1), "dead": DeadLetter("hopeless"), "fail": OSError()}
        calls: list[tuple[str, int, int]] = []

        async def handle(message: Message) -> None:
            body = message.body.decode()
            await give_faults_time()
            calls.append((body, message.attempt, len(self.proxy.bodies("release"))))
            if error := errors.pop(body, None):
                raise error

        with self.assertLogs("spillway"):
            await self.push_to(await self.serve(self.webhook(handle)), batch_size=5, window=1, concurrency=1)
            await self.until_finished(*ids[1:])
        self.assertEqual(calls[:5], [(body, 1, 0) for body in ["retry", "postpone", "dead", "fail", "ok"]])
        self.assertCountEqual(calls[5:], [("postpone", 1, 0), ("fail", 2, 0)])
        self.assertIn("hopeless", (await self.dead_letter()).headers.values())
        self.assertNotEqual(await self.state(ids[0]), "finished")

    async def test_keys_stay_in_order_across_a_retry(self) -> None:
        await self.subscribe(ordering="key", backoff=[0])
        ids = [await self.send(body, key=body[0]) for body in ["a1", "a2", "a3"]]
        calls: list[bytes] = []

        async def handle(message: Message) -> None:
            calls.append(message.body)
            if len(calls) == 2:
                raise Retry(0.2)

        with self.assertLogs("spillway"):
            await self.push_to(await self.serve(self.webhook(handle)), batch_size=3)
            await self.until_finished(*ids)
        self.assertEqual(calls, [b"a1", b"a2", b"a2", b"a3"])

    async def test_dead_letter_of_an_sqs_queue(self) -> None:
        self.subscription = "sqs"
        await self.subscribe()
        await self.send("job")

        async def handle(_: Message) -> None:
            raise DeadLetter("hopeless")

        with self.assertLogs("spillway"):
            await self.push_to(await self.serve(self.webhook(handle)))
            self.assertIn("hopeless", (await self.dead_letter()).headers.values())

    async def test_outcomes_apply_without_an_address(self) -> None:
        await self.subscribe(backoff=[0], max_deliveries=2)
        ids = [await self.send(body) for body in ["retry", "postpone", "dead", "fail"]]
        errors = {"retry": Retry(600), "postpone": Postpone(600), "dead": DeadLetter("hopeless"), "fail": OSError("no")}
        calls: list[str] = []

        async def handle(message: Message) -> None:
            calls.append(message.text())
            raise errors[message.text()]

        with patch.dict(os.environ, SPILLWAY_ENDPOINT=""):
            webhook = self.webhook(handle, client=None)
        with self.assertLogs("spillway"):
            await self.push_to(await self.serve(webhook), batch_size=4, concurrency=1)
            await self.until_finished(*ids[2:])
        self.assertCountEqual(calls, ["retry", "postpone", "dead", "fail", "fail"])
        letters = [letter.headers for letter in await self.admin.peek(self.dead_letters)]
        self.assertCountEqual([h["spillway-dead-letter-reason"] for h in letters], ["hopeless", "OSError: no"])
        self.assertEqual([" in handle\n" in h["spillway-dead-letter-stack-trace"] for h in letters], [True, True])

    async def test_response_has_each_outcome_and_the_last_progress(self) -> None:
        errors = {"retry": Retry(5), "postpone": Postpone(7), "fail": OSError("no")}

        async def handle(message: Message) -> None:
            with self.assertRaises(ValueError):
                message.progress(None)
            message.progress(0)
            message.progress(message.id)
            if error := errors.get(message.id):
                raise error

        ids = [*errors, "ok"]
        with patch.dict(os.environ, SPILLWAY_ENDPOINT=""), self.assertLogs("spillway"):
            response = await self.function(handle, client=None)(batch_event(*ids) | {"features": ["jobs"]})
        releases = [
            {"itemIdentifier": "retry", "delay": 5, "reason": "Retry: 5"},
            {"itemIdentifier": "postpone", "delay": 7, "countDelivery": False, "reason": "postponed by the handler"},
            {"itemIdentifier": "fail", "reason": "OSError: no"},
        ]
        self.assertEqual((failed_ids(response), response["spillwayReleases"]), (ids[:3], releases))
        self.assertEqual(response["spillwayProgress"], [{"itemIdentifier": id, "value": id} for id in ids])

    async def test_large_response_loses_traces_first_and_keeps_its_outcomes(self) -> None:
        async def handle(message: Message) -> None:
            message.progress("p" * 1000)
            raise DeadLetter("r" * 200)

        event = batch_event(*"abcde") | {"features": ["jobs"]}
        for limit, progress, reasons in (7500, 5, 5), (4000, 2, 5), (1000, 0, 2):
            with (
                patch.dict(os.environ, SPILLWAY_ENDPOINT=""),
                patch("spillway._triggers.batch_run.RESPONSE_BYTES", limit),
                self.assertLogs("spillway"),
            ):
                response = await self.function(handle, client=None)(event)
            releases = response["spillwayReleases"]
            self.assertLessEqual(len(json.dumps(response)), limit)
            self.assertEqual([release["deadLetter"] for release in releases], [True] * 5)
            kept = len(response.get("spillwayProgress", [])), sum("reason" in release for release in releases)
            self.assertEqual(kept, (progress, reasons))

    async def test_failure_after_a_stop_does_not_count(self) -> None:
        async def handle(message: Message) -> None:
            await asyncio.to_thread(webhook.stop)
            raise OSError(bool(message.stopping))

        webhook = self.webhook(handle)
        with self.assertLogs("spillway"):
            [release] = json.loads((await self.post(webhook, batch_event("a"))).body)["spillwayReleases"]
        self.assertEqual(
            release, {"itemIdentifier": "a", "delay": 0, "countDelivery": False, "reason": "OSError: True"}
        )

    async def test_large_body_needs_no_address(self) -> None:
        await self.subscribe()
        body, bodies = os.urandom(5 << 20), []

        async def handle(message: Message) -> None:
            bodies.append(message.body)

        with patch.dict(os.environ, SPILLWAY_ENDPOINT=""):
            await self.push_to(await self.serve(self.webhook(handle, client=None)))
        await self.until_finished(await self.send(body))
        self.assertTrue(bodies == [body])

    async def test_hand_off_and_extend_need_a_job(self) -> None:
        async def handle(message: Message) -> None:
            with self.assertRaisesRegex(SpillwayError, 'mode="async"'):
                message.hand_off()
            with self.assertRaisesRegex(SpillwayError, 'mode="async"'):
                await message.aextend(60)

        self.assertEqual(failed_ids(await self.function(handle)(batch_event("a"))), [])

    async def test_functions_deadline_keeps_the_earlier_successes(self) -> None:
        advance = self.freeze_target_clock()
        handled: list[str] = []

        async def handle(message: Message) -> None:
            handled.append(message.id)
            if message.id == "b":
                advance(95)
                await self.until_cancelled(message)

        with self.assertLogs("spillway"):
            response = await self.function(handle)(batch_event("a", "b", "c"), 100)
        self.assertEqual((handled, failed_ids(response)), (["a", "b"], ["b", "c"]))
        timed_out, unstarted = response["spillwayReleases"]
        self.assertNotIn("countDelivery", timed_out)
        self.assertEqual(unstarted, {"itemIdentifier": "c", "delay": 0, "countDelivery": False})

    async def test_disconnect_from_asgi_cancels_the_batch(self) -> None:
        events: list[str] = []

        async def handle(message: Message) -> None:
            events.append(message.id)
            await self.until_cancelled(message)
            events.append("cancelled")

        url, body = await self.serve_asgi(self.webhook(handle).asgi), json.dumps(batch_event("a", "b")).encode()
        with closing(HTTPConnection(url.removeprefix("http://"))) as connection:
            connection.request("POST", "/", body, signed(body))
            await self.until(lambda: events)
        await self.until(lambda: "cancelled" in events)
        await self.shut_down()
        self.assertEqual(events, ["a", "cancelled"])


class Webhooks(TriggerSupport):
    async def test_jobs_of_a_key_run_in_order_behind_each_kind_of_server(self) -> None:
        await self.subscribe(ordering="key")
        handled: list[int] = []

        async def handle(message: Message) -> None:
            await give_faults_time(0.03 * (3 - message.json()))
            handled.append(message.json())

        webhook, framework = self.webhook(handle), FastAPI()
        framework.add_route("/hook", webhook.asgi, methods=["POST"])
        urls = [self.serve_wsgi(webhook.wsgi), await self.serve_asgi(webhook.asgi)]
        for url in [*urls, await self.serve_asgi(framework) + "/hook"]:
            target = {"url": url, "secret": SECRET}
            await self.admin.set_trigger(self.topic, "s", webhook=target, mode="async", job_timeout=600)
            await self.until_finished(*[await self.send(str(n), key="k") for n in range(3)])
        self.assertEqual(handled, [0, 1, 2] * 3)

    async def test_job_starts_before_the_response_and_runs_after_it(self) -> None:
        event, handler = await self.job_event(), self.hanging_handler()
        webhook = self.webhook(handler)
        for starts in (1, 2):  # the second is a duplicate
            self.assertEqual((await self.post(webhook, event)).status, 202)
            self.assertEqual(len(self.proxy.bodies("extend")), starts)
        self.assertFalse(await webhook.ajoin(0.05))
        handler.resume.set()
        self.assertTrue(await webhook.ajoin(60))
        self.assertEqual((len(handler.messages), await self.state()), (1, "finished"))

    async def test_job_does_not_see_the_context_of_its_request(self) -> None:
        variable, seen = ContextVar("request", default="none"), []

        async def handle(_: Message) -> None:
            seen.append(variable.get())

        webhook, event = self.webhook(handle), await self.job_event()
        variable.set("request")
        await self.post(webhook, event)
        await webhook.ajoin()
        self.assertEqual(seen, ["none"])

    async def test_job_beyond_the_limit_is_refused_before_its_start(self) -> None:
        first, handler = await self.job_event(), self.hanging_handler()
        await self.send("second")
        second, webhook = await self.next_event(), self.webhook(handler, max_jobs=1)
        self.assertEqual([(await self.post(webhook, event)).status for event in (first, second)], [202, 429])
        self.assertEqual(len(self.proxy.bodies("extend")), 1)
        handler.resume.set()
        await webhook.ajoin()
        self.assertEqual((await self.post(webhook, second)).status, 202)
        await webhook.ajoin()

    async def test_failed_start_responds_503_and_frees_its_slot(self) -> None:
        event = await self.job_event()
        webhook = self.webhook(succeed, client=self.connect(self.proxy.url, retry_for=0), max_jobs=1)
        self.proxy.intercept = lambda *_: (502, {}, b"")
        with self.assertLogs("spillway"):
            self.assertEqual((await self.post(webhook, event)).status, 503)
        self.proxy.intercept = lambda *_: None
        self.assertEqual((await self.post(webhook, event)).status, 202)
        await self.until_finished(self.message_id)

    async def test_stop_waits_for_jobs_and_refuses_new_ones(self) -> None:
        event, handler = await self.job_event(), self.hanging_handler()
        webhook = self.webhook(handler, drain_timeout=None)
        await self.post(webhook, event)
        stopping = asyncio.ensure_future(webhook.astop())
        await eventually(lambda: self.post(webhook, event), lambda response: response.status == 429)
        self.assertFalse(stopping.done())
        handler.resume.set()
        await stopping
        self.assertEqual(await self.state(), "finished")

    async def test_stop_excuses_its_jobs_at_once(self) -> None:
        event, handler = await self.job_event(), self.hanging_handler()
        webhook = self.webhook(handler, drain_timeout=None)
        await self.post(webhook, event)
        stopping = asyncio.ensure_future(webhook.astop())
        await self.until(lambda: all(job._call.job.excused for job in webhook._jobs))
        start, excuse = self.proxy.bodies("extend")
        self.assertAlmostEqual(excuse["visibility_timeout"], start["visibility_timeout"], delta=30)
        expiry = {"receipts": excuse["receipts"], "visibility_timeout": 1}
        await self.admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/s/extend", expiry)
        self.assertEqual(attempt_of(await self.next_event()), 1)
        with self.assertLogs("spillway"):
            handler.resume.set()
            await stopping

    async def test_shutdown_of_asgi_cancels_jobs_and_releases_them_uncounted(self) -> None:
        event, events = await self.job_event(), []

        async def handle(message: Message) -> None:
            events.append("started")
            await self.until_cancelled(message)
            events.append("cancelled")

        url, body = await self.serve_asgi(self.webhook(handle).asgi), json.dumps(event).encode()
        self.assertEqual(await asyncio.to_thread(request, url, "POST", body, signed(body)), 202)
        await self.until(lambda: events)
        with self.assertLogs("spillway"):
            await self.shut_down()
        self.assertEqual((events, len(self.proxy.bodies("release"))), (["started", "cancelled"], 1))
        self.assertEqual(attempt_of(await self.next_event()), 1)

    async def test_stop_releases_the_job_of_a_handler_that_hangs(self) -> None:
        event, handler = await self.job_event(), self.hanging_handler()
        webhook = self.webhook(handler)
        await self.post(webhook, event)
        await self.until(lambda: handler.messages)
        with patch("spillway._triggers.webhook.CANCEL_GRACE", 0.05), self.assertLogs("spillway") as logs:
            await webhook.astop()
        self.assertIn("is left running", logs.output[-1])
        self.assertEqual(attempt_of(await self.next_event()), 1)
        handler.resume.set()
        await webhook.ajoin()
        self.assertEqual((len(self.proxy.bodies("release")), self.proxy.bodies("ack")), (1, []))

    async def run_process(self, event: Json, ending: str) -> JobReference:
        """Runs a process that accepts a job, and ends while its handler runs. Returns the job."""
        program = f"""
            import asyncio, json, os, sys, threading
            import patience
            from spillway import Webhook
            patience.lengthen_limits()
            body, started = sys.stdin.buffer.read(), threading.Event()
            def wait(message):
                print(message.job_reference().to_json(), flush=True)
                started.set()
                message.cancelled.wait()
            async def sleep(message):
                print(message.job_reference().to_json(), flush=True)
                started.set()
                await asyncio.sleep(600)
            webhook = Webhook({"wait" if self.threaded else "sleep"}, secret=sys.argv[1])
            async def main():
                assert (await webhook.ahandle(body, json.loads(sys.argv[2]))).status == 202
                await asyncio.to_thread(started.wait)
                {ending}
            asyncio.run(main())
        """
        body = json.dumps(event).encode()
        command = [sys.executable, "-c", textwrap.dedent(program), SECRET, json.dumps(signed(body))]
        result = await asyncio.to_thread(
            subprocess.run, command, input=body, capture_output=True, timeout=NEVER, env=program_environment()
        )
        self.assertEqual(result.returncode, 0, result.stderr)
        return JobReference.from_json(result.stdout)

    async def test_exit_without_a_stop_releases_the_jobs_uncounted(self) -> None:
        await self.run_process(await self.job_event(), "return")
        self.assertEqual(attempt_of(await self.next_event()), 1)

    async def test_job_is_retried_after_a_crash(self) -> None:
        job = await self.run_process(await self.job_event(backoff=[0]), "os._exit(0)")
        await self.admin.extend_job(job, 1)  # as if its time had almost ended
        self.assertEqual(attempt_of(await self.next_event()), 2)

    async def test_only_authentic_requests_reach_the_handler(self) -> None:
        calls = threading.Semaphore(0)

        async def handle(_: Message) -> None:
            calls.release()

        url = await self.serve(self.webhook(handle, secret=[OTHER_SECRET, SECRET]))
        body = json.dumps(batch_event("a")).encode()
        valid = signed(body)
        cases = {
            "valid": (200, "POST", body, valid),
            "the other secret": (200, "POST", body, signed(body, bytes(24))),
            "one of two": (200, "POST", body, valid | {"Webhook-Signature": f"v1,AAAA {valid['Webhook-Signature']}"}),
            "four minutes old": (200, "POST", body, signed(body, age=240)),
            "unsigned": (401, "POST", body, {}),
            "wrong secret": (401, "POST", body, signed(body, KEY[::-1])),
            "changed body": (401, "POST", body + b" ", valid),
            "changed ID": (401, "POST", body, valid | {"Webhook-Id": "msg_2"}),
            "old": (401, "POST", body, signed(body, age=310)),
            "future": (401, "POST", body, signed(body, age=-400)),
            "bad timestamp": (401, "POST", body, valid | {"Webhook-Timestamp": "²"}),
            "bad signature": (401, "POST", body, valid | {"Webhook-Signature": "v1,é"}),
            "not JSON": (400, "POST", b"\xff", signed(b"\xff")),
            "not an event": (400, "POST", b"{}", signed(b"{}")),
            "GET": (405, "GET", None, {}),
            "too large": (413, "POST", None, valid | {"Content-Length": str(MAX_BODY_BYTES + 1)}),
        }
        with self.assertLogs("spillway") as logs:
            for name, (status, *arguments) in cases.items():
                with self.subTest(name):
                    self.assertEqual(await asyncio.to_thread(request, url, *arguments), status)
                    self.assertEqual(calls.acquire(blocking=False), status == 200)
        self.assertEqual(len(logs.output), 3)  # one for each kind of problem

    async def test_asgi_stops_reading_a_body_without_a_length_at_the_limit(self) -> None:
        sent: list[Json] = []
        chunks = iter([bytes(1 << 20)] * 7)

        async def receive() -> Json:
            return {"type": "http.request", "body": next(chunks), "more_body": True}

        async def send(message: Json) -> None:
            sent.append(message)

        await self.webhook(succeed).asgi({"type": "http", "method": "POST", "headers": []}, receive, send)
        self.assertEqual(sent[0]["status"], 413)

    async def test_invalid_options_are_rejected_and_secrets_are_not_shown(self) -> None:
        for secret in [None, "", [], "whsec_c2hvcnQ=", "not base64!" * 4, [SECRET, ""]]:
            with self.subTest(secret), self.assertRaisesRegex(ValueError, "secret must be"):
                self.webhook(succeed, secret=secret)
        self.assertRaises(ValueError, self.webhook, succeed, max_jobs=0)
        self.assertRaises(ValueError, self.webhook, succeed, drain_timeout=-1)
        self.assertRaises(TypeError, self.webhook, succeed, client=self.proxy.url)
        self.assertRaises(TypeError, Webhook, print, secret=SECRET, middleware=[succeed])
        self.assertRaises(TypeError, self.webhook(succeed).handle, "decoded", {})
        self.assertNotIn(SECRET, repr(self.webhook(succeed)))


ThreadedBatches, AsyncBatches = both_flavors(Batches)
ThreadedWebhooks, AsyncWebhooks = both_flavors(Webhooks)
