"""A failure during a stop, or just before it, uses up no attempt."""

import asyncio
import json
import unittest
from typing import Any
from unittest.mock import patch

from trigger_support import TriggerSupport, attempt_of, batch_event

from programs import ProgramTest
from spillway import DeadLetter, Message, Retry
from spillway.testing import make_message, run_handler
from support import Awaited, both_flavors
from timing import eventually, give_faults_time, unless_hung


def uncounted(reason: str, delay: float = 0) -> dict[str, object]:
    return {"delay": delay, "count_delivery": False, "reason": reason}


class Support(TriggerSupport):
    def releases(self) -> list[Any]:
        return [{k: v for k, v in request.items() if k != "receipts"} for request in self.proxy.bodies("release")]


class Consumers(Support):
    async def fail_in_a_stop(self, error: Exception, **options: object) -> None:
        await self.subscribe(max_deliveries=1)
        self.message_id = await self.send("job")
        seen = []

        async def handle(message: Message) -> None:
            seen.append(bool(message.stopping))
            consumer.stop()
            seen.extend([bool(message.stopping), message.stopping.wait()])
            if options:
                await self.until_cancelled(message)
            raise error

        consumer = self.consumer(handle, **options)
        with self.assertLogs("spillway") as self.logs:
            await Awaited(consumer).run()
        self.assertEqual(seen, [False, True, True])

    async def test_failure_keeps_its_reason_and_its_attempt(self) -> None:
        await self.fail_in_a_stop(OSError("killed"))
        self.assertEqual(self.releases(), [uncounted("OSError: killed")])
        self.assertIn("does not use up an attempt", self.logs.output[0])
        self.assertEqual(await self.state(), "ready")

    async def test_requested_delay_is_kept(self) -> None:
        await self.fail_in_a_stop(Retry(600))
        self.assertEqual(self.releases(), [uncounted("Retry: 600", 600)])

    async def test_requested_dead_letter_applies(self) -> None:
        await self.fail_in_a_stop(DeadLetter("hopeless"))
        self.assertIn("hopeless", (await self.dead_letter()).headers.values())

    async def test_requested_dead_letter_applies_after_the_drain_timeout(self) -> None:
        await self.fail_in_a_stop(DeadLetter("hopeless"), drain_timeout=0)
        self.assertIn("hopeless", (await self.dead_letter()).headers.values())

    async def test_stop_wakes_a_handler_that_waits_for_it(self) -> None:
        await self.fill("a")
        waits = []

        async def handle(message: Message) -> None:
            waits.append(asyncio.create_task(asyncio.to_thread(message.stopping.wait, 90)))
            await waits[0]

        async with self.running(handle):
            await self.until(lambda: waits and self.proxy.bodies("claims"))
            await give_faults_time()  # makes it likely that the thread waits already
        self.assertTrue(waits[0].result())

    async def test_failures_wait_for_a_stop_without_holding_a_slot_or_being_overtaken(self) -> None:
        await self.subscribe(ordering="key", visibility_timeout=600)
        producer = self.producer()
        for body in "a1", "a2", *"bcdefg":  # one by one, so that the first claim has both messages of the key a
            await self.result(producer.send(body, key=body[0]))
        self.enterContext(patch("spillway._consuming.claims.FAILURE_GRACE", 600))
        self.assume_fast_handlers()
        failed = []

        async def handle(message: Message) -> None:
            failed.append(message.text())
            raise OSError

        with self.assertLogs("spillway"):
            async with self.running(handle, max_messages=2) as consumer:
                await self.until(lambda: len(failed) == 7 and not consumer.health().active)
                self.assertEqual(self.releases(), [])
        self.assertCountEqual(failed, ["a1", *"bcdefg"])
        failures, *given_back = self.releases()
        self.assertEqual(failures, uncounted("OSError"))
        # The last claim can get the released messages again, and gives them back too.
        self.assertIn(given_back, [[{"delay": 0, "count_delivery": False}] * n for n in (1, 2)])

    async def test_failure_counts_after_the_grace(self) -> None:
        await self.subscribe(max_deliveries=1)
        await self.send("job")

        async def handle(_: Message) -> None:
            raise OSError

        with self.assertLogs("spillway"):
            async with self.running(handle):
                self.assertIn("OSError", (await self.dead_letter()).headers.values())


class Webhooks(Support):
    async def test_failure_just_before_a_stop_keeps_its_attempt_and_frees_its_place(self) -> None:
        self.enterContext(patch("spillway._triggers.webhook.FAILURE_GRACE", 600))
        first = await self.job_event(max_deliveries=1)
        await self.send("second")
        second, messages = await self.next_event(), []

        async def handle(message: Message) -> None:
            messages.append(message)
            raise OSError("killed")

        webhook = self.webhook(handle, max_jobs=1, drain_timeout=None)
        with self.assertLogs("spillway"):
            await self.post(webhook, first)
            await eventually(lambda: self.post(webhook, second), lambda response: response.status != 429)
            await self.until(lambda: len(messages) == 2)
            self.assertFalse(messages[0].stopping or self.releases())
            await webhook.astop()
        self.assertTrue(messages[0].stopping)
        self.assertEqual(self.releases(), [uncounted("OSError: killed")] * 2)
        self.assertEqual(attempt_of(await self.next_event()), 1)

    async def test_failures_of_a_batch_just_before_a_stop_keep_their_attempts(self) -> None:
        self.enterContext(patch("spillway._triggers.webhook.FAILURE_GRACE", 600))
        errors = {"a": OSError("killed"), "b": DeadLetter("hopeless"), "c": Retry(5)}

        async def handle(message: Message) -> None:
            raise errors[message.id]

        webhook = self.webhook(handle)
        with self.assertLogs("spillway") as logs:
            posting = asyncio.ensure_future(self.post(webhook, batch_event(*errors)))
            await self.until(lambda: len(logs.records) == len(errors))
            await webhook.astop()
            releases = json.loads((await posting).body)["spillwayReleases"]
        self.assertEqual(
            [(r.get("countDelivery"), r.get("delay"), r.get("deadLetter"), r["reason"]) for r in releases],
            [(False, 0, None, "OSError: killed"), (None, None, True, "hopeless"), (False, 5, None, "Retry: 5")],
        )

    async def test_batch_without_a_failure_that_counts_does_not_wait_for_a_stop(self) -> None:
        self.enterContext(patch("spillway._triggers.webhook.FAILURE_GRACE", 600))

        async def handle(message: Message) -> None:
            if message.id == "b":
                raise DeadLetter("hopeless")

        with self.assertLogs("spillway"):
            response = await unless_hung(self.post(self.webhook(handle), batch_event("a", "b")))
        self.assertEqual(json.loads(response.body)["batchItemFailures"], [{"itemIdentifier": "b"}])


ThreadedConsumers, AsyncConsumers = both_flavors(Consumers)
ThreadedWebhooks, AsyncWebhooks = both_flavors(Webhooks)


class WithoutAServer(unittest.TestCase):
    def test_run_handler_knows_of_a_stop(self) -> None:
        message = make_message(last_attempt=True)
        message.stopping.set()
        outcome = run_handler(lambda _: 1 / 0, message)
        self.assertEqual((outcome.action, outcome.delay, outcome.reason[:17]), ("postpone", 0, "ZeroDivisionError"))


class ProcessGroups(ProgramTest):
    def test_signal_to_all_processes_costs_no_attempt_and_is_no_error(self) -> None:
        """One handler runs a tool, and the other uses a process pool. Both see their children die first."""
        result = self.run_program("""
            import multiprocessing, subprocess, time
            from concurrent.futures import ProcessPoolExecutor
            import spillway._consuming.claims as claims, spillway._consuming.dispatch as dispatch
            async def pause_until_the_signal(seconds, in_loop):
                while seconds and not consumer._supervisor._dispatcher.claims.is_excusing:
                    time.sleep(0.01)
            claims.FAILURE_GRACE, dispatch.pause = 600, pause_until_the_signal
            os.setpgid(0, 0)
            client, pool = connect(Client), ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
            children, failures = [pool.submit(os.getpid).result()], threading.Semaphore(0)
            Producer(client, topic).send("pool").result()
            def handle(message):
                try:
                    if message.text() == "pool":
                        work = pool.submit(time.sleep, 100)
                        children.append(children[0])
                        work.result()
                    with subprocess.Popen(["sleep", "100"]) as tool:
                        children.append(tool.pid)
                    raise OSError(tool.returncode)
                finally:
                    failures.release()
            def supervise():
                while len(children) < 3:
                    time.sleep(0.01)
                for child in set(children):
                    os.kill(child, signal.SIGTERM)
                failures.acquire(), failures.acquire()
                os.killpg(0, signal.SIGTERM)
            consumer = Consumer(client, topic, "s", handle, concurrency=2)
            consumer.stop_on_signals()
            threading.Thread(target=supervise, daemon=True).start()
            consumer.run()
            claimed = client.call("POST", f"/v1/topics/{topic}/subscriptions/s/claims", {"max_messages": 2})
            print([message["attempt"] for message in claimed["messages"]])
        """)
        self.assertEqual(result.stdout, "[1, 1]\n", result.stderr)
