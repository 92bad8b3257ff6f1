"""Batching, JSON and large bodies, in both flavors."""

import asyncio
import gc
import hashlib
import io
import logging
import os
import pickle
import tempfile
import tracemalloc
import weakref
from concurrent.futures import wait
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from threading import Event, Semaphore
from unittest.mock import patch
from uuid import UUID

from pydantic import create_model

from spillway import Message, SpillwayError
from support import ENDPOINT, Awaited, Reply, both_flavors


class Stream(io.BytesIO):
    def seekable(self) -> bool:
        return False


class Producing:
    def batch_sizes(self) -> list[int]:
        return [len(request["messages"]) for request in self.proxy.bodies("messages")]

    async def test_messages_that_arrive_during_a_request_form_the_next_batch(self) -> None:
        producer, proceed = self.producer(), Event()
        self.proxy.intercept = lambda *_: None if proceed.wait(60) else (500, {}, b"")
        sleep = self.enterContext(patch.object(self.client._runtime, "sleep"))
        producer.send("first")
        await self.until(self.batch_sizes)
        for n in range(50):
            producer.send(str(n))
        proceed.set()
        await Awaited(producer).flush()
        self.assertEqual((self.batch_sizes(), sleep.call_count), ([1, 50], 0))

    async def test_announced_linger_applies_unless_the_user_sets_one(self) -> None:
        self.proxy.extra_headers = {"Spillway-Linger": "1"}
        await self.result(self.producer().send("a"))
        sleep = self.enterContext(patch.object(self.client._runtime, "sleep"))
        await self.result(self.producer(linger=0).send("b"))
        sleep.assert_not_called()
        with patch("spillway._sending.batches.time") as clock, patch("spillway._sending.sender.time", clock):
            clock.monotonic.return_value = 0
            await self.result(self.producer().send("c"))
        sleep.assert_called_once_with(1)

    async def test_json(self) -> None:
        producer, value = self.producer(), {"größe": [1, None]}
        await self.result(producer.send_json(value, key="k", headers={"a": "b"}))
        self.assertRaisesRegex(TypeError, "not dict: use send_json", producer.send, value)
        self.assertRaisesRegex(TypeError, "binary mode", producer.send, io.StringIO())
        self.assertRaises(ValueError, producer.send_json, float("nan"))
        [message] = await self.read_all()
        self.assertEqual((message.json(), message.key, message.headers), (value, b"k", {"a": "b"}))

    async def test_json_of_common_types(self) -> None:
        producer, at = self.producer(), datetime(2030, 1, 2, tzinfo=UTC)
        order, model = make_dataclass("Order", ["at", "id"]), create_model("Model", price=(Decimal, ...))
        self.assertRaisesRegex(TypeError, "complex.*default", producer.send_json, 1j)
        producer.send_json(
            [order(at, UUID(int=0)), model(price="1.50"), Decimal("0.10"), Enum("Size", "S M").M, {3}], key="k"
        )
        await self.result(producer.send_json(Decimal("2.5"), key="k", default=float))
        expected = [{"at": "2030-01-02T00:00:00+00:00", "id": str(UUID(int=0))}, {"price": "1.50"}, "0.10", 2, [3]]
        self.assertEqual([message.json() for message in await self.read_all()], [expected, 2.5])

    async def test_invalid_message_fails_only_its_own_call(self) -> None:
        producer = self.producer()
        producer.send("a", key=None, headers=None, delay=None, ttl=None, dedup_id=None)
        for kind, name, options in [
            (TypeError, "key", {"key": 0}),
            (TypeError, "key", {"key": 42}),
            (TypeError, "headers", {"headers": []}),
            (TypeError, "header 'n'", {"headers": {"n": 1}}),
            (ValueError, "header 'n'", {"headers": {"n": "\ud800"}}),
            (ValueError, "name of a header", {"headers": {"\ud800": ""}}),
            (TypeError, "delay", {"delay": "5s"}),
            (TypeError, "delay", {"delay": True}),
            (ValueError, "ttl", {"ttl": float("nan")}),
            (TypeError, "dedup_id", {"dedup_id": 7}),
            (TypeError, "dedupId", {"dedupId": "a"}),
        ]:
            self.assertRaisesRegex(kind, name, producer.send, "invalid", **options)
        producer.send("b", key=bytearray(b"k"), headers={1: "größe"}, ttl=timedelta(hours=1))
        await Awaited(producer).flush()
        received = [(message.body, message.key, message.headers) for message in await self.read_all()]
        self.assertEqual(sorted(received), [(b"a", b"", {}), (b"b", b"k", {"1": "größe"})])
        self.assertEqual(self.proxy.bodies("messages")[-1]["messages"][-1]["ttl"], 3600)

    async def test_each_failed_batch_is_logged_once(self) -> None:
        self.topic += ".missing"
        producer, proceed = self.producer(), Event()
        self.proxy.intercept = lambda *_: None if proceed.wait(60) else (500, {}, b"")
        with self.assertLogs("spillway") as logs, self.assertRaises(SpillwayError):
            producer.send("secret")
            await self.until(self.batch_sizes)
            for _ in range(3):
                producer.send("secret")
            proceed.set()
            await Awaited(producer).flush()
        for line, count in zip(logs.output, [1, 3], strict=True):
            self.assertRegex(line, f"topic {self.topic}: sending failed for {count} of {count} .*topic_not_found")
            self.assertNotIn("secret", line)

    def hold_requests(self) -> Semaphore:
        """Lets one request pass for each release of the semaphore."""
        permits = Semaphore(0)
        self.proxy.intercept = lambda *_: None if permits.acquire(timeout=60) else (400, {}, b"")
        return permits

    async def test_every_waiting_flush_fails(self) -> None:
        producer, permits = self.producer(), self.hold_requests()
        producer.send("a", ttl=-1).add_done_callback(lambda future: future.exception())
        flushes = asyncio.gather(*(Awaited(producer).flush() for _ in range(2)), return_exceptions=True)
        await self.until(lambda: len(producer._ledger._flushes) == 2)
        with self.assertLogs("spillway"):
            permits.release()
            self.assertEqual([error.code for error in await flushes], ["invalid_argument"] * 2)
        await Awaited(producer).flush()

    async def test_flush_ignores_later_messages(self) -> None:
        producer, permits = self.producer(), self.hold_requests()
        producer.send("earlier")
        flushing = asyncio.create_task(Awaited(producer).flush())
        await self.until(lambda: producer._ledger._flushes and self.batch_sizes())
        later = producer.send("later", ttl=-1)
        permits.release()
        await flushing
        self.assertFalse(later.done())
        with self.assertLogs("spillway"), self.assertRaisesRegex(SpillwayError, "ttl"):
            permits.release()
            await Awaited(producer).flush()

    async def test_flush_reports_only_the_failures_that_nobody_has_seen(self) -> None:
        producer = self.producer()
        with self.assertLogs("spillway"):
            seen, unseen = producer.send("a", ttl=-1), producer.send(io.BytesIO(b"b"), dedup_id="x" * 5000)
            await self.until(unseen.done)
        with self.assertRaisesRegex(SpillwayError, "ttl"):
            await self.result(seen)
        with self.assertRaisesRegex(SpillwayError, "dedup_id"):
            await Awaited(producer).flush()
        await Awaited(producer).flush()

    async def test_failure_beyond_the_tracked_ones_is_reported(self) -> None:
        producer = self.producer()
        with patch("spillway._sending.ledger.TRACKED_BYTES", 0), self.assertLogs("spillway"):
            await self.until(producer.send("a", ttl=-1).done)
        with self.assertRaisesRegex(SpillwayError, "ttl"):
            await Awaited(producer).flush()
        await Awaited(producer).flush()

    async def test_repr_of_a_message_has_no_content(self) -> None:
        sent = await self.result(self.producer().send("secret", key="secret", headers={"secret": "secret"}))
        self.assertEqual(repr(await self.read_all()), f"[Message(id='{sent['id']}', size=6, attempt=0)]")

    async def test_only_bodies_that_need_no_escaping_are_sent_as_text(self) -> None:
        producer, bodies = self.producer(), [b"", *(b"a%cb" % n for n in range(256)), "größe".encode()]
        for body in bodies:
            producer.send(body, key="k")
        await Awaited(producer).flush()
        self.assertEqual([message.body for message in await self.read_all()], bodies)
        entries = [entry for request in self.proxy.bodies("messages") for entry in request["messages"]]
        plain = [f"a{chr(n)}b" for n in range(32, 127) if chr(n) not in '"\\<>&']
        self.assertEqual([entry["body"] for entry in entries if "body" in entry], ["", *plain])

    async def test_ignored_delay_is_reported_once(self) -> None:
        await self.admin.update_topic(self.topic, delays="ignored")
        warnings = []
        producer = self.producer(self.connect(ENDPOINT, on_warning=warnings.append))
        for _ in range(2):
            await self.result(producer.send("a", delay=600))
        self.assertEqual([warning.split(": ")[:2] for warning in warnings], [[f"topic {self.topic}", "delay_ignored"]])

    async def test_lost_response_adds_no_duplicate_and_flush_reports_failures(self) -> None:
        faults = iter(["lose"])
        producer = self.producer(self.connect(ENDPOINT, sign=lambda *_: {"X-Fault": next(faults, "")}))
        producer.send("a")
        producer.send("b", ttl=-1)
        with self.assertRaisesRegex(SpillwayError, "ttl"):
            await Awaited(producer).flush()
        self.assertEqual([message.body for message in await self.read_all()], [b"a"])

    async def test_request_that_is_too_large_is_split_or_sent_by_reference(self) -> None:
        def limit(action: str, body: bytes) -> Reply | None:
            return (413, {}, b"<h1>Too large</h1>") if action == "messages" and len(body) > 10_000 else None

        self.proxy.intercept, producer = limit, self.producer(linger=0.02)
        bodies = [*(bytes([n]) * (20_000 if n == 5 else 2000) for n in range(12)), b"text" * 5000]
        for body in bodies:
            producer.send(body, key="k")
        producer.send(io.BytesIO(bodies[5]), key="k")
        await Awaited(producer).flush()
        self.assertEqual([(m.key, m.body) for m in await self.read_all()], [(b"k", b) for b in [*bodies, bodies[5]]])
        self.assertEqual(len(self.proxy.bodies("references")), 3)

    async def test_batch_is_not_split_after_another_address_may_have_stored_it(self) -> None:
        other, failures = self.new_proxy(), iter([(504, {}, b"")])
        self.proxy.intercept = lambda action, _: next(failures, None) if action == "messages" else None
        other.intercept = lambda action, _: (413, {}, b"") if action == "messages" else None
        await self.result(self.producer(self.connect([self.proxy.url, other.url])).send("a"))
        self.assertEqual(self.proxy.bodies("messages"), other.bodies("messages") * 2)

    async def test_files_are_sent_from_their_position_and_uploads_are_retried(self) -> None:
        large, producer, failures = os.urandom(3 << 19), self.producer(), iter([(503, {}, b"")])
        self.proxy.intercept = lambda action, _: next(failures, None) if action == "object" else None
        with self.assertLogs(level=logging.DEBUG) as logs:
            for file in [io.BytesIO(b"-" + large), Stream(b"-" + large), io.BytesIO(b"-small")]:
                file.read(1)
                await self.result(producer.send(file))
        self.assertNotRegex("".join(logs.output), r"/v1/|\?")  # a presigned URL is a secret
        self.assertTrue([message.body for message in await self.read_all()] == [large, large, b"small"])
        uploads = [headers for action, body, headers in self.proxy.seen if action == "object" and body]
        self.assertEqual([headers["Authorization"] for headers in uploads], [None] * 3)
        with self.assertRaises(FileNotFoundError):
            await self.result(producer.send(Path(self.enterContext(tempfile.TemporaryDirectory()), "missing")))

    async def test_large_body_takes_constant_memory(self) -> None:
        path, received = Path(self.enterContext(tempfile.TemporaryDirectory()), "body"), []
        path.write_bytes(os.urandom(1001) * 34_000)
        self.client = self.connect(ENDPOINT)  # the test's proxy would hold the body in this process

        async def handle(message: Message) -> None:
            with message.open() as file:
                received.append((message, hashlib.file_digest(file, "sha256").digest()))

        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        await self.result(self.producer().send(path))
        await self.fill()
        await self.consume(handle)
        # Allocations do not depend on the machine. Five parts hold a chunk each, and this is a third of the body.
        self.assertLess(tracemalloc.get_traced_memory()[1], 12 << 20)
        [(message, digest)], body = received, path.read_bytes()
        self.assertEqual((message.size, digest), (len(body), hashlib.sha256(body).digest()))
        with message.open() as file:
            file.seek(-5, os.SEEK_END)
            self.assertEqual(file.read(), body[-5:])
        self.assertTrue(pickle.loads(pickle.dumps(message)).body == message.body == body)


ThreadedProducing, AsyncProducing = both_flavors(Producing)


class ThreadedProducing(ThreadedProducing):
    async def test_future_cannot_be_cancelled(self) -> None:
        sent = self.producer().send("a")
        self.assertFalse(sent.cancel())
        self.assertEqual(wait([sent]).done, {sent})
        self.assertEqual((sent.running(), "id" in sent.result()), (False, True))

    async def test_discarded_future_is_freed_unless_it_has_a_callback(self) -> None:
        producer, proceed, results = self.producer(), Event(), []
        self.proxy.intercept = lambda *_: None if proceed.wait(60) else (500, {}, b"")
        self.addCleanup(proceed.set)
        plain, observed = producer.send("a"), producer.send("b")
        observed.add_done_callback(lambda future: results.append(future.result()["id"]))
        references = [weakref.ref(plain), weakref.ref(observed)]
        del plain, observed
        gc.collect()
        self.assertEqual([reference() is not None for reference in references], [False, True])
        proceed.set()
        await Awaited(producer).flush()
        self.assertEqual(results, [(await self.read_all())[1].id])
        await self.until(lambda: references[1]() is None)


class AsyncProducing(AsyncProducing):
    async def test_cancelled_caller_does_not_disturb_the_batch(self) -> None:
        async with self.producer() as producer:
            producer.send("a").cancel()
            producer.send("b")
        self.assertEqual([message.body for message in await self.read_all()], [b"a", b"b"])

    async def test_ready_waits_while_the_buffer_is_full(self) -> None:
        with patch("spillway._sending.producer.BUFFER_BYTES", 1000):
            producer = self.producer()
            sent = producer.send("a")
            await producer.ready()
            self.assertFalse(sent.done())
            sent = producer.send("b" * 1000)
            await producer.ready()
            self.assertTrue(sent.done())
