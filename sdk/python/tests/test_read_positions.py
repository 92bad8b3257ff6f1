"""Resuming and stopping a read, in both flavors."""

import asyncio
import json
import signal
import unittest
from pathlib import Path
from threading import Event, main_thread
from typing import Any

from spillway import Client, DroppedError, Message, RewoundError, SpillwayError, aread, read
from spillway._reading.positions import PagePositions, parse_position
from support import Awaited, Proxy, Reply, both_flavors, json_reply
from timing import unless_hung

VECTORS = json.loads((Path(__file__).resolve().parents[2] / "testdata/read-positions.json").read_text())


class Vectors(unittest.TestCase):
    def test_valid_positions(self) -> None:
        for case in VECTORS["valid"]:
            with self.subTest(case["name"]):
                segments = {s["segment"]: {k: v for k, v in s.items() if k != "segment"} for s in case["segments"]}
                self.assertEqual(parse_position(case["position"]), (case["cursor"], segments))
                self.assertEqual(parse_position(f"\ufeff{case['position']}\r\n"), (case["cursor"], segments))
                for last in case["segments"][-1:]:
                    positions = PagePositions(case["cursor"], segments, last["segment"], last.get("history"))
                    self.assertEqual(positions.at(last["offset"]), case["position"])

    def test_invalid_positions(self) -> None:
        for case in VECTORS["invalid"]:
            with self.subTest(case["name"]), self.assertRaisesRegex(SpillwayError, case["error"]) as caught:
                parse_position(case["position"])
            self.assertEqual(caught.exception.code, "invalid_argument")


class SignalHandler(unittest.TestCase):
    def test_stops_a_reader_in_the_main_thread(self) -> None:
        proxy, release = Proxy(), Event()
        self.addCleanup(proxy.stop)
        self.addCleanup(release.set)

        def signal_and_hang(*_: object) -> None:
            signal.pthread_kill(main_thread().ident, signal.SIGUSR1)
            release.wait()

        proxy.intercept = signal_and_hang
        reader = read(Client(proxy.url), "orders", follow=True)
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, lambda *_: reader.stop()))
        self.assertEqual(list(reader), [])


class Reading:
    def reader(self, *args: Any, **options: Any) -> Any:  # noqa: ANN401
        return (read if self.threaded else aread)(self.client, self.topic, *args, **options)

    async def take(self, reader: Any, count: int = 10_000) -> list[Message]:  # noqa: ANN401
        messages: list[Message] = []
        while len(messages) < count:
            message = await (asyncio.to_thread(next, reader, None) if self.threaded else anext(reader, None))
            if not message:
                break
            messages.append(message)
        return messages

    async def send(self, *bodies: str | bytes) -> None:
        producer = self.producer()
        for i, body in enumerate(bodies):
            producer.send(body, key=f"k{i}")
        await Awaited(producer).flush()

    async def test_resumes_exactly_across_splits_and_merges(self) -> None:
        path = f"/v1/topics/{self.topic}/segments"
        sent, seen = [], []

        async def send_and_resume(count: int) -> None:
            bodies = [str(len(sent) + i) for i in range(20)]
            sent.extend(bodies)
            await self.send(*bodies)
            seen.extend(await self.take(self.reader(seen[-1].position if seen else "earliest"), count))

        await send_and_resume(7)
        parts = (await self.admin.call("POST", f"{path}/{seen[0].id.partition('-')[0]}/split", {"into": 4}))["made"]
        await send_and_resume(22)
        await self.admin.call("POST", f"{path}/merge", {"segments": parts})
        await send_and_resume(1)
        while len(seen) < len(sent):
            seen += [(await self.take(self.reader(seen[-1].position), 1))[0]]
        self.assertCountEqual([m.body.decode() for m in seen], sent)
        self.assertEqual(await self.take(self.reader(seen[-1].position)), [])

    async def test_resumed_read_reports_dropped_messages_at_once(self) -> None:
        await self.send("a", "b", "c", "d")
        messages = await self.read_all()
        await self.admin.truncate_topic(self.topic, messages[3].id)
        reports: list[DroppedError] = []
        rest = await self.take(self.reader(messages[0].position, on_dropped=reports.append))
        self.assertEqual(([m.body for m in rest], [(r.offset, r.count) for r in reports]), ([b"d"], [(1, 2)]))

    async def test_resumed_read_keeps_histories_and_reports_lost_segments(self) -> None:
        case = VECTORS["valid"][1]
        _, kept, lost = case["segments"]
        plan = {"topic_id": "t", "cursor": "c", "segments": [kept | {"offset": 0, "history": "new"}], "sealed": False}
        self.proxy.intercept = lambda action, _: json_reply(plan if action == "follow" else {"segments": []})
        reports: list[RewoundError] = []
        await self.take(self.reader(case["position"], on_rewound=reports.append))
        self.assertEqual(self.proxy.bodies("follow"), [{"cursor": case["cursor"]}])
        self.assertEqual(self.proxy.bodies("poll")[0]["segments"], [kept])
        self.assertEqual([(r.segment, r.offset) for r in reports], [(lost["segment"], lost["offset"])])

    async def test_position_of_another_topic(self) -> None:
        await self.send("a")
        (message,) = await self.read_all()
        self.topic += "2"
        await self.admin.create_topic(self.topic)
        with self.assertRaisesRegex(SpillwayError, "position of another topic"):
            await self.take(self.reader(message.position))

    async def test_stop_ends_a_page(self) -> None:
        await self.send("a", "b")
        reader = self.reader()
        await self.take(reader, 1)
        reader.stop()
        self.assertEqual(await self.take(reader), [])

    async def hanging_reader(self, hanging_action: str) -> tuple[Any, asyncio.Task[list[Message]]]:
        """Starts a following reader, and returns once it waits for a response that never comes."""
        reached, release = Event(), Event()
        self.addCleanup(release.set)

        def intercept(action: str, _: bytes) -> Reply | None:
            if action == hanging_action:
                reached.set()
                release.wait()

        self.proxy.intercept = intercept
        reader = self.reader(follow=True)
        task = asyncio.create_task(self.take(reader))
        await self.until(reached.is_set)
        return reader, task

    async def test_stop_interrupts_a_poll(self) -> None:
        reader, task = await self.hanging_reader("poll")
        reader.stop()
        self.assertEqual(await unless_hung(task), [])

    async def test_stop_interrupts_a_download(self) -> None:
        await self.send("a")
        (message,) = await self.read_all()
        reference = {"format": "payload", "url": f"{self.proxy.url}/v1/objects/x", "offset": 0, "length": 5}
        record = {"id": message.id, "created_at": message.created_at.isoformat(), "reference": reference}
        page = json_reply({"records": [record], "next_offset": 1, "end_of_segment": False})
        self.proxy.relay = lambda request, body: page if "/records" in request.path else request.ask_server(body)
        reader, task = await self.hanging_reader("object")
        reader.stop()
        self.assertEqual(await unless_hung(task), [])

    async def test_close_stops_only_following_readers(self) -> None:
        await self.send("a", "b")
        finite = self.reader()
        await self.take(finite, 1)
        _, task = await self.hanging_reader("poll")
        await (self.admin.close if self.threaded else self.admin.aclose)()
        self.assertEqual(await unless_hung(task), [])
        self.assertEqual([m.body for m in await self.take(finite, 1)], [b"b"])


ThreadedReading, AsyncReading = both_flavors(Reading)
