"""Uploads over a faulty link, and how producers schedule them."""

import asyncio
import gzip
import hashlib
import io
import json
import os
import random
import tempfile
import unittest
from base64 import b64encode
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from threading import Barrier, Event
from types import SimpleNamespace
from unittest.mock import patch

import httpx
from google_crc32c import value as crc32c

from patience import HANG
from spillway import Client, InvalidArgumentError, SpillwayError
from spillway._bodies.crc32c import format_checksum
from spillway._bodies.transfer_slots import MAX_PARALLEL, TransferSlots
from spillway._bodies.transfers import Transfer
from spillway._http.blocking import Connection, current_attempt
from spillway._runtime import start_thread
from spillway.errors import new_error
from support import ENDPOINT, Awaited, ProxyHandler, Reply, api_failure, both_flavors, flip_bit, json_reply, s3_failure
from timing import block_until, shorten_backoff

PART = 8 << 20
BODY = random.Random(0).randbytes(2 * PART + 5)  # the smallest body with three parts
MEDIUM = BODY[: (1 << 20) + 1]  # too large for a batch


class Uploading:
    def puts(self) -> list[int]:
        """Returns the sizes of the uploads so far, in ascending order."""
        return sorted(len(body) for action, body, _ in self.proxy.seen if action == "object" and body)

    def steps(self) -> list[str]:
        return [step for request in self.proxy.bodies("uploads") for step in request if step != "message"]

    def fail_puts(self, size: int, *replies: Reply) -> None:
        remaining = iter(replies)
        self.proxy.relay_objects("PUT", lambda _, body: next(remaining, None) if len(body) == size else None)

    def hold_puts(self, size: int) -> Event:
        proceed = Event()
        self.addCleanup(proceed.set)
        self.proxy.relay_objects(
            "PUT", lambda _, body: None if len(body) != size or proceed.wait(60) else (400, {}, b"")
        )
        return proceed

    def file(self, content: bytes) -> Path:
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "body")
        path.write_bytes(content)
        return path

    async def assert_stored(self, *bodies: bytes) -> None:
        self.assertTrue([message.body for message in await self.read_all()] == list(bodies))

    async def test_parts_are_sent_in_parallel_with_checksums_type_and_progress(self) -> None:
        together, reports = Barrier(3, timeout=60), []
        self.proxy.relay_objects("PUT", lambda *_: together.wait() and None)
        options = {"content_type": "video/mp4", "on_progress": lambda *report: reports.append(report)}
        await self.result(self.producer().send(self.file(BODY), **options))
        self.assertEqual((self.steps(), self.puts()), (["start", "sign", "sign", "complete"], [5, PART, PART]))
        [reference] = self.proxy.bodies("references")[0]["references"]
        self.assertEqual((reference["size"], reference["checksum"]), (len(BODY), format_checksum(crc32c(BODY))))
        self.assertEqual((sorted(set(reports)), reports[-1]), (reports, (len(BODY), len(BODY))))
        self.assertGreater(len(reports), 16)
        [message] = await self.read_all()
        self.assertTrue((message.content_type, message.body) == ("video/mp4", BODY))

    async def test_inline_body_has_a_type_and_progress_too(self) -> None:
        producer, reports = self.producer(), []
        for body in [b"abc", io.BytesIO(b"abcd")]:
            await self.result(producer.send(body, content_type="text/plain", on_progress=lambda *r: reports.append(r)))
        self.assertEqual((reports, self.steps()), ([(3, 3), (4, 4)], []))
        self.assertEqual([message.content_type for message in await self.read_all()], ["text/plain"] * 2)
        self.assertRaisesRegex(ValueError, "content_type", producer.send, "a", content_type="a/b\r\nc: d")
        self.assertRaisesRegex(TypeError, "on_progress", producer.send, "a", on_progress=1)
        self.assertRaisesRegex(ValueError, "stall_timeout", self.connect, ENDPOINT, stall_timeout=0)

    async def test_only_the_failed_part_is_sent_again(self) -> None:
        failures = [(503, {}, b""), s3_failure(403, "AccessDenied"), s3_failure(400, "ExpiredToken")]
        failures += [s3_failure(409, "ConditionalRequestConflict"), s3_failure(400, "BadDigest")]
        self.fail_puts(5, *failures)
        shorten_backoff(self)
        await self.result(self.producer().send(BODY))
        self.assertEqual(self.puts(), [*[5] * 6, PART, PART])
        await self.assert_stored(BODY)

    async def test_damage_on_the_way_is_noticed(self) -> None:
        for body, size in [(MEDIUM, len(MEDIUM)), (BODY, 5)]:
            sizes = {size}

            def damage_once(request: ProxyHandler, data: bytes, sizes: set[int] = sizes) -> Reply | None:
                if len(data) not in sizes:
                    return None
                sizes.clear()
                return request.ask_server(flip_bit(data))

            self.proxy.relay_objects("PUT", damage_once)
            await self.result(self.producer().send(body))
        self.assertEqual(self.puts(), [5, 5, len(MEDIUM), len(MEDIUM), PART, PART])
        await self.assert_stored(MEDIUM, BODY)

    async def test_conflict_means_that_the_body_is_stored(self) -> None:
        for status in (409, 412):
            self.proxy.relay_objects("PUT", lambda request, body, s=status: request.ask_server(body) and (s, {}, b""))
            await self.result(self.producer().send(MEDIUM))
        self.assertEqual(self.puts(), [len(MEDIUM)] * 2)

    async def test_lost_upload_is_started_once_more(self) -> None:
        self.fail_puts(5, s3_failure(404, "NoSuchUpload"))
        await self.result(self.producer().send(BODY))
        self.assertEqual([step for step in self.steps() if step != "sign"], ["start", "abort", "start", "complete"])
        self.fail_puts(5, *[s3_failure(404, "NoSuchUpload")] * 2)
        with self.assertRaisesRegex(SpillwayError, "^http_error: status 404: NoSuchUpload$"):
            await self.admin.upload(self.topic, BODY)
        await self.assert_stored(BODY)

    async def test_store_that_always_fails_ends_in_an_error_and_an_abort(self) -> None:
        admin = Awaited(self.connect(self.proxy.url, retry_for=0.2))
        for status in (503, 403):
            self.proxy.relay_objects("PUT", lambda _, body, s=status: (s, {}, b"") if len(body) == 5 else None)
            with self.assertRaisesRegex(SpillwayError, f"status {status}"):
                await admin.upload(self.topic, BODY)
        self.assertEqual([step for step in self.steps() if step != "sign"], ["start", "abort"] * 2)

    async def test_wait_for_a_response_doubles_after_a_timeout(self) -> None:
        waits, held, proceed = [], [], Event()
        self.addCleanup(proceed.set)

        def record(connection: Connection, get: Callable[..., object] = Connection.getresponse) -> object:
            request = current_attempt.get().request
            if request.method == "PUT":
                waits.append(request.timeout)
                if len(waits) < 3:
                    block_until(lambda: len(held) == len(waits))
                    request.timeout = 0.01
            return get(connection)

        def hold_two(*_: object) -> None:
            if len(held) < 2:
                held.append(True)
                proceed.wait()
                raise ConnectionError

        self.enterContext(patch.object(Connection, "getresponse", record))
        clock = self.enterContext(patch("spillway._bodies.uploads.time"))
        clock.monotonic.side_effect = [0, 7, 0, 7, 0, 1000]  # the start and the end of sending, for each attempt
        self.proxy.relay_objects("PUT", hold_two)
        await Awaited(self.connect(self.proxy.url, stall_timeout=100)).upload(self.topic, "a")
        self.assertEqual(waits, [107, 2 * 107, 4 * 500])

    async def test_rejected_start_is_not_repeated_in_another_form(self) -> None:
        self.proxy.intercept = lambda action, _: api_failure(400, "invalid_argument") if action == "uploads" else None
        with self.assertRaises(InvalidArgumentError):
            await self.admin.upload(self.topic, BODY)
        self.assertEqual((self.steps(), self.puts()), (["start"], []))

    async def test_md5_is_sent_once_the_server_requires_it(self) -> None:
        def require_md5(request: ProxyHandler, body: bytes) -> Reply:
            reply = request.ask_server(body)
            is_uploads = request.path.endswith("/uploads")
            return json_reply(json.loads(reply[2]) | {"md5_required": True}) if is_uploads else reply

        def md5(data: bytes) -> str:
            return b64encode(hashlib.md5(data).digest()).decode()

        self.proxy.relay = require_md5
        for body in [b"a", b"b", BODY]:
            await self.admin.upload(self.topic, body)
        requests = self.proxy.bodies("uploads")
        self.assertEqual([r["objects"][0].get("md5") for r in requests[:3]], [None, md5(b"a"), md5(b"b")])
        parts = {part["number"]: part["md5"] for r in requests if "sign" in r for part in r["sign"]["parts"]}
        self.assertEqual(parts, {n + 1: md5(BODY[n * PART :][:PART]) for n in range(3)})

    async def test_file_that_changes_fails_and_one_that_grows_does_not(self) -> None:
        async def upload_while_writing(position: int) -> object:
            path = self.file(BODY)
            os.utime(path, (0, 0))
            stored = Barrier(3, timeout=60, action=lambda: write(path, position))
            self.proxy.relay_objects("PUT", lambda request, body: (request.ask_server(body), stored.wait())[0])
            return await self.admin.upload(self.topic, path)

        def write(path: Path, position: int) -> None:
            with path.open("r+b") as file:
                file.seek(position)
                file.write(b"changed")

        with self.assertRaisesRegex(OSError, "changed"):
            await upload_while_writing(0)
        self.assertEqual(self.steps()[-1], "abort")
        self.assertEqual((await upload_while_writing(len(BODY)))["checksum"], format_checksum(crc32c(BODY)))

    async def test_file_that_changes_after_its_checksum_fails(self) -> None:
        path = self.file(MEDIUM)
        self.proxy.intercept = lambda action, _: action == "uploads" and path.write_bytes(flip_bit(MEDIUM)) and None
        with self.assertRaisesRegex(OSError, "changed"):
            await self.admin.upload(self.topic, path)

    async def test_compressed_file_is_not_read_once_for_each_part(self) -> None:
        with gzip.open(self.file(gzip.compress(bytes(len(BODY)), 1))) as file:
            seek = self.enterContext(patch.object(file, "seek", wraps=file.seek))
            uploaded = await self.admin.upload(self.topic, file)
        self.assertEqual(uploaded["checksum"], format_checksum(crc32c(bytes(len(BODY)))))
        self.assertLess(seek.call_count, 10)

    async def test_upload_delays_only_its_own_key(self) -> None:
        producer, proceed = self.producer(), self.hold_puts(len(MEDIUM))
        held = [producer.send(body, key="k") for body in [MEDIUM, b"second", MEDIUM + b"third", b"fourth"]]
        held.append(producer.send(MEDIUM))
        flushing = asyncio.create_task(Awaited(producer).flush())
        await self.until(lambda: producer._ledger._flushes and len(self.puts()) == 3)
        for body, key in [(b"other", "o"), (b"keyless", ""), (self.file(b"file"), "f"), (MEDIUM + b"!", "l")] * 2:
            await self.result(producer.send(body, key=key))
        self.assertEqual([future.done() for future in [*held, flushing]], [False] * 6)
        proceed.set()
        await flushing
        bodies = [message.body for message in await self.read_all() if message.key == b"k"]
        self.assertTrue(bodies == [MEDIUM, b"second", MEDIUM + b"third", b"fourth"])

    async def test_nothing_passes_an_upload_if_the_topic_derives_keys(self) -> None:
        await Awaited(self.client).update_topic(self.topic, partition_key="header:customer")
        producer, proceed = self.producer(), self.hold_puts(len(MEDIUM))
        for body in [MEDIUM, b"second"]:
            producer.send(body, headers={"customer": "c"})
        await self.until(lambda: producer._sender._has_explicit_keys is not None)
        proceed.set()
        await Awaited(producer).flush()
        await self.assert_stored(MEDIUM, b"second")

    async def test_four_bodies_are_uploaded_at_once_and_submitted_together(self) -> None:
        producer, proceed = self.producer(), self.hold_puts(len(MEDIUM))
        bodies = [MEDIUM, *(MEDIUM + bytes([n]) for n in range(5))]
        for body in bodies:
            producer.send(body, key="k")
        await self.until(lambda: len(self.puts()) == 6 and producer._sender._uploader._thread_count == 1)
        proceed.set()
        await Awaited(producer).flush()
        self.assertEqual([len(request["references"]) for request in self.proxy.bodies("references")], [6])
        await self.assert_stored(*bodies)

        proceed = self.hold_puts(len(MEDIUM))
        for _ in range(6):
            producer.send(MEDIUM)
        await self.until(lambda: len(self.puts()) == 10 and len(producer._sender._uploader._waiting) == 2)
        proceed.set()
        await Awaited(producer).flush()

    async def test_failed_upload_fails_only_its_own_message(self) -> None:
        producer = self.producer()
        self.fail_puts(len(MEDIUM), (400, {}, b""))
        with self.assertLogs("spillway"), self.assertRaisesRegex(SpillwayError, "status 400"):
            for body in [b"a", MEDIUM, b"b"]:
                producer.send(body, key="k")
            await Awaited(producer).flush()
        await self.assert_stored(b"a", b"b")

    async def test_create_upload_needs_no_token(self) -> None:
        presigned = await self.admin.create_upload(self.topic, 3, checksum=format_checksum(crc32c(b"abc")))
        headers = presigned["headers"] | {"Content-Type": "image/png"}
        with httpx.Client(trust_env=False, timeout=HANG) as browser:
            responses = [
                browser.request(presigned["method"], presigned["url"], headers=headers, content=content)
                for content in (b"abd", b"abc")
            ]
        self.assertEqual([response.is_success for response in responses], [False, True])
        await self.admin.reference(self.topic, presigned)
        self.assertEqual([(m.body, m.content_type) for m in await self.read_all()], [(b"abc", "image/png")])


ThreadedUploading, AsyncUploading = both_flavors(Uploading)


class AsyncUploading(AsyncUploading):
    async def test_cancellation_aborts_the_upload(self) -> None:
        self.hold_puts(5)
        uploading = asyncio.create_task(self.client.upload(self.topic, BODY))
        await self.until(lambda: 5 in self.puts())
        uploading.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await uploading
        await self.until(lambda: self.steps()[-1] == "abort")


class RetryPeriodTest(unittest.TestCase):
    def attempts(self, with_progress: int) -> int:
        """Counts attempts that fail after 50 seconds each, of which the first few make progress."""
        transfer, times = Transfer(Client(ENDPOINT, retry_for=60)), []

        def attempt() -> None:
            times.append(50)
            if len(times) <= with_progress:
                transfer.record_progress()
            raise new_error("no_answer", "reset", retryable=True)

        clock = SimpleNamespace(monotonic=lambda: sum(times))
        with patch("spillway._bodies.transfers.time", clock), patch.object(transfer, "wait_for_any"):
            self.assertRaises(SpillwayError, transfer.retry, attempt)
        return len(times)

    def test_progress_restarts_the_period(self) -> None:
        self.assertEqual([self.attempts(0), self.attempts(10)], [3, 12])


class SlotsTest(unittest.TestCase):
    def test_limit_halves_without_a_success_and_rises_with_each(self) -> None:
        slots, transfer, limits = TransferSlots(adaptive=True), Future(), []
        for succeeded in [True, False, False, False, True, True, False, False, False, False]:
            slots.acquire(transfer)
            slots.release(transfer, succeeded=succeeded)
            limits.append(slots._limit)
        self.assertEqual(limits, [12, 12, 6, 3, 4, 5, 5, 2, 1, 1])

    def test_free_slot_goes_to_the_transfer_with_the_fewest(self) -> None:
        slots, huge, small, waiting = TransferSlots(), Future(), Future(), []
        for _ in range(MAX_PARALLEL):
            slots.acquire(huge)
        for transfer in (huge, small):
            waiting.append(start_thread(lambda transfer=transfer: slots.acquire(transfer)))
            block_until(lambda: len(slots._waiting) == len(waiting))
        slots.release(huge, succeeded=True)
        waiting[1].result(60)
        huge.set_result(EOFError())
        slots.wake()
        self.assertRaises(EOFError, waiting[0].result, 60)

    def test_download_always_gets_one_slot(self) -> None:
        slots = TransferSlots(one_guaranteed=True)
        start_thread(lambda: [slots.acquire(Future()) for _ in range(2 * MAX_PARALLEL)]).result(60)
