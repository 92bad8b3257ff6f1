"""A temporary folder that is missing, full or too small."""

import errno
import io
import json
import pickle
import tempfile
import unittest
from pathlib import Path
from typing import Any
from unittest.mock import patch

from job_queue_support import JobQueueSupport
from trigger_support import batch_event

from programs import ProgramTest
from spillway import DeadLetter, Message, TemporaryFolderError
from spillway._bodies.temporary_files import own_bytes, verdict_for
from spillway.testing import make_message
from support import Awaited, both_flavors
from timing import next_tick, unless_hung

VECTORS = json.loads((Path(__file__).resolve().parents[2] / "testdata/temporary-space.json").read_text())
MIB = 1 << 20


class Pipe(io.BytesIO):
    def seekable(self) -> bool:
        return False


def fill_disk(test: unittest.TestCase, *, capacity: int, free: int) -> None:
    """Makes writes to the files of `path` fail."""
    full = OSError(errno.ENOSPC, "No space left on device")
    test.enterContext(patch("spillway._handling.received.shutil.copyfileobj", side_effect=full))
    test.enterContext(patch("shutil.disk_usage", return_value=(capacity, capacity - free, free)))


class Verdicts(unittest.TestCase):
    def test_shared_vectors(self) -> None:
        for case in VECTORS["cases"]:
            with self.subTest(case["name"]):
                self.assertEqual(verdict_for(*map(case.get, ["size", "capacity", "free", "own"])), case["verdict"])

    def test_other_bodies_count_as_room_while_they_exist(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(patch("tempfile.tempdir", folder))
        self.enterContext(patch("spillway._bodies.temporary_files._usages", set()))
        other = make_message(bytes(300))
        other.path()
        fill_disk(self, capacity=1000, free=200)
        verdicts = []
        for _ in range(2):
            with self.assertRaises(TemporaryFolderError) as raised:
                make_message(bytes(500)).path()
            verdicts.append(raised.exception.verdict)
            other._end_handler()
        self.assertEqual((verdicts, own_bytes(), list(Path(folder).iterdir())), (["crowded", "never_fits"], 0, []))
        copy = pickle.loads(pickle.dumps(raised.exception))
        self.assertEqual((str(copy), copy.folder, copy.verdict), (str(raised.exception), folder, "never_fits"))


class Workers(JobQueueSupport):
    def remove_folder(self) -> str:
        missing = f"{self.enterContext(tempfile.TemporaryDirectory())}/missing"
        self.enterContext(patch("tempfile.tempdir", missing))
        return missing

    async def assert_ends(self, handle: Any, body: object = "job") -> TemporaryFolderError:  # noqa: ANN401
        await self.open(max_deliveries=1)
        job = await self.submit(body)
        with self.assertLogs("spillway"), self.assertRaises(TemporaryFolderError) as raised:
            await unless_hung(Awaited(self.consumer(handle)).run())
        status = await Awaited(job).status()
        self.assertEqual((status.state, status.attempts), ("pending", 0))
        return raised.exception

    async def test_download_into_a_missing_folder_ends_the_worker(self) -> None:
        missing = self.remove_folder()
        error = await self.assert_ends(lambda _: self.fail("no handler may run"), bytes(9 * MIB))
        self.assertRegex(str(error), f"{missing} is unusable .No such file or directory.*TMPDIR")
        self.assertIsInstance(error.__cause__, FileNotFoundError)

    async def test_missing_tmpdir_is_not_replaced_by_another_folder(self) -> None:
        missing = self.remove_folder()
        self.enterContext(patch("tempfile.tempdir", None))
        self.enterContext(patch.dict("os.environ", TMPDIR=missing))
        error = await self.assert_ends(lambda _: self.fail("no handler may run"), bytes(9 * MIB))
        self.assertEqual(error.folder, missing)

    async def test_wrapped_error_ends_the_worker(self) -> None:
        async def handle(message: Message) -> None:
            try:
                await message.apath()
            except OSError as error:
                raise DeadLetter(str(error)) from None

        self.remove_folder()
        await self.assert_ends(handle)

    async def test_result_that_needs_a_missing_folder_ends_the_worker(self) -> None:
        self.remove_folder()
        await self.assert_ends(lambda _: next_tick(Pipe(b"result")))

    async def test_full_folder_ends_the_worker(self) -> None:
        self.enterContext(patch("spillway._bodies.temporary_files._usages", set()))
        fill_disk(self, capacity=1000, free=0)
        self.assertIn("0 of 1000 bytes are free", str(await self.assert_ends(Message.apath)))

    async def test_jobs_that_do_without_the_folder_succeed(self) -> None:
        async def handle(message: Message) -> str:
            if message.text() == "tries":
                with self.assertRaises(OSError):
                    await message.apath()
            return "done"

        self.remove_folder()
        await self.open()
        async with self.running(handle):
            for body in "tries", "plain":
                await self.until_status(await self.submit(body), state="succeeded")

    async def test_body_that_never_fits_fails_its_own_attempt(self) -> None:
        await self.open(max_deliveries=1)
        fill_disk(self, capacity=1000, free=900)
        job = await self.submit(bytes(1001))
        with self.assertLogs("spillway"):
            async with self.running(Message.apath):
                await self.until_status(job, state="dead_lettered")
        reason = (await Awaited(job).status()).error
        self.assertIn(f"{tempfile.gettempdir()} has no room for 1001 bytes (900 of 1000 bytes are free)", reason)

    async def test_crowded_job_waits_for_other_jobs_and_fails_once_it_is_alone(self) -> None:
        await self.open(max_deliveries=1)
        self.enterContext(patch("spillway._consuming.failures.GIVE_BACK_DELAY", 0.01))
        fill_disk(self, capacity=1000, free=900)
        other = self.hanging_handler()
        await self.submit("other")

        async def handle(message: Message) -> None:
            await (other(message) if message.text() == "other" else message.apath())

        with self.assertLogs("spillway"):
            async with self.running(handle, concurrency=2):
                await self.until(lambda: other.messages)
                job = await self.submit("crowded")
                await self.until(lambda: len(self.proxy.bodies("release")) >= 3)
                other.resume.set()
                await self.until_status(job, state="dead_lettered")
        *given_back, failed = self.proxy.bodies("release")
        self.assertEqual({(release["delay"], release["count_delivery"]) for release in given_back}, {(0.01, False)})
        self.assertIn("has no room for 7 bytes", failed["reason"])

    async def test_target_gives_the_job_back_and_logs_the_cause(self) -> None:
        missing = self.remove_folder()
        with self.assertLogs("spillway", "ERROR") as logs:
            [release] = (await self.function(Message.apath)(batch_event("a")))["spillwayReleases"]
        self.assertEqual((release["delay"], release["countDelivery"]), (3, False))
        self.assertIn(missing, logs.output[0])


ThreadedWorkers, AsyncWorkers = both_flavors(Workers)


class FileSizeLimits(ProgramTest):
    def test_body_above_the_limit_fails_and_is_not_loaded_into_memory(self) -> None:
        result = self.run_program("""
            import resource, time
            queue = connect(Client).job_queue(topic + ".jobs", max_deliveries=1)
            large, small = queue.submit(bytes(9 << 20)), queue.submit("small")
            resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))
            worker = queue.worker(lambda message: print(message.size))
            threading.Thread(target=worker.run).start()
            states = large.wait(60), small.wait(60)
            worker.stop()
            print(states[0].error)
        """)
        self.assertRegex(result.stdout, r"^5\nTemporaryFolderError: .* 9437184 bytes \(File too large\)", result.stderr)
