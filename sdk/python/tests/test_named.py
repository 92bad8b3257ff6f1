"""Named and delayed messages, against a server behind a proxy that injects the fault named in the X-Fault header."""

import asyncio
import os
import unittest
from dataclasses import replace
from datetime import UTC, datetime, timedelta, timezone

from spillway import (
    AsyncClient,
    Client,
    ConflictError,
    Consumer,
    InvalidArgumentError,
    NotFoundError,
    Producer,
    read,
)
from timing import be_patient

NAME = "cart/../4 2+%é&=?"


class NamedTest(unittest.TestCase):
    def setUp(self) -> None:
        be_patient(self)
        self.faults: list[str] = []
        self.client = Client(os.environ["SPILLWAY_ENDPOINT"], token=os.environ["SPILLWAY_TOKEN"], sign=self.inject)
        self.topic = self.id()
        self.client.create_topic(self.topic, delays="allowed", dedup_window=600)

    def inject(self, *_: object) -> dict[str, str]:
        return {"X-Fault": self.faults.pop(0)} if self.faults else {}

    def test_deliver_at(self) -> None:
        client, topic = self.client, self.topic
        due = datetime.now(timezone(timedelta(hours=-5))).replace(microsecond=0) + timedelta(minutes=10)
        with Producer(client, topic) as producer:
            self.assertRaisesRegex(ValueError, "time zone", producer.send, "a", deliver_at=due.replace(tzinfo=None))
            self.faults.append("lose")
            sent = producer.send("a", deliver_at=due).result()
        self.assertEqual(client.get_delayed(topic, sent["delayed_id"]).visible_at, due)
        client.replace_named(topic, NAME, "b", deliver_at=due)
        self.assertEqual(client.get_named(topic, NAME).visible_at, due)
        with self.assertRaisesRegex(InvalidArgumentError, "would expire"):
            client.replace_named(topic, NAME, "c", deliver_at=due, ttl=60)
        overdue = client.replace_named(topic, NAME, "d", deliver_at=datetime(2001, 1, 1, tzinfo=UTC))
        self.assertEqual((overdue["replaced"], "id" in overdue), (True, True))

    def test_each_key_of_a_job_queue_has_its_own_names(self) -> None:
        client, queue = self.client, self.topic + ".queue"
        client.job_queue(queue)
        text, binary = "a&b +é", b"\xfb\xff"
        client.replace_named(queue, NAME, "text", delay=60, key=text)
        self.assertFalse(client.replace_named(queue, NAME, "binary", delay=60, key=binary)["replaced"])
        self.assertRaisesRegex(InvalidArgumentError, "several keys", client.cancel_named, queue, NAME)
        self.assertEqual(client.get_named(queue, NAME, key=text).body, b"text")
        self.assertIs(client.cancel_named(queue, NAME, key=binary), True)
        self.assertEqual(client.get_named(queue, NAME).body, b"text")

    def test_replace_get_and_cancel(self) -> None:
        client, topic = self.client, self.topic
        self.assertFalse(client.replace_named(topic, NAME, b"\xff", delay=60)["replaced"])
        result = client.replace_named(
            topic, NAME, '{"n": 2}', delay=timedelta(minutes=2), key="k", headers={"a": "b"}, ttl=600
        )
        self.assertTrue(result["replaced"])
        m = client.get_named(topic, NAME)
        self.assertEqual((m.name, m.key, m.json(), m.headers), (NAME, b"k", {"n": 2}, {"a": "b"}))
        self.assertEqual(m.visible_at - m.created_at, timedelta(minutes=2))
        self.assertEqual(m.expires_at, m.created_at + timedelta(minutes=10))
        self.assertEqual(client.get_delayed(topic, result["delayed_id"]), m)
        self.assertNotIn("cart", repr(m))
        self.assertIs(client.cancel_named(topic, NAME), True)
        self.assertRaises(NotFoundError, client.get_named, topic, NAME)
        self.assertIs(client.cancel_named(topic, NAME), False)
        self.assertIs(client.cancel_delayed(topic, result["delayed_id"]), False)

    def test_cancelling_in_a_missing_topic_fails(self) -> None:
        self.assertRaisesRegex(NotFoundError, "topic_not_found", self.client.cancel_named, "mistyped", NAME)
        self.faults = ["lose"]
        self.assertRaisesRegex(NotFoundError, "topic_not_found", self.client.cancel_named, "mistyped", NAME)

    def test_cancelling_by_id_frees_the_name(self) -> None:
        producer = Producer(self.client, self.topic)
        self.client.cancel_delayed(self.topic, producer.send("a", delay=60, dedup_id=NAME).result()["delayed_id"])
        producer.send("b", delay=60, dedup_id=NAME).result()
        self.assertEqual(self.client.get_named(self.topic, NAME).body, b"b")

    def test_lost_responses(self) -> None:
        self.faults = ["lose"]
        self.client.replace_named(self.topic, "now", "once")
        self.assertEqual([m.body for m in read(self.client, self.topic)], [b"once"])
        self.client.replace_named(self.topic, NAME, "a", delay=60)
        self.faults = ["lose"]
        self.assertIs(self.client.cancel_named(self.topic, NAME), True)
        self.assertRaises(NotFoundError, self.client.get_named, self.topic, NAME)

    def test_a_retry_does_not_hide_that_the_message_was_delivered(self) -> None:
        self.client.create_subscription(self.topic, "s")
        self.client.replace_named(self.topic, NAME, "a", delay=0.01)
        consumer = Consumer(self.client, self.topic, "s", lambda _: consumer.stop(), wait=0.1)
        consumer.run()
        self.faults = ["gateway"]
        self.assertIs(self.client.cancel_named(self.topic, NAME), False)
        self.assertRaises(ConflictError, self.client.get_named, self.topic, NAME)

    def test_invalid_arguments(self) -> None:
        for name in ("", "x" * 129):
            self.assertRaisesRegex(InvalidArgumentError, "name", self.client.replace_named, self.topic, name, "a")
        self.assertRaisesRegex(TypeError, "name", self.client.cancel_named, self.topic, 42)
        self.assertRaisesRegex(TypeError, "json.dumps", self.client.replace_named, self.topic, NAME, {})
        self.assertRaisesRegex(TypeError, "delay", self.client.replace_named, self.topic, NAME, "a", delay="1h")

    def test_wrong_endpoint(self) -> None:
        wrong = replace(self.client, endpoint=f"{self.client.endpoint}/without/the/route")
        self.faults = ["gateway"]  # the missing route must not look like the success of this attempt
        self.assertRaisesRegex(NotFoundError, "route_not_found", wrong.cancel_named, self.topic, NAME)

    def test_asyncio(self) -> None:
        async def run() -> None:
            async with AsyncClient(self.client.endpoint, token=self.client.token) as client:
                await client.replace_named(self.topic, NAME, "a", delay=60)
                self.assertEqual((await client.get_named(self.topic, NAME)).name, NAME)
                self.assertIs(await client.cancel_named(self.topic, NAME), True)

        asyncio.run(run())
