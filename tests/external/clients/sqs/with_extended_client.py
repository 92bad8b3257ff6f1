"""AWS's Extended Client on a Spillway server at AWS_ENDPOINT_URL, with its bodies in BUCKET at AWS_ENDPOINT_URL_S3."""

import os
import unittest
from typing import Any

import boto3
import sqs_extended_client  # noqa: F401 (the import extends boto3)

BUCKET = os.environ["BUCKET"]
# The library fails on a handle that contains "-", as about every third would in URL-safe base64.
ROUNDS = 30

s3 = boto3.client("s3", endpoint_url=os.environ["AWS_ENDPOINT_URL_S3"])
sqs = boto3.client("sqs", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
sqs.s3_client = s3
sqs.large_payload_support = BUCKET
sqs.delete_payload_from_s3 = True


def stored_bodies() -> int:
    return len(s3.list_objects_v2(Bucket=BUCKET).get("Contents", []))


class ExtendedClientTest(unittest.TestCase):
    def send_and_receive(self, queue: str, body: str, **options: str) -> str:
        sqs.send_message(QueueUrl=queue, MessageBody=body, **options)
        [message] = sqs.receive_message(QueueUrl=queue, WaitTimeSeconds=20, VisibilityTimeout=600)["Messages"]
        self.assertEqual(message["Body"], body)
        self.assertEqual(stored_bodies(), 1)
        return str(message["ReceiptHandle"])

    def assert_empty(self, queue: str) -> None:
        counts = sqs.get_queue_attributes(QueueUrl=queue, AttributeNames=["All"])["Attributes"]
        self.assertEqual(counts["ApproximateNumberOfMessages"], "0")
        self.assertEqual(counts["ApproximateNumberOfMessagesNotVisible"], "0")
        self.assertEqual(stored_bodies(), 0)

    def test_body_above_the_limit_of_sqs(self) -> None:
        sqs.always_through_s3 = False
        queue = sqs.create_queue(QueueName="large")["QueueUrl"]
        sqs.delete_message(QueueUrl=queue, ReceiptHandle=self.send_and_receive(queue, "x" * 1_100_000))
        self.assert_empty(queue)

    def test_extend_and_delete(self) -> None:
        sqs.always_through_s3 = True
        queue = sqs.create_queue(QueueName="single")["QueueUrl"]
        for n in range(ROUNDS):
            handle = self.send_and_receive(queue, f"body {n}")
            sqs.change_message_visibility(QueueUrl=queue, ReceiptHandle=handle, VisibilityTimeout=900)
            sqs.delete_message(QueueUrl=queue, ReceiptHandle=handle)
        self.assert_empty(queue)

    def test_batches_on_a_fifo_queue(self) -> None:
        sqs.always_through_s3 = True
        queue = sqs.create_queue(QueueName="batches.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
        for n in range(ROUNDS):
            handle = self.send_and_receive(queue, f"body {n}", MessageGroupId="g", MessageDeduplicationId=str(n))
            entry: dict[str, Any] = {"Id": "a", "ReceiptHandle": handle}
            extended = sqs.change_message_visibility_batch(QueueUrl=queue, Entries=[entry | {"VisibilityTimeout": 900}])
            deleted = sqs.delete_message_batch(QueueUrl=queue, Entries=[entry])
            self.assertEqual(extended.get("Failed", []) + deleted.get("Failed", []), [])
        self.assert_empty(queue)


if __name__ == "__main__":
    unittest.main()
