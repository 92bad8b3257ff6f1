"""Finished work is kept through outages and renames, and a container needs only its job reference."""

import asyncio
import io
from typing import Any
from unittest.mock import patch

import httpx

from patience import HANG
from spillway import ConflictError, JobReference, Message, NotFoundError, Result
from support import ENDPOINT, TOKEN, Awaited, Reply, both_flavors, fetch, json_reply
from timing import shorten_backoff

MIB = 1 << 20


class FinishedJobs:
    async def jobs(self, *bodies: Any, **config: object) -> None:  # noqa: ANN401
        self.results = f"{self.topic}.results"
        await self.admin.create_topic(self.results)
        await self.admin.create_subscription(self.topic, "s", result_topic=self.results, **config)
        producer = self.producer()
        for body in bodies:
            await self.result(producer.send(body, key="k"))

    async def claim(self) -> JobReference:
        response = await self.admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/s/claims", {"max_messages": 1})
        return JobReference(self.topic, "s", response["messages"][0]["receipt"])

    async def result_sizes(self) -> list[int]:
        await self.admin.seal_topic(self.results)
        return [message.size for message in await self.read_all(self.results)]

    def fail_requests(self, marker: bytes, code: str, *, retryable: bool = True) -> list[bool]:
        """Fails the requests that contain the marker. It returns a list with an entry for each failure."""
        failures: list[bool] = []

        def intercept(_: str, body: bytes) -> Reply | None:
            if marker not in body:
                return None
            failures.append(True)
            return json_reply({"results": [{"error": {"code": code, "message": "injected", "retryable": retryable}}]})

        self.proxy.intercept = intercept
        return failures

    async def test_container_needs_only_its_reference(self) -> None:
        sizes = [5, 900_000, 2 * MIB]
        await self.jobs(*(io.BytesIO(b"x" * size) for size in sizes), visibility_timeout=600)
        jobs = [await self.claim() for _ in sizes]
        await self.admin.rename_topic(self.topic, f"{self.topic}.moved")
        proxy = self.new_proxy()
        container = Awaited(self.connect(proxy.url))
        for job, size in zip(jobs, sizes, strict=True):
            message = await container.read_job(JobReference.from_json(job.to_json()))
            body = await asyncio.to_thread(getattr, message, "body")
            self.assertEqual((body == b"x" * size, message.key, message.attempt), (True, b"k", 1))
            if size > MIB:
                with patch("spillway._bodies.downloads.MIN_URL_LIFETIME", 3600):  # forces a renewal
                    url = await message.aurl()
                self.assertEqual(len(await asyncio.to_thread(fetch, url)), size)
                self.assertIn("references", proxy.bodies("extend")[-1])
            await container.extend_job(job, 3600)
            for _ in range(2):  # a repeat adds no result
                await container.ack_job(job, Result(body))
        self.assertEqual({action for action, _, _ in proxy.seen}, {"extend", "object", "ack"})
        self.assertEqual(await self.result_sizes(), sizes)

    async def test_ack_job_outlasts_retry_for(self) -> None:
        await self.jobs("a", "b", visibility_timeout=600)
        container = Awaited(self.connect(self.proxy.url, retry_for=0.01))
        for marker, size in [(b'"results"', 1), (b'"upload"', 2 * MIB)]:
            job = await self.claim()
            failures = self.fail_requests(marker, "unavailable")
            with patch("spillway._api.base.log"):
                ack = asyncio.ensure_future(container.ack_job(job, Result(bytes(size))))
                await self.until(lambda failures=failures, ack=ack: len(failures) >= 3 or ack.done())
                self.proxy.intercept = lambda *_: None
                await ack
        self.assertEqual(await self.result_sizes(), [1, 2 * MIB])

    async def test_late_result_is_an_error_and_a_repeat_is_not(self) -> None:
        await self.jobs("a", visibility_timeout=600)
        job = await self.claim()
        for _ in range(2):
            await self.admin.ack_job(job, Result("first"))
        with self.assertRaisesRegex(ConflictError, "claim_lost: the result was not stored"):
            await self.admin.ack_job(job, Result("second"))

    async def outlast_outage(self, marker: bytes, size: int) -> None:
        await self.jobs("a", visibility_timeout=600)
        advance = self.inject_clock()
        shorten_backoff(self)
        await self.admin.seal_topic(self.topic)
        self.client.retry_for = 0.01
        failures, attempts = self.fail_requests(marker, "unavailable"), []

        async def handle(message: Message) -> Result:
            attempts.append(message.attempt)
            return Result(bytes(size))

        def extensions() -> int:
            return sum("upload" not in request for request in self.plain_extensions())

        with patch("spillway._api.base.log"):
            async with self.running(handle) as consumer:
                await self.until(lambda: failures)
                for count in 1, 2, 3:  # beyond the visibility timeout
                    advance(250)
                    await self.until(lambda count=count: extensions() >= count)
                so_far = len(failures)
                await self.until(lambda: len(failures) >= so_far + 3)
                self.proxy.intercept = lambda *_: None
                await self.until(lambda: consumer.health().state == "stopped")
        self.assertEqual((attempts, await self.result_sizes()), ([1], [size]))

    async def test_ack_is_retried_while_the_claim_lasts(self) -> None:
        await self.outlast_outage(b'"results"', 1)

    async def test_upload_is_retried_while_the_claim_lasts(self) -> None:
        await self.outlast_outage(b'"upload"', 2 * MIB)

    async def test_unconfirmed_result_is_logged_and_not_released(self) -> None:
        await self.jobs("a", visibility_timeout=600)
        self.fail_requests(b'"results"', "result_unconfirmed", retryable=False)

        async def handle(_: Message) -> Result:
            return Result("done")

        with self.assertLogs("spillway") as logs:
            async with self.running(handle):
                await self.until(lambda: logs.output)
        self.assertIn("result_unconfirmed", logs.output[0])
        self.assertEqual(self.proxy.bodies("release"), [])

    async def test_running_job_finishes_although_the_next_claim_fails(self) -> None:
        await self.jobs("a", visibility_timeout=600)

        async def handle(_: Message) -> Result:
            async with httpx.AsyncClient(headers={"Authorization": f"Bearer {TOKEN}"}, timeout=HANG) as http:
                await http.post(f"{ENDPOINT}/v1/topics/{self.topic}/rename", json={"to": f"{self.topic}.moved"})
            await self.until(lambda: consumer.health().state not in ("running", "starting"))
            return Result(bytes(2 * MIB))

        consumer = self.consumer(handle, concurrency=2)
        with self.assertRaises(NotFoundError):
            await Awaited(consumer).run()
        self.assertEqual(await self.result_sizes(), [2 * MIB])


ThreadedFinishedJobs, AsyncFinishedJobs = both_flavors(FinishedJobs)
