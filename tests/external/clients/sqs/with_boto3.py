"""boto3 on a Spillway server at AWS_ENDPOINT_URL. PROTOCOL is what this version of it is expected to speak."""

import json
import os
import unittest
from typing import Any

import boto3
from botocore.exceptions import ClientError

ENDPOINT, PROTOCOL = os.environ["AWS_ENDPOINT_URL"], os.environ["PROTOCOL"]
sqs = boto3.resource("sqs", endpoint_url=ENDPOINT)
client = sqs.meta.client


class Queue:
    def __init__(self, name: str, **attributes: str) -> None:
        self.api = sqs.create_queue(QueueName=f"{PROTOCOL}-{name}", Attributes=attributes)

    def take(self, count: int) -> list[Any]:
        messages: list[Any] = []
        while left := count - len(messages):
            everything = {"AttributeNames": ["All"], "MessageAttributeNames": ["All"], "VisibilityTimeout": 600}
            more = self.api.receive_messages(MaxNumberOfMessages=left, WaitTimeSeconds=20, **everything)
            assert more, f"{left} messages are missing"
            messages += more
        return messages

    def counts(self) -> list[int]:
        self.api.reload()
        return [int(self.api.attributes[f"ApproximateNumberOfMessages{k}"]) for k in ["", "NotVisible", "Delayed"]]


class Boto3Test(unittest.TestCase):
    def test_protocol(self) -> None:
        self.assertEqual(client.meta.service_model.protocol, PROTOCOL)

    def test_send_receive_delete(self) -> None:
        queue, body = Queue("plain"), ' <a b="c">&amp; + größe 🌊\r\n'
        attributes = {
            "text": {"DataType": "String.custom", "StringValue": "<ü>"},
            "number": {"DataType": "Number", "StringValue": "1.5"},
            "bytes": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
        }
        sent = queue.api.send_message(MessageBody=body, MessageAttributes=attributes)
        self.assertEqual(queue.counts(), [1, 0, 0])
        [m] = queue.take(1)
        self.assertEqual((m.message_id, m.body, m.message_attributes), (sent["MessageId"], body, attributes))
        self.assertEqual(queue.counts(), [0, 1, 0])
        m.delete()
        self.assertEqual(queue.counts(), [0, 0, 0])

    def test_batch(self) -> None:
        queue = Queue("batch")
        queue.api.send_messages(Entries=[{"Id": n, "MessageBody": n} for n in "0123456789"])
        entries = [{"Id": m.body, "ReceiptHandle": m.receipt_handle} for m in queue.take(10)]
        answer = queue.api.delete_messages(Entries=[*entries[1:], {"Id": "bad", "ReceiptHandle": "bad"}])
        self.assertEqual([(f["Id"], f["Code"]) for f in answer["Failed"]], [("bad", "ReceiptHandleIsInvalid")])
        queue.api.change_message_visibility_batch(Entries=[entries[0] | {"VisibilityTimeout": 0}])
        self.assertEqual(queue.counts(), [1, 0, 0])

    def test_delay(self) -> None:
        queue = Queue("delay", DelaySeconds="900")
        queue.api.send_message(MessageBody="late")
        sent = queue.api.send_message(MessageBody="soon", DelaySeconds=1)
        self.assertEqual(queue.take(1)[0].message_id, sent["MessageId"])
        self.assertEqual(queue.counts(), [0, 1, 1])

    def test_fifo(self) -> None:
        queue = Queue("ordered.fifo", FifoQueue="true")
        for body in "abac":
            queue.api.send_message(MessageBody=body, MessageGroupId="g", MessageDeduplicationId=body)
        for body in "abc":
            [m] = queue.take(1)
            self.assertEqual((m.body, m.attributes["MessageGroupId"], queue.api.receive_messages()), (body, "g", []))
            m.delete()

    def test_dead_letter(self) -> None:
        dead = Queue("dead")
        policy = {"deadLetterTargetArn": dead.api.attributes["QueueArn"], "maxReceiveCount": "2"}
        queue = Queue("failing", RedrivePolicy=json.dumps(policy))
        sent = queue.api.send_message(MessageBody="poison")
        for attempt in "12":
            [m] = queue.take(1)
            self.assertEqual(m.attributes["ApproximateReceiveCount"], attempt)
            m.change_visibility(VisibilityTimeout=0)
        self.assertEqual(queue.api.receive_messages(), [])
        self.assertEqual(dead.take(1)[0].message_id, sent["MessageId"])
        self.assertEqual(list(dead.api.dead_letter_source_queues.all()), [queue.api])

    def test_management(self) -> None:
        queues = [Queue(f"listed-{n}") for n in range(3)]
        listed = sqs.queues.filter(QueueNamePrefix=f"{PROTOCOL}-listed").page_size(1)
        queues.pop().api.delete()
        self.assertEqual(list(listed), [queue.api for queue in queues])
        queue = queues[0]
        client.tag_queue(QueueUrl=queue.api.url, Tags={"a": "1", "b": "2"})
        client.untag_queue(QueueUrl=queue.api.url, TagKeys=["a"])
        self.assertEqual(client.list_queue_tags(QueueUrl=queue.api.url)["Tags"], {"b": "2"})
        queue.api.set_attributes(Attributes={"VisibilityTimeout": "7"})
        queue.api.send_message(MessageBody="purged")
        queue.api.purge()
        self.assertEqual((queue.counts(), queue.api.attributes["VisibilityTimeout"]), ([0, 0, 0], "7"))

    def test_errors(self) -> None:
        queue, errors = Queue("errors").api, client.exceptions
        self.assertRaises(errors.QueueDoesNotExist, sqs.get_queue_by_name, QueueName="missing")
        self.assertRaises(errors.QueueNameExists, Queue, "errors", DelaySeconds="1")
        self.assertRaises(errors.EmptyBatchRequest, queue.send_messages, Entries=[])
        self.assertRaises(errors.InvalidMessageContents, queue.send_message, MessageBody="\0")
        self.assertRaisesRegex(ClientError, "InvalidParameterValue", queue.receive_messages, MaxNumberOfMessages=11)


if __name__ == "__main__":
    unittest.main()
