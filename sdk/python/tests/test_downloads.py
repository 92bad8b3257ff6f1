"""Downloads over a faulty link, and the stream, the file and the URL that a handler gets."""

import asyncio
import gzip
import json
import pickle
import random
import struct
import tempfile
from collections.abc import Awaitable, Callable
from compression import zstd
from pathlib import Path
from threading import Barrier, Event
from typing import Any
from unittest.mock import patch

from google_crc32c import value as crc32c
from urllib3 import HTTPResponse

from spillway import Message, SpillwayError
from spillway._bodies.crc32c import format_checksum
from spillway._http.blocking import DOWNLOAD_READ_BYTES
from spillway.testing import make_message, run_handler
from support import ProxyHandler, Reply, both_flavors, fetch, flip_bit, json_reply, s3_failure
from timing import block_for_faults, block_until, give_faults_time

RANGE = 100_000
BODY = random.Random(0).randbytes(2 * RANGE + 50_000)
RANGES = ["0-99999", "100000-199999", "200000-249999"]


def compressed_batch(blocks: list[tuple[list[bytes], bool]]) -> bytes:
    """Encodes blocks of bodies as a batch with the codec zstd, and compresses the selected blocks."""
    index = table = stored = b""
    for bodies, compress in blocks:
        for body in bodies:
            length = bytes([len(body)]) if len(body) < 128 else bytes([len(body) & 127 | 128, len(body) >> 7])
            # The flags announce a ttl and a dedup ID, which follow the empty key and one header.
            index += b"\x0a\0\0" + length + struct.pack("<I", crc32c(body)) + b"\0\4\1a\1b\xff\xff\xff\x7f\1d"
        raw = b"".join(bodies)
        block = zstd.compress(raw) if compress else raw
        table += struct.pack("<III", len(block), len(raw), crc32c(block))
        stored += block
    bodies = [body for block, _ in blocks for body in block]
    counts = len(bodies), len(index), len(blocks), crc32c(index + table), len(stored), sum(map(len, bodies))
    header = struct.pack("<4sBBHIIIIQQ16x", b"SPWB", 1, 1, 0, *counts)
    return header + struct.pack("<I", crc32c(header)) + index + table + stored


class Downloading:
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.enterContext(
            patch.multiple("spillway._bodies.downloads", RANGE_BYTES=RANGE, SINGLE_REQUEST_BYTES=2 * RANGE)
        )
        self.client.sign = lambda _, url, __: {"X-Fault": "by-reference" * ("/claims" in url)}
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        await self.admin.create_subscription(self.topic, "s", visibility_timeout=600)

    async def store(self, body: bytes = BODY, **options: str) -> None:
        await self.admin.reference(self.topic, await self.admin.upload(self.topic, body, **options))

    async def handle(self, use: Callable[[Message], Awaitable[Any]], *, download: bool = False) -> Any:  # noqa: ANN401
        """Acknowledges the next message, and returns or raises what `use` does with it."""
        outcomes = []

        async def handler(message: Message) -> None:
            outcomes.extend(await asyncio.gather(use(message), return_exceptions=True))
            consumer.stop()

        async with self.running(handler, download=download, max_messages=1) as consumer:
            await self.until(lambda: outcomes)
        if isinstance(outcomes[0], BaseException):
            raise outcomes[0]
        return outcomes[0]

    async def stream(self, message: Message, into: bytearray | None = None) -> bytes:
        """Reads exactly the body's size, as a reader would that never asks for the end."""
        into = bytearray() if into is None else into
        if self.threaded:
            with message.open() as file:
                while len(into) < message.size:
                    into += file.read(min(10_000, message.size - len(into)))
        else:
            async with message.aopen() as reader:
                while len(into) < message.size:
                    into += await reader.read(min(10_000, message.size - len(into)))
        return bytes(into)

    async def call(self, message: Message, method: str, *args: object) -> Any:  # noqa: ANN401
        return getattr(message, method)(*args) if self.threaded else await getattr(message, f"a{method}")(*args)

    def ranges(self) -> list[str]:
        requests = [headers for action, _, headers in self.proxy.seen if action == "object"]
        return sorted(headers["Range"].removeprefix("bytes=") for headers in requests if "Range" in headers)

    def renewals(self) -> int:
        return sum(request.get("references", False) for request in self.proxy.bodies("extend"))

    def alter_once(self, start: int, alter: Callable[[ProxyHandler, Reply], Reply]) -> None:
        """Changes the first response to a range that begins at `start`."""
        unused = iter([True])

        def relay(request: ProxyHandler, body: bytes) -> Reply | None:
            is_selected = request.headers["Range"].startswith(f"bytes={start}-") and next(unused, False)
            return alter(request, request.ask_server(body)) if is_selected else None

        self.proxy.relay_objects("GET", relay)

    def alter_references(self, **fields: object) -> None:
        def relay(request: ProxyHandler, body: bytes) -> Reply:
            reply = request.ask_server(body)
            if not request.path.endswith("/claims"):
                return reply
            response = json.loads(reply[2])
            for message in response["messages"]:
                message["reference"] |= fields
            return json_reply(response)

        self.proxy.relay = relay

    def damage_downloads(self) -> None:
        def damage(request: ProxyHandler, body: bytes) -> Reply:
            status, headers, data = request.ask_server(body)
            return status, headers, flip_bit(data)

        self.proxy.relay_objects("GET", damage)

    async def test_default_is_a_parallel_download_before_the_handler(self) -> None:
        async def use(message: Message) -> object:
            return self.ranges(), message.open().seekable(), await self.stream(message) == BODY

        await self.store()
        together = Barrier(3, timeout=60)
        self.proxy.relay_objects("GET", lambda *_: together.wait() and None)
        self.assertEqual(await self.handle(use, download=True), (RANGES, True, True))

    async def test_download_resumes_at_the_byte_after_a_break_or_silence(self) -> None:
        def cut(request: ProxyHandler, reply: Reply) -> Reply:
            request.close_connection = True
            return reply[0], reply[1], reply[2][:777]

        await self.store()
        self.alter_once(RANGE, cut)
        self.assertTrue(await self.handle(self.stream) == BODY)
        self.assertEqual(self.ranges(), sorted([*RANGES, "100777-199999"]))

        await self.store()
        self.client.stall_timeout, timeouts, read1 = 123, self.record_timeouts(), HTTPResponse.read1

        def time_out_in_the_silence(response: HTTPResponse, *args: Any, **options: Any) -> bytes:  # noqa: ANN401
            if response.headers["Content-Range"].startswith(f"bytes {RANGE}-") and response.tell() == 555:
                response.connection.sock.settimeout(0.001)
            return read1(response, *args, **options)

        self.enterContext(patch.object(HTTPResponse, "read1", time_out_in_the_silence))
        self.alter_once(RANGE, lambda _, reply: (reply[0], reply[1], reply[2][:555]))  # the connection stays open
        self.assertTrue(await self.handle(self.stream) == BODY)
        self.assertIn("100555-199999", self.ranges())
        self.assertIn([123] * 4, timeouts.values())  # the three ranges, and the rest

    async def test_connection_of_a_download_reads_large_chunks(self) -> None:
        await self.store(BODY[:RANGE])
        with patch.object(HTTPResponse, "read1", autospec=True, side_effect=HTTPResponse.read1) as read:
            await self.handle(self.stream)
        self.assertIn(DOWNLOAD_READ_BYTES, [call.args[1] for call in read.call_args_list])

    async def test_wrong_range_is_not_accepted(self) -> None:
        for status, headers in [(200, {}), (206, {"Content-Range": f"bytes 0-249999/{len(BODY)}"}), (206, {})]:
            await self.store()
            self.alter_once(RANGE, lambda *_, reply=(status, headers, BODY): reply)
            self.assertTrue(await self.handle(self.stream) == BODY)

    async def test_truncated_object_is_corrupt(self) -> None:
        await self.store()
        self.alter_references(length=len(BODY) + 1, checksum="")
        with self.assertRaisesRegex(SpillwayError, "^corrupt"):
            await self.handle(self.stream)

    async def test_body_is_never_decompressed(self) -> None:
        body = gzip.compress(BODY[:RANGE])
        await self.store(body)
        self.alter_once(0, lambda _, reply: (reply[0], reply[1] | {"Content-Encoding": "gzip"}, reply[2]))
        self.assertTrue(await self.handle(self.stream) == body)
        self.assertEqual([h["Accept-Encoding"] for _, _, h in self.proxy.seen if "Range" in h], ["identity"])

    async def test_damaged_download_is_repeated_once(self) -> None:
        await self.store()
        self.alter_once(RANGE, lambda _, reply: (reply[0], reply[1], flip_bit(reply[2])))
        self.assertTrue(await self.handle(self.stream, download=True) == BODY)
        self.assertEqual(self.ranges(), sorted(RANGES * 2))

    async def test_damaged_body_never_gets_the_name_of_a_file(self) -> None:
        target = self.folder / "saved"
        target.write_bytes(b"old")
        self.enterContext(patch("tempfile.tempdir", str(self.folder)))
        for arguments in [("save", target), ("path",)]:
            await self.store()
            self.damage_downloads()
            with self.assertRaisesRegex(SpillwayError, "^corrupt"):
                await self.handle(lambda message, arguments=arguments: self.call(message, *arguments))
        self.assertEqual((list(self.folder.iterdir()), target.read_bytes()), ([target], b"old"))
        self.assertEqual(self.ranges(), sorted(RANGES * 4))

    async def test_damaged_stream_fails_before_its_last_bytes(self) -> None:
        await self.store()
        self.damage_downloads()
        received = bytearray()

        def verify_slowly(crc: int) -> str:
            block_until(lambda: len(received) >= 2 * RANGE)
            block_for_faults(0.1)
            return format_checksum(crc)

        self.enterContext(patch("spillway._bodies.downloads.format_checksum", verify_slowly))
        with self.assertRaisesRegex(SpillwayError, "^corrupt"):
            await self.handle(lambda message: self.stream(message, received))
        self.assertLess(len(received), len(BODY))

    async def test_stream_reads_only_a_bounded_distance_ahead(self) -> None:
        async def use(message: Message) -> object:
            before = self.ranges()
            async with message.aopen() as reader:
                first = await reader.read(1)
                await self.until(lambda: reader._source._needed_end == len(BODY))
                await give_faults_time()
                paused = set(self.ranges()) - set(RANGES[:2])
                return before, paused, first + b"".join([chunk async for chunk in reader]) == BODY

        await self.store()
        self.enterContext(patch("spillway._bodies.streams.MAX_READ_AHEAD", 2 * RANGE))
        self.enterContext(patch("spillway._bodies.streams.SINGLE_REQUEST_BYTES", 2 * RANGE))
        self.assertEqual(await self.handle(use), ([], set(), True))

    async def test_parallel_ranges_share_one_renewal(self) -> None:
        for count, rejection in enumerate([(403, {}, b""), s3_failure(400, "ExpiredToken"), (404, {}, b"")], 1):
            await self.store()
            together, stale = Barrier(3, timeout=60), iter([rejection] * 3)

            def reject(*_: object, together: Barrier = together, stale: Any = stale) -> Reply | None:  # noqa: ANN401
                if reply := next(stale, None):
                    together.wait()
                return reply

            self.proxy.relay_objects("GET", reject)
            self.assertTrue(await self.handle(self.stream) == BODY)
            self.assertEqual(self.renewals(), count)

    async def test_missing_or_forbidden_object_fails(self) -> None:
        for status, renewals in [(404, 1), (403, 3)]:
            await self.store(BODY[:RANGE])
            self.proxy.relay_objects("GET", lambda *_, status=status: (status, {}, b""))
            with self.assertRaisesRegex(SpillwayError, f"status {status}"):
                await self.handle(self.stream)
            self.assertEqual(self.renewals(), renewals)

    async def test_expired_url_is_renewed_before_it_is_used(self) -> None:
        self.alter_references(expires_at="2000-01-01T00:00:00Z", url=f"{self.proxy.url}/expired")
        await self.store()
        self.assertTrue(await self.handle(self.stream) == BODY)
        self.assertEqual((self.renewals(), "/expired" in self.proxy.paths), (1, False))

    async def test_file_is_removed_when_the_handler_ends(self) -> None:
        async def use(message: Message) -> tuple[Message, Path]:
            path = await self.call(message, "path")
            await self.call(message, "save", self.folder / "saved")
            self.assertTrue(path.read_bytes() == (self.folder / "saved").read_bytes() == BODY)
            self.assertEqual((path.suffix, await self.call(message, "path")), (".png", path))
            return message, path

        for count, (download, memory_bytes) in enumerate([(False, 0), (True, 0), (True, len(BODY))], 1):
            await self.store(content_type="image/png")
            with patch("spillway._bodies.bodies.MEMORY_BYTES", memory_bytes):
                message, path = await self.handle(use, download=download)
            self.assertEqual((path.parent.exists(), self.ranges()), (False, sorted(RANGES * count)))
            self.assertTrue(pickle.loads(pickle.dumps(message)).body == BODY)

    async def test_url_works_alone_and_is_renewed_only_if_necessary(self) -> None:
        async def assert_url(renewals: int) -> None:
            await self.store()
            url = await self.handle(lambda message: self.call(message, "url"))
            self.assertTrue(fetch(url) == BODY)
            self.assertEqual((self.renewals(), self.ranges()), (renewals, []))

        await assert_url(0)
        with patch("spillway._bodies.downloads.MIN_URL_LIFETIME", 3600):
            await assert_url(1)
        self.client.sign = None  # the body is delivered inline
        await assert_url(2)

    async def test_body_without_a_url_says_why(self) -> None:
        await self.result(self.producer().send("in a batch"))
        with self.assertRaisesRegex(SpillwayError, "^unsupported: the body has no URL.*use a file or a stream"):
            await self.handle(lambda message: self.call(message, "url"))
        for fields, reason in [({"offset": 1}, "part of an object"), ({"headers": {"a": "b"}}, "need headers")]:
            await self.store()
            self.alter_references(**fields)
            with self.assertRaisesRegex(SpillwayError, f"^unsupported.*{reason}"):
                await self.handle(lambda message: self.call(message, "url"))

    async def test_outage_during_a_handler_does_not_count_a_delivery(self) -> None:
        async def handler(message: Message) -> None:
            await self.stream(message)

        await self.store()
        self.client.retry_for = 0
        self.proxy.relay_objects("GET", lambda *_: (503, {}, b""))
        with self.assertLogs("spillway"):
            async with self.running(handler, download=False):
                await self.until(lambda: self.proxy.bodies("release"))
        self.assertIs(self.proxy.bodies("release")[0]["count_delivery"], False)

    async def test_timeout_interrupts_a_handler_that_waits_for_its_body(self) -> None:
        advance, proceed, ended = self.inject_clock(), Event(), Event()
        self.addCleanup(proceed.set)

        async def handler(message: Message) -> None:
            try:
                await self.call(message, "save", self.folder / "saved")
            finally:
                consumer.stop()
                ended.set()

        await self.store()
        self.proxy.relay_objects("GET", lambda *_: proceed.wait(600) and None)
        with self.assertLogs("spillway"):
            async with self.running(handler, download=False, timeout=100) as consumer:
                await self.until(self.ranges)
                advance(100)
                await self.until(ended.is_set)
        await self.until(lambda: not list(self.folder.iterdir()))

    async def test_bodies_in_a_compressed_batch(self) -> None:
        blocks = [([b"a" * 300, b"", b"b" * 200], True), ([BODY[:5000], BODY[5000:5100]], False), ([b"c" * 99], True)]
        batch = await self.admin.upload(self.topic, compressed_batch(blocks))
        request = {"references": [{"object": batch["name"], "size": batch["size"], "format": "batch"}]}
        await self.admin.call("POST", f"/v1/topics/{self.topic}/references?copies=true", request)
        for number, body in enumerate(body for bodies, _ in blocks for body in bodies):
            self.assertEqual(await self.handle(self.stream, download=number % 2 == 0), body)

    async def test_file_and_url_of_a_message_for_tests(self) -> None:
        message, paths = make_message("text"), []
        outcome = run_handler(lambda m: paths.append((m.path(), m.path().read_text())), message)
        self.assertEqual((outcome.action, paths[0][0].exists(), paths[0][1]), ("ack", False, "text"))
        self.assertRaisesRegex(SpillwayError, "^unsupported", message.url)


ThreadedDownloading, AsyncDownloading = both_flavors(Downloading)
