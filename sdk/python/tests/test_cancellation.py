"""What a handler sees of its message's key and of its cancellation, and how that ends its waits for other jobs."""

import asyncio
import pickle
import unittest
from collections.abc import Awaitable, Callable
from threading import Thread

from job_queue_support import JobQueueSupport

from patience import HANG
from spillway import Client, Job, Message, SpillwayError
from spillway.testing import cancel_job, make_message, run_handler
from support import ENDPOINT, TOKEN, Awaited, both_flavors
from timing import be_patient, block_until


class Messages(unittest.TestCase):
    def test_events_are_true_only_when_they_are_set(self) -> None:
        for message in make_message(), pickle.loads(pickle.dumps(make_message())):
            self.assertFalse(message.cancelled or message.cancelled.is_set() or message.cancelled.wait(0))
            self.assertFalse(message.stopping or message.stopping.is_set() or message.stopping.wait(0))
            cancel_job(message)
            self.assertTrue(message.cancelled and message.cancelled.is_set() and message.cancelled.wait())
            self.assertFalse(message.stopping)
            message.stopping.set()
            self.assertTrue(message.stopping and message.stopping.is_set() and message.stopping.wait())
            self.assertEqual(pickle.loads(pickle.dumps(message)).id, message.id)

    def test_key_as_text(self) -> None:
        self.assertEqual([make_message(key=key).key_text for key in ("", "kunde-ß")], ["", "kunde-ß"])
        keys = [b"\xff", b"\xfe", "\ufffd", "\xff", "\\xff"]
        self.assertEqual(len({make_message(key=key).key_text for key in keys}), len(keys))

    def test_cancel_job_ends_a_wait_under_run_handler(self) -> None:
        be_patient(self)
        client = self.enterContext(Client(ENDPOINT, token=TOKEN))
        job = client.job_queue(self.id()).submit("never runs")

        def cancel_during_the_wait(message: Message) -> None:
            block_until(client._runtime.local)
            cancel_job(message)

        def handle(message: Message) -> None:
            Thread(target=cancel_during_the_wait, args=[message]).start()
            job.result(timeout=HANG)

        self.assertEqual(run_handler(handle, make_message()).error.code, "canceled")
        with self.assertRaises(TimeoutError):  # the cancellation does not outlast the handler
            job.wait(timeout=0)


class Waits(JobQueueSupport):
    async def end_wait(self, wait: Callable[[Job], Awaitable[object]], *, by_timeout: bool = False) -> None:
        """The wait has a task of its own, which nobody cancels."""
        await self.open()
        child = await self.submit("child", delay=600)
        parent, errors = await self.submit("parent"), []
        advance, waiting = self.inject_clock(), []
        self.check_often()

        async def watch() -> None:
            try:
                waiting.append(True)
                await wait(child)
            except SpillwayError as error:
                errors.append(error)

        async def handle(_: Message) -> None:
            await asyncio.shield(watch())

        self.enterContext(self.assertLogs("spillway") if by_timeout else self.assertNoLogs("spillway"))
        async with self.running(handle, timeout=100 if by_timeout else None):
            await self.until(lambda: waiting)
            if by_timeout:
                advance(100)
            else:
                await Awaited(parent).cancel()
            await self.until(lambda: errors)
        self.assertEqual((type(errors[0]), errors[0].code), (SpillwayError, "canceled"))
        self.assertEqual((await Awaited(child).status()).state, "pending")

    async def test_cancel_ends_a_wait_for_a_result(self) -> None:
        await self.end_wait(lambda child: self.own(child).result(timeout=90))

    async def test_timeout_ends_a_wait_in_a_thread(self) -> None:
        await self.end_wait(lambda child: asyncio.to_thread(child.wait, 90), by_timeout=True)

    async def test_cancel_ends_a_wait_for_the_end(self) -> None:
        await self.end_wait(lambda _: self.admin.wait_for_end(self.topic, "workers", timeout=90))


ThreadedWaits, AsyncWaits = both_flavors(Waits)
