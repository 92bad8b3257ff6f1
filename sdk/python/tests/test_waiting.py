"""Looking up a job's result, and waiting for it or for the end of a subscription."""

import asyncio
import pickle
from datetime import timedelta
from unittest.mock import patch

from spillway import ConflictError, DeadLetter, Message, NotFoundError, Result, WaitTimeoutError
from support import Awaited, both_flavors, json_reply

LARGE = bytes(33 << 20)  # a server returns a body of up to 32 MiB inline


async def handle(message: Message) -> Result | None:
    if message.body == b"bad":
        raise DeadLetter("bad input")
    return None if message.body == b"plain" else Result(LARGE if message.body == b"large" else message.body.upper())


class Waiting:
    async def subscribe(self, **config: object) -> None:
        self.results, dead = f"{self.topic}.results", f"{self.topic}.dead"
        await self.admin.create_topic(self.results)
        await self.admin.create_topic(dead)
        defaults = {"result_topic": self.results, "result_lookup": 600, "dead_letter_topic": dead, "max_deliveries": 5}
        defaults["visibility_timeout"] = 600
        await self.admin.create_subscription(self.topic, "s", **defaults | config)

    async def send(self, body: str, **options: object) -> str:
        sent = await self.result(self.producer().send(body, **options))
        return sent.get("id") or sent["delayed_id"]

    def lookups(self) -> list[str]:
        return [path for path in self.proxy.paths if "/results/" in path]

    async def test_states_of_jobs(self) -> None:
        await self.subscribe()
        ids = [await self.send(body) for body in ("good", "plain", "bad")]
        self.proxy.seen.clear()
        pending = [await self.admin.get_result(self.topic, "s", id) for id in ids]
        self.assertEqual([(job.state, job.result) for job in pending], [("pending", None)] * 3)
        self.assertEqual([action for action, _, _ in self.proxy.seen], ["s", *ids])
        with self.assertLogs("spillway"):
            async with self.running(handle):
                jobs = [await self.admin.wait_for_result(self.topic, "s", id, timeout=60) for id in ids]
        self.assertEqual([job.state for job in jobs], ["succeeded", "finished", "dead_lettered"])
        self.assertEqual((jobs[0].result.body, jobs[0].message_id, jobs[1].result), (b"GOOD", ids[0], None))
        self.assertFalse(hasattr(jobs[0], "job_id"))

    async def test_delayed_job_with_a_large_result(self) -> None:
        await self.admin.update_topic(self.topic, delays="allowed")
        await self.subscribe()
        id = await self.send("large", delay=0.2)
        async with self.running(handle):
            job = await self.admin.wait_for_result(self.topic, "s", id, self.results, timeout=timedelta(minutes=1))
        self.assertTrue(job.result.body == LARGE)
        self.proxy.seen.clear()
        job = await self.admin.get_result(self.topic, "s", id, self.results, download=False)
        self.assertEqual((job.result.size, len(self.proxy.seen)), (len(LARGE), 1))
        self.assertTrue(job.result.body == LARGE)
        self.assertEqual(self.proxy.seen[-1][0], "object")

    async def test_each_caller_downloads_a_large_result_itself(self) -> None:
        await self.subscribe()
        id = await self.send("large")
        waits = asyncio.gather(*[self.admin.wait_for_result(self.topic, "s", id, download=False) for _ in range(2)])
        async with self.running(handle):
            jobs = await waits
        self.proxy.seen.clear()
        self.assertTrue(all(job.result.body == LARGE for job in jobs))
        self.assertEqual([action for action, _, _ in self.proxy.seen], ["object"] * 2 * 5)

    async def test_changed_result_topic_is_read_again(self) -> None:
        await self.subscribe()
        id = await self.send("good")
        await self.admin.get_result(self.topic, "s", id)
        await self.admin.create_topic(f"{self.topic}.other")
        await self.admin.update_subscription(self.topic, "s", result_topic=f"{self.topic}.other")
        self.assertEqual((await self.admin.get_result(self.topic, "s", id)).state, "pending")
        self.assertIn(".other/results/", self.lookups()[-1])
        await self.admin.update_subscription(self.topic, "s", result_topic=self.results)
        with self.assertRaises(WaitTimeoutError):
            await self.admin.wait_for_result(self.topic, "s", id, timeout=0)
        self.assertIn(".results/results/wait", self.lookups()[-1])

    async def test_wait_outlasts_long_polls_and_outages(self) -> None:
        await self.subscribe()
        id = await self.send("good")
        self.enterContext(patch("spillway._jobs.waiter.MAX_WAIT", 0.01))
        self.proxy.intercept = lambda action, _: (
            (502, {}, b"") if action == "wait" and len(self.lookups()) <= 2 else None
        )
        client = Awaited(self.connect(self.proxy.url, retry_for=0))
        with self.assertLogs("spillway") as logs:
            waiting = asyncio.create_task(client.wait_for_result(self.topic, "s", id, timeout=60))
            await self.until(lambda: len(self.lookups()) > 4 or waiting.done())
            async with self.running(handle):
                self.assertEqual((await waiting).result.body, b"GOOD")
        self.assertEqual(len(logs.output), 1)
        self.assertIn("wait=0.01", self.lookups()[0])

    async def test_timeouts(self) -> None:
        await self.subscribe()
        id = await self.send("good")
        with self.assertRaisesRegex(WaitTimeoutError, f"{id}.*after 0.05 s$") as raised:
            await self.admin.wait_for_result(self.topic, "s", id, timeout=0.05)
        self.assertIsInstance(raised.exception, TimeoutError)
        self.assertEqual(pickle.loads(pickle.dumps(raised.exception)).code, "wait_timeout")
        self.proxy.intercept = lambda *_: (502, {}, b"")
        with self.assertLogs("spillway"), self.assertRaisesRegex(WaitTimeoutError, "last request failed.*502"):
            await self.admin.wait_for_end(self.topic, "s", 0)

    async def test_permanent_errors_end_a_wait(self) -> None:
        await self.subscribe(result_lookup=0)
        await self.admin.create_subscription(self.topic, "plain")
        id = await self.send("good")
        for subscription in ("s", "plain"):
            with self.assertRaisesRegex(ConflictError, "result_lookup_disabled"):
                await self.admin.wait_for_result(self.topic, subscription, id, timeout=60)
        with self.assertRaises(NotFoundError):
            await self.admin.wait_for_end(self.topic, "missing", 60)

    async def test_end_has_the_totals(self) -> None:
        await self.admin.create_topic(f"{self.topic}.done")
        await self.subscribe(completion_topic=f"{self.topic}.done")
        for body in ("good", "plain", "bad"):
            await self.send(body)
        await self.admin.seal_topic(self.topic)
        with self.assertLogs("spillway"):
            async with self.running(handle):
                ended = await self.admin.wait_for_end(self.topic, "s", 60)
        self.assertEqual(ended["status"]["completion"]["totals"], {"succeeded": 2, "dead_lettered": 1, "removed": 0})

    async def test_end_waits_for_the_announcement_only_if_there_are_totals(self) -> None:
        unannounced = {"end": True, "totals": {}}
        statuses = [{}, unannounced, unannounced | {"completion": {"round": 1}}, {}, {"end": True}]
        self.proxy.intercept = lambda *_: json_reply({"status": statuses.pop(0)})
        self.assertIn("completion", (await self.admin.wait_for_end(self.topic, "s", 60))["status"])
        self.assertEqual(await self.admin.wait_for_end(self.topic, "s", 60), {"status": {"end": True}})


ThreadedWaiting, AsyncWaiting = both_flavors(Waiting)
