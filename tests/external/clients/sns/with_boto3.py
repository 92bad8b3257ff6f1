"""boto3's SNS client on a Spillway server at AWS_ENDPOINT_URL."""

import json
import os
import unittest
from concurrent.futures import ThreadPoolExecutor

import boto3
from boto3.resources.base import ServiceResource

ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
sns = boto3.resource("sns", endpoint_url=ENDPOINT)
sqs = boto3.resource("sqs", endpoint_url=ENDPOINT)
client = sns.meta.client

BODY = ' <a b="c">&amp; + größe 🌊\r\n'
ATTRIBUTES = {
    "text": {"DataType": "String", "StringValue": "<ü>"},
    "number": {"DataType": "Number", "StringValue": "1.5"},
    "array": {"DataType": "String.Array", "StringValue": '["a", 1]'},
    "bytes": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
}


class Queue:
    def __init__(self, name: str, **attributes: str) -> None:
        self.api = sqs.create_queue(QueueName=name, Attributes=attributes)
        self.arn = self.api.attributes["QueueArn"]

    def subscribe(self, topic: ServiceResource, **attributes: str) -> ServiceResource:
        return topic.subscribe(Protocol="sqs", Endpoint=self.arn, Attributes=attributes)

    def take(self) -> ServiceResource:
        [message] = self.api.receive_messages(WaitTimeSeconds=20, MessageAttributeNames=["All"])
        message.delete()
        return message


class Boto3Test(unittest.TestCase):
    def test_fan_out(self) -> None:
        topic, raw, enveloped = sns.create_topic(Name="fan-out"), Queue("raw"), Queue("enveloped")
        raw.subscribe(topic, RawMessageDelivery="true")
        enveloped.subscribe(topic)
        sent = topic.publish(Message=BODY, Subject="news", MessageAttributes=ATTRIBUTES)
        self.assertNotIn("SequenceNumber", sent)

        message = raw.take()
        self.assertEqual((message.body, message.message_attributes), (BODY, ATTRIBUTES))

        message = enveloped.take()
        self.assertIsNone(message.message_attributes)
        self.assertNotEqual(message.message_id, sent["MessageId"])
        envelope = json.loads(message.body)
        self.assertEqual(
            [envelope[name] for name in ["Type", "MessageId", "TopicArn", "Subject", "Message"]],
            ["Notification", sent["MessageId"], topic.arn, "news", BODY],
        )
        self.assertEqual(envelope["MessageAttributes"]["bytes"], {"Type": "Binary", "Value": "AP8="})
        self.assertRegex(envelope["Timestamp"], r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$")

    def test_largest_message(self) -> None:
        topic, queue, body = sns.create_topic(Name="large"), Queue("large"), "ü" * (128 * 1024)
        queue.subscribe(topic)
        topic.publish(Message=body)
        self.assertTrue(json.loads(queue.take().body)["Message"] == body)
        self.assertRaises(client.exceptions.InvalidParameterException, topic.publish, Message=body + "x")

    def test_message_structure(self) -> None:
        topic, queue = sns.create_topic(Name="structure"), Queue("structure")
        queue.subscribe(topic, RawMessageDelivery="true")
        for protocol, want in [("sqs", "specific"), ("http", "general")]:
            topic.publish(MessageStructure="json", Message=json.dumps({"default": "general", protocol: "specific"}))
            self.assertEqual(queue.take().body, want)

    def test_fifo_batch(self) -> None:
        topic = sns.create_topic(Name="ordered.fifo", Attributes={"FifoTopic": "true"})
        queue = Queue("ordered.fifo", FifoQueue="true")
        queue.subscribe(topic)
        entries = [{"Id": n, "Message": n, "MessageGroupId": "g", "MessageDeduplicationId": n} for n in "0123456789"]
        response = client.publish_batch(TopicArn=topic.arn, PublishBatchRequestEntries=entries)
        self.assertEqual((len(response["Successful"]), response["Failed"]), (10, []))
        for sent in response["Successful"]:
            envelope = json.loads(queue.take().body)
            self.assertEqual(
                [envelope["Message"], envelope["MessageId"], envelope["SequenceNumber"]],
                [sent["Id"], sent["MessageId"], sent["SequenceNumber"]],
            )
            self.assertFalse({"Subject", "Signature", "MessageAttributes"} & envelope.keys())

    def test_dead_letter(self) -> None:
        topic, deleted, dead = sns.create_topic(Name="failing"), Queue("deleted"), Queue("dead")
        deleted.subscribe(topic, RedrivePolicy=json.dumps({"deadLetterTargetArn": dead.arn}))
        deleted.api.delete()
        sent = topic.publish(Message="undeliverable")
        self.assertEqual(json.loads(dead.take().body)["MessageId"], sent["MessageId"])

    def test_delivery_survives_unsubscribe(self) -> None:
        topic, queue = sns.create_topic(Name="short-lived"), Queue("short-lived")
        subscription = queue.subscribe(topic, RawMessageDelivery="true")
        topic.publish(Message="accepted")
        subscription.delete()
        self.assertEqual(queue.take().body, "accepted")

    def test_topic_management(self) -> None:
        topic = sns.create_topic(Name="managed", Tags=[{"Key": "a", "Value": "1"}])
        client.tag_resource(ResourceArn=topic.arn, Tags=[{"Key": "b", "Value": "2"}])
        client.untag_resource(ResourceArn=topic.arn, TagKeys=["a"])
        self.assertEqual(client.list_tags_for_resource(ResourceArn=topic.arn)["Tags"], [{"Key": "b", "Value": "2"}])
        topic.set_attributes(AttributeName="DisplayName", AttributeValue="Managed")
        for label in ["kept", "removed"]:
            topic.add_permission(Label=label, AWSAccountId=["123456789012"], ActionName=["Publish"])
        topic.remove_permission(Label="removed")
        self.assertEqual(topic.attributes["DisplayName"], "Managed")
        statements = json.loads(topic.attributes["Policy"])["Statement"]
        self.assertEqual([s["Sid"] for s in statements], ["__default_statement_ID", "kept"])
        self.assertIn(topic, list(sns.topics.all()))
        topic.delete()
        self.assertNotIn(topic, list(sns.topics.all()))

    def test_paging(self) -> None:
        topic = sns.create_topic(Name="paged")
        endpoints = [f"arn:aws:sqs:us-east-1:000000000000:paged-{n}" for n in range(101)]
        with ThreadPoolExecutor(20) as pool:  # on shared storage, each call waits for the other servers
            responses = pool.map(lambda e: client.subscribe(TopicArn=topic.arn, Protocol="sqs", Endpoint=e), endpoints)
        arns = {response["SubscriptionArn"] for response in responses}
        pages = list(topic.subscriptions.pages())
        self.assertEqual([len(page) for page in pages], [100, 1])
        self.assertEqual({s.arn for page in pages for s in page}, arns)
        self.assertLessEqual(arns, {s.arn for s in sns.subscriptions.all()})
        topic.delete()

    def test_errors(self) -> None:
        topic, errors = sns.create_topic(Name="errors"), client.exceptions
        self.assertRaises(errors.NotFoundException, sns.Topic(topic.arn + "-missing").load)
        self.assertRaises(errors.InvalidParameterException, sns.create_topic, Name="no spaces")
        self.assertRaises(errors.InvalidParameterException, topic.publish, Message="")
        self.assertRaises(errors.InvalidParameterException, Queue("errors.fifo", FifoQueue="true").subscribe, topic)
        self.assertRaises(errors.InvalidParameterException, Queue("errors").subscribe, topic, FilterPolicy="[]")
        for ids, error in [
            ("", errors.EmptyBatchRequestException),
            ("aa", errors.BatchEntryIdsNotDistinctException),
            ("abcdefghijk", errors.TooManyEntriesInBatchRequestException),
        ]:
            entries = [{"Id": n, "Message": n} for n in ids]
            self.assertRaises(error, client.publish_batch, TopicArn=topic.arn, PublishBatchRequestEntries=entries)

    def test_error_has_only_the_keys_of_sns(self) -> None:
        with self.assertRaises(client.exceptions.NotFoundException) as caught:
            client.publish(TopicArn="arn:aws:sns:us-east-1:000000000000:missing", Message="m")
        expected = {"Type": "Sender", "Code": "NotFound", "Message": "Topic does not exist"}
        self.assertEqual(caught.exception.response["Error"], expected)

    def test_arn_from_the_callers_account(self) -> None:
        account = boto3.client("sts", endpoint_url=ENDPOINT).get_caller_identity()["Account"]
        self.assertEqual(sns.create_topic(Name="account").arn, f"arn:aws:sns:us-east-1:{account}:account")

    def test_largest_message_in_an_envelope(self) -> None:
        limit = 1 << 20
        topic, queue = sns.create_topic(Name="x" * 256, Attributes={"MaximumMessageSize": str(limit)}), Queue("largest")
        queue.subscribe(topic)
        topic.publish(Message='"' * limit)
        self.assertTrue(json.loads(queue.take().body)["Message"] == '"' * limit)


if __name__ == "__main__":
    unittest.main()
