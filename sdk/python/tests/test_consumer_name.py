"""The name under which a client appears in a subscription's status."""

import os
import socket
import unittest
from contextlib import closing
from uuid import uuid4

from spillway import Client
from support import ENDPOINT, TOKEN


class ConsumerName(unittest.TestCase):
    def test_status_lists_the_name(self) -> None:
        for name, expected in ((None, f"{socket.gethostname()}:{os.getpid()}"), ("billing-1", "billing-1")):
            with self.subTest(name), closing(Client(ENDPOINT, token=TOKEN, consumer_name=name)) as client:
                topic = f"/v1/topics/{uuid4().hex}"
                path = f"{topic}/subscriptions/s"
                client.call("PUT", topic, {})
                client.call("PUT", path, {})
                client.call("POST", f"{topic}/messages", {"messages": [{"body": "a"}]})
                [message] = client.call("POST", f"{path}/claims", {})["messages"]
                client.call("POST", f"{path}/ack", {"receipts": [message["receipt"]]})
                consumers = client.call("GET", path)["status"]["consumers"]
                self.assertEqual([consumer["name"] for consumer in consumers], [expected])

    def test_invalid_name_is_rejected(self) -> None:
        for name in ("", "a b", "a" * 129):
            with self.subTest(name), self.assertRaisesRegex(ValueError, "consumer_name"):
                Client(ENDPOINT, consumer_name=name)
