"""What is sent arrives as it was meant, or the call raises: files at their end, and text in JSON."""

import io
import json
import tempfile
from typing import IO

from spillway import Message, Result
from spillway._bodies.sources import Source
from spillway._values.encoding import encode_progress
from support import Awaited, both_flavors

TEXT = "größe 日本 😀"


class Content:
    def written_files(self) -> list[IO[bytes]]:
        kinds = io.BytesIO, tempfile.TemporaryFile, tempfile.NamedTemporaryFile, tempfile.SpooledTemporaryFile
        files = [self.enterContext(kind()) for kind in kinds]
        for file in files:
            file.write(b"written")
        return files

    async def test_file_at_its_end_is_refused(self) -> None:
        queue, producer = Awaited(await self.admin.job_queue(f"{self.topic}.jobs")), self.producer()
        self.proxy.seen.clear()
        for file in self.written_files():
            self.assertRaisesRegex(ValueError, r"seek\(0\)", producer.send, file)
            self.assertRaisesRegex(ValueError, r"seek\(0\)", Result, file)
            with self.assertRaisesRegex(ValueError, r"seek\(0\)"):
                await queue.submit(file)
            with self.assertRaisesRegex(ValueError, r"seek\(0\)"):
                await self.admin.upload(self.topic, file)
        self.assertEqual(self.proxy.seen, [])

    async def test_empty_file_and_the_rest_of_a_file_are_sent(self) -> None:
        producer = self.producer()
        await self.result(producer.send(io.BytesIO()))
        for file in self.written_files():
            file.seek(4)
            await self.result(producer.send(file))
        self.assertEqual([message.body for message in await self.read_all()], [b""] + [b"ten"] * 4)

    async def test_file_that_was_read_in_any_order_is_refused_the_second_time(self) -> None:
        with Source(file := io.BytesIO(b"abcd")) as source:
            self.assertEqual([*source.chunks(2, 4), *source.chunks(0, 2)], [b"cd", b"ab"])
        self.assertRaisesRegex(ValueError, r"seek\(0\)", Source, file)

    async def test_job_whose_result_is_a_file_at_its_end_fails_with_the_remedy(self) -> None:
        queue = await self.admin.job_queue(f"{self.topic}.jobs")
        job = await Awaited(queue).submit("job")

        def handle(_: Message) -> object:
            worker.stop()
            return self.written_files()[0]

        async def handle_async(message: Message) -> object:
            return handle(message)

        worker = queue.worker(handle if self.threaded else handle_async, handle_signals=False)
        with self.assertLogs("spillway"):
            await Awaited(worker).run()
        with self.assertRaisesRegex(Exception, r"^job_failed.*seek\(0\)"):
            await Awaited(job).result(timeout=60)

    async def test_json_is_utf8(self) -> None:
        encoded = f'"{TEXT}"'.encode()
        await self.result(self.producer().send_json(TEXT, headers={"name": TEXT}))
        [message] = await self.read_all()
        self.assertEqual((message.body, message.headers), (encoded, {"name": TEXT}))
        self.assertEqual((Result(json=TEXT).body, encode_progress(TEXT)), (encoded, encoded))
        await self.admin.call("POST", f"/v1/topics/{self.topic}/messages", {"messages": [{"body": TEXT}]})
        self.assertEqual(
            [encoded in body for action, body, _ in self.proxy.seen if action == "messages" and body], [True] * 2
        )

    async def test_lone_surrogate_stays_an_escape(self) -> None:
        value = {"\udc80": ["ä\ud800", "\\\udfff\\"]}
        await self.result(self.producer().send_json(value))
        [message] = await self.read_all()
        self.assertEqual((message.json(), json.loads(Result(json=value).body.decode())), (value, value))
        self.assertRaisesRegex(ValueError, "unpaired surrogate", encode_progress, value)


ThreadedContent, AsyncContent = both_flavors(Content)
