"""Sends that a topic refuses, and the keys of uploaded bodies."""

import io
import json
import unittest
from pathlib import Path

from spillway import InvalidArgumentError
from spillway._sending.key_rule import key_in_body
from support import both_flavors

CASES = json.loads((Path(__file__).resolve().parents[2] / "testdata/partition-keys.json").read_bytes())
LARGE = "x" * (1 << 20)


class KeyInBody(unittest.TestCase):
    def test_keys_are_those_of_the_server(self) -> None:
        for case in CASES:
            with self.subTest(case["name"]):
                self.assertEqual(key_in_body(case["rule"], case["body"].encode()), case["key"].encode())
        self.assertEqual(key_in_body("$.a", b'{"a":"\xff"}'), b"")


class Refusals:
    async def test_large_body_gets_its_key_from_the_rule(self) -> None:
        await self.admin.update_topic(self.topic, partition_key="$.customer")
        producer = self.producer()
        for sent in [
            producer.send_json({"document": LARGE, "customer": 7.0}),
            producer.send_json({"customer": 7}),
            producer.send_json({"document": LARGE, "customer": 7}, key="own"),
            producer.send_json({"document": LARGE}),
        ]:
            await self.result(sent)
        keys = [message.key for message in await self.read_all()]
        self.assertEqual(sorted(keys), [b"", b"7", b"7", b"own"])

    async def test_refusal_comes_before_the_upload(self) -> None:
        await self.admin.update_topic(self.topic, partition_key="$.customer", default_ttl=60)
        producer = self.producer()
        for body, options, remedy in [
            ("small", {"dedup_id": "d"}, "--dedup-window"),
            (LARGE + "x", {"dedup_id": "d"}, "--dedup-window"),
            ("small", {"delay": 60}, "--default-ttl"),
            (LARGE + "x", {"delay": 60}, "--default-ttl"),
            (io.BytesIO(bytes(2 << 20)), {}, "send the key"),
        ]:
            with self.assertRaisesRegex(InvalidArgumentError, remedy):
                await self.result(producer.send(body, **options))
        self.assertNotIn("object", [action for action, _, _ in self.proxy.seen])
        self.assertEqual(await self.read_all(), [])


ThreadedRefusals, AsyncRefusals = both_flavors(Refusals)
