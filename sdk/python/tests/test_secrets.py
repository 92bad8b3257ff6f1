"""No reason, stack trace or log line has a secret."""

import json
import logging
import os
import unittest
from pathlib import Path
from unittest.mock import patch

from job_queue_support import JobQueueSupport

from spillway import DeadLetter, JobReference, Message
from spillway._handling.secrets import mask
from spillway.testing import make_message, run_handler
from support import both_flavors

VECTORS = json.loads((Path(__file__).resolve().parents[2] / "testdata/secrets.json").read_text())
PASSWORD = "correct-horse-battery"


class Masks(unittest.TestCase):
    def test_shared_vectors(self) -> None:
        self.enterContext(patch.dict(os.environ, VECTORS["environment"], clear=True))
        for case in VECTORS["cases"]:
            with self.subTest(case["name"]):
                self.assertEqual(mask(case["text"]), case["masked"])

    def test_changes_of_the_environment_apply(self) -> None:
        self.assertEqual(mask(PASSWORD), PASSWORD)
        self.enterContext(patch.dict(os.environ, DB_PASSWORD=PASSWORD))
        self.assertEqual(mask(f"{PASSWORD} {PASSWORD}"), "*** ***")

    def test_reason_is_masked_before_it_is_cut(self) -> None:
        self.enterContext(patch.dict(os.environ, DB_PASSWORD=PASSWORD))
        error = DeadLetter("." * 253 + PASSWORD)

        def handle(_: Message) -> None:
            raise error

        outcome = run_handler(handle, make_message())
        self.assertEqual((outcome.reason, outcome.error), ("." * 253 + "***", error))


class Failures(JobQueueSupport):
    async def fail_once(self, text: str) -> tuple[Message, logging.LogRecord]:
        """Returns the dead letter of a job whose error has a cause with the text, and what the worker has logged."""
        self.enterContext(patch.dict(os.environ, DATABASE_URL=f"postgres://app:{PASSWORD}@db/shop"))
        await self.open(max_deliveries=1)
        job = await self.submit()

        async def handle(_: Message) -> None:
            raise RuntimeError(text) from OSError(text)

        with self.assertLogs("spillway") as logs:
            async with self.running(handle):
                await self.until_status(job, state="dead_lettered")
        [letter] = await self.admin.peek(f"{self.topic}.dead")
        return letter, logs.records[0]

    async def test_reason_trace_and_log_are_masked(self) -> None:
        letter, record = await self.fail_once(f"{PASSWORD} at http://h/k?signature=c2lnbmF0")
        masked = "*** at http://h/k?signature=***"
        self.assertEqual(letter.headers["spillway-dead-letter-reason"], f"RuntimeError: {masked}")
        self.assertIsNone(record.exc_info)
        for text in letter.headers["spillway-dead-letter-stack-trace"], record.getMessage():
            self.assertIn(f"OSError: {masked}", text)
            self.assertIn("in handle\n", text)
            self.assertNotRegex(text, f"{PASSWORD}|c2lnbmF0")

    async def test_log_keeps_an_exception_without_secrets(self) -> None:
        _, record = await self.fail_once("harmless")
        self.assertIsInstance(record.exc_info[1], RuntimeError)

    async def test_explicit_reasons_are_masked(self) -> None:
        self.enterContext(patch.dict(os.environ, API_TOKEN=PASSWORD))
        await self.open()
        await self.submit()
        path = f"/v1/topics/{self.topic}/subscriptions/workers/claims"
        for settle, options in (self.admin.fail_job, {"delay": 0}), (self.admin.dead_letter_job, {}):
            [claimed] = (await self.admin.call("POST", path, {"wait": 20}))["messages"]
            await settle(JobReference(self.topic, "workers", claimed["receipt"]), reason=f"no {PASSWORD}", **options)
        self.assertEqual([request["reason"] for request in self.proxy.bodies("release")], ["no ***"] * 2)


ThreadedFailures, AsyncFailures = both_flavors(Failures)
