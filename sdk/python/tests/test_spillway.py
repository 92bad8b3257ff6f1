"""These run against a server behind a proxy that injects the fault named in the X-Fault header."""

import json
import os
import time
import unittest
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime
from threading import Event
from typing import Any
from unittest.mock import patch

from spillway import Client, Consumer, DeadLetter, DroppedError, Message, Producer, Retry, SpillwayError, read
from timing import Clock, be_patient, block_until, consumer_clock, next_tick


class SpillwayTest(unittest.TestCase):
    def setUp(self) -> None:
        be_patient(self)
        self.requests: dict[str, list[Any]] = {}  # request bodies, by the last element of the path
        self.faults: dict[str, list[str]] = {}
        self.client = Client(
            os.environ["SPILLWAY_ENDPOINT"], token=os.environ["SPILLWAY_TOKEN"], sign=self.record_and_inject_fault
        )
        self.topic = self.id()
        self.path = f"/v1/topics/{self.topic}"
        self.client.create_topic(self.topic, delays="allowed", dedup_window=600)

    def record_and_inject_fault(self, _method: str, url: str, body: bytes | None) -> dict[str, str]:
        action = url.partition("?")[0].rpartition("/")[2]
        self.requests.setdefault(action, []).append(json.loads(body or "{}"))
        return {"X-Fault": self.faults[action].pop(0)} if self.faults.get(action) else {}

    def produce_and_seal(self, bodies: list[str], **config: object) -> None:
        """Produces the bodies, each keyed by its first letter, and seals the topic so that consumers finish."""
        self.client.create_subscription(self.topic, "s", **{"visibility_timeout": 600} | config)
        with Producer(self.client, self.topic) as producer:
            for body in bodies:
                producer.send(body, key=body[0])
        self.client.call("POST", f"{self.path}/seal")

    def consumer(self, handler: Callable[[Message], object], **options: int) -> Consumer:
        return Consumer(self.client, self.topic, "s", handler, wait=0.1, **options)

    def consume_all(self, **options: int) -> list[tuple[bytes, int]]:
        seen: list[tuple[bytes, int]] = []
        self.consumer(lambda m: seen.append((m.body, m.attempt)), **options).run()
        return seen

    def read_bodies(self) -> list[bytes]:
        return [m.body for m in read(self.client, self.topic)]

    def test_retries_honor_retry_after_and_store_once(self) -> None:
        self.faults["messages"] = ["throttle", "lose", "gateway", "entry"]
        with patch.object(self.client._runtime, "sleep") as sleep:
            self.produce_and_seal(["a"])
        self.assertEqual([call.args[0] >= 1 for call in sleep.await_args_list], [True, False, False, False])
        self.assertEqual((len(self.requests["messages"]), self.read_bodies()), (5, [b"a"]))

    def test_invalid_use_and_failed_requests_raise(self) -> None:
        with self.assertRaisesRegex(SpillwayError, "^unauthorized"):
            replace(self.client, token="wrong").create_topic("rejected")
        self.assertEqual(len(self.requests["rejected"]), 1)
        with self.assertRaisesRegex(ValueError, "http://"):
            Client("127.0.0.1:8080")
        self.assertRaisesRegex(TypeError, "async", self.consumer, next_tick)
        self.faults["messages"] = ["throttle"]
        with self.assertRaisesRegex(SpillwayError, "^throttled"):
            Producer(replace(self.client, retry_for=0.5), self.topic).send("a").result()
        self.produce_and_seal(["a"])
        with self.assertRaisesRegex(SpillwayError, "max_messages"):
            self.consume_all(max_messages=-1)

    def test_handler_that_has_not_run_acknowledges_nothing(self) -> None:
        class AsyncCallable:
            async def __call__(self, _: Message) -> None:
                pass

        def generator(message: Message) -> Iterator[Message]:
            yield message

        async def async_generator(message: Message) -> AsyncIterator[Message]:
            yield message

        self.produce_and_seal(["a", "b", "c"])
        handlers: list[Callable[[Message], object]]
        handlers = [lambda _: next_tick(), AsyncCallable(), generator, async_generator]
        for handler in handlers:
            with self.assertRaisesRegex(TypeError, "instead of doing its work"):
                self.consumer(handler, concurrency=2).run()
        self.assertEqual(sorted(self.consume_all()), [(b"a", 1), (b"b", 1), (b"c", 1)])

    def test_returned_future_decides_the_outcome(self) -> None:
        attempts: list[int] = []

        def work(message: Message) -> None:
            attempts.append(message.attempt)
            if message.attempt == 1:
                raise Retry(0)

        self.produce_and_seal(["a"])
        with ThreadPoolExecutor() as pool:
            self.consumer(lambda m: pool.submit(work, m)).run()
        self.assertEqual(attempts, [1, 2])

    def test_batches_fit_into_a_lambda_event(self) -> None:
        with Producer(self.client, self.topic, linger=0.5) as producer:
            for _ in range(2100):
                producer.send("", headers={"json": '"' * 1000})
        self.assertLess(max(len(json.dumps(json.dumps(call))) for call in self.requests["messages"]), 6_000_000)

    def test_each_message_of_a_batch_has_its_own_result(self) -> None:
        producer = Producer(self.client, self.topic)
        good = producer.send(b"\xff\0", key=b"\xfe", headers={"größe": "1"}, dedup_id="d")
        bad, late = producer.send("bad", ttl=-1), producer.send("", delay=600)
        self.assertRaisesRegex(SpillwayError, "ttl", producer.flush)
        producer.flush()
        self.assertIsInstance(bad.exception(), SpillwayError)
        self.assertIn("delayed_id", late.result())
        self.assertTrue(producer.send("again", dedup_id="d").result()["duplicate"])
        [m] = read(self.client, self.topic)
        self.assertEqual(m.id, good.result()["id"])
        self.assertEqual((m.key, m.body, m.headers, m.dedup_id), (b"\xfe", b"\xff\0", {"größe": "1"}, "d"))

    def test_forked_workers_do_not_share_an_id(self) -> None:
        producer = Producer(self.client, self.topic)
        if not (child := os.fork()):
            os._exit(bool(producer.send("child").exception()))
        os.waitpid(child, 0)
        producer.send("parent").result()
        self.assertEqual(self.read_bodies(), [b"child", b"parent"])

    def test_messages_and_acks_are_batched(self) -> None:
        bodies, queued = [f"k{n}" for n in range(12_000)], Event()

        def wait_until_queued(method: str, url: str, body: bytes | None) -> dict[str, str]:
            queued.wait(60)
            return self.record_and_inject_fault(method, url, body)

        self.client.create_subscription(self.topic, "s", ordering="key", visibility_timeout=600)
        with Producer(replace(self.client, sign=wait_until_queued), self.topic) as producer:
            for body in bodies:
                producer.send(body, key="k")
            queued.set()
        self.assertLessEqual(len(self.requests["messages"]), 3)  # the first request, and the rest in batches of 10,000
        self.client.call("POST", f"{self.path}/seal")

        self.faults = {"claims": ["gateway"], "ack": ["gateway", "lose"]}
        with patch(
            "spillway._consuming.claims.ACK_WAIT_BUSY", 600
        ):  # otherwise the number of requests depends on the speed
            self.assertEqual(self.consume_all(max_messages=10_000), [(body.encode(), 1) for body in bodies])
        self.assertLess(len(self.requests["ack"]), 100)

    def test_large_bodies_are_sent_by_reference_in_order(self) -> None:
        bodies = ["k", "k" * (33 << 20), *(f"k{n}" * 400_000 for n in range(10))]
        self.faults = {"uploads": ["lose"], "references": ["lose"], "claims": ["by-reference"] * 20}
        self.produce_and_seal(bodies)
        self.assertTrue(self.consume_all() == [(body.encode(), 1) for body in bodies])
        self.assertTrue(self.read_bodies() == [body.encode() for body in bodies])

    def test_slow_handler_keeps_its_claim_and_blocks_no_other_key(self) -> None:
        self.produce_and_seal(["a", "b", "c"], ordering="key")
        clock, overtaken, outcomes = consumer_clock(self), Event(), []

        def handle(m: Message) -> None:
            if m.body == b"c":
                overtaken.set()
            if m.body == b"a":
                outcomes.append(overtaken.wait(60))
                for count in range(1, 5):  # beyond the visibility timeout
                    clock.advance(250)
                    block_until(lambda count=count: len(self.requests.get("extend", [])) >= count)
                outcomes.append(not m.cancelled)

        self.consumer(handle, concurrency=3, max_messages=1).run()
        self.assertEqual(outcomes, [True, True])
        self.assertEqual(self.requests["extend"][0]["visibility_timeout"], 600)

    def test_failures_keep_the_order_of_a_key(self) -> None:
        self.client.create_topic("dead")
        self.produce_and_seal(
            ["k1", "k2", "k3"], ordering="key", max_deliveries=5, dead_letter_topic="dead", backoff=[0.1]
        )
        failures = {"k1/1": ValueError("€" * 200), "k1/2": Retry(0.2), "k2/1": DeadLetter("hopeless")}
        seen = []

        def handle(m: Message) -> None:
            seen.append(f"{m.body.decode()}/{m.attempt}")
            if seen[-1] in failures:
                raise failures[seen[-1]]

        with self.assertLogs("spillway"):
            self.consumer(handle, concurrency=4).run()
        self.assertEqual(seen, ["k1/1", "k1/2", "k1/3", "k2/1", "k3/1"])
        self.assertIn(0.2, [call["delay"] for call in self.requests["release"]])
        [letter] = read(self.client, "dead")
        self.assertIn("hopeless", letter.headers.values())

    def test_stop_releases_unhandled_messages_and_seek_replays(self) -> None:
        self.produce_and_seal(["k1", "k2", "k3"])
        consumer: Consumer = self.consumer(lambda _: consumer.stop())
        consumer.run()
        self.assertEqual(self.client.call("GET", f"{self.path}/subscriptions/s")["status"]["in_flight"], 0)
        self.assertEqual(self.consume_all(), [(b"k2", 1), (b"k3", 1)])
        self.client.seek(self.topic, "s", "earliest")
        self.assertEqual(len(self.consume_all()), 3)

    def test_warning_reaches_the_user(self) -> None:
        self.faults["s"] = ["warning", "warning"]
        warnings: list[str] = []
        client = replace(self.client, on_warning=warnings.append)
        client.create_subscription(self.topic, "s")
        with self.assertLogs("spillway") as logs:
            self.client.create_subscription(self.topic, "s")
        client.create_subscription(self.topic, "s")
        self.assertEqual(warnings, ["100% of this will be undone"])
        self.assertEqual([record.getMessage() for record in logs.records], warnings)

    def test_reader_reports_dropped_messages(self) -> None:
        producer, dropped = Producer(self.client, self.topic), list[DroppedError]()
        segment = producer.send("a").result()["id"].partition("-")[0]
        reporting, logging = read(self.client, self.topic, on_dropped=dropped.append), read(self.client, self.topic)
        self.assertEqual([next(reporting).body, next(logging).body], [b"a", b"a"])
        self.produce_and_seal(["b", "c", "d"])
        self.client.call("POST", f"{self.path}/truncate", {"before": f"{segment}-3"})
        self.assertEqual([m.body for m in reporting], [b"d"])
        self.assertEqual([(e.topic, e.segment, e.offset, e.count) for e in dropped], [(self.topic, segment, 1, 2)])
        with self.assertLogs("spillway") as logs:
            self.assertEqual([m.body for m in logging], [b"d"])
        self.assertEqual([record.getMessage() for record in logs.records], [str(dropped[0])])

    def test_reader_reports_a_removed_segment(self) -> None:
        dropped: list[DroppedError] = []
        Producer(self.client, self.topic).send("a").result()
        log = read(self.client, self.topic, on_dropped=dropped.append)
        next(log)
        self.produce_and_seal(["b"])
        self.faults["records"] = ["segment-removed"]
        self.assertEqual(list(log), [])
        self.assertEqual([(e.offset, e.count) for e in dropped], [(1, None)])

    def test_messages_dropped_before_the_first_read_are_not_reported(self) -> None:
        def truncate_before_read(_method: str, url: str, _body: bytes | None) -> dict[str, str]:
            if "/records?" in url:
                self.client.call("POST", f"{self.path}/truncate", {"before": "latest"})
            return {}

        Producer(self.client, self.topic).send("a").result()
        with patch("spillway._reading.messages.START_GRACE", 600), self.assertNoLogs("spillway"):
            self.assertEqual(list(read(replace(self.client, sign=truncate_before_read), self.topic)), [])
        self.produce_and_seal(["b"])
        with patch("spillway._reading.messages.START_GRACE", 0), self.assertLogs("spillway"):  # a late first read
            self.assertEqual(list(read(replace(self.client, sign=truncate_before_read), self.topic)), [])

    def test_message_that_expires_while_it_waits_is_released_unhandled(self) -> None:
        self.enterContext(patch("time.time", lambda: 0))  # the local clock is wrong
        self.enterContext(patch("spillway._consuming.claim_size.ClaimSizer.lookahead", return_value=10))
        clock = Clock(self, "_consuming.claims")
        self.client.create_subscription(self.topic, "s", visibility_timeout=600)
        with Producer(self.client, self.topic) as producer:
            for body, ttl in {"first": 3600, "expired": 600, "in time": 3600}.items():
                producer.send(body, ttl=ttl)
        self.client.call("POST", f"{self.path}/seal")
        handled = []

        def handle(m: Message) -> None:
            handled.append((m.body, m.attempt))
            clock.advance(1000)

        with self.assertLogs("spillway") as logs:
            self.consumer(handle).run()
        self.assertRegex(logs.output[0], "-1 expired while it waited")
        self.assertEqual([(len(c["receipts"]), c["count_delivery"]) for c in self.requests["release"]], [(1, False)])
        # Only the consumer's clock has advanced, so the server delivers the message again.
        self.assertEqual(handled, [(b"first", 1), (b"in time", 1), (b"expired", 1)])

    def test_reader_skips_a_message_that_expires_after_its_page_was_fetched(self) -> None:
        wall_time = time.time
        self.enterContext(patch("time.time", lambda: wall_time() - 3600))  # the local clock is wrong
        with Producer(self.client, self.topic) as producer:
            sent = [producer.send(body, ttl=ttl) for body, ttl in {"first": 600, "expired": 2, "in time": 600}.items()]
        log = read(self.client, self.topic)
        self.assertEqual(next(log).body, b"first")
        expires_at = datetime.fromisoformat(sent[1].result()["expires_at"]).timestamp()
        block_until(lambda: self.client.server_time() > expires_at)
        self.assertEqual([m.body for m in log], [b"in time"])

    def test_reader_with_a_wrong_clock_estimate_loses_nothing(self) -> None:
        with Producer(self.client, self.topic) as producer:
            for body in "abc":
                producer.send(body, ttl=600)
        with patch.object(self.client, "server_time", lambda: time.time() + 3600):
            self.assertEqual(self.read_bodies(), [b"a", b"b", b"c"])

    def test_a_log_is_followed_across_a_split(self) -> None:
        producer = Producer(self.client, self.topic)
        producer.send("k0", key="k")
        start = producer.send("k1", key="k").result()["id"]
        log = read(self.client, self.topic, start, follow=True)
        self.assertEqual(next(log).body, b"k1")
        self.client.call("POST", f"{self.path}/segments/{start.partition('-')[0]}/split")
        bodies = [f"k{n}" for n in range(2, 1500)]
        self.produce_and_seal(bodies)
        self.assertEqual([m.body.decode() for m in log], bodies)
