"""A Celery worker and its caller, with a Spillway server at AWS_ENDPOINT_URL as the broker."""

import json
import os
import subprocess
import sys
import time
from base64 import b64decode

import boto3
from celery import Celery, Task, group

ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
app = Celery("with_celery", broker=ENDPOINT.replace("http://", "sqs://"))
app.conf.broker_transport_options = {"is_secure": False, "wait_time_seconds": 1, "polling_interval": 0.05}
sqs = boto3.resource("sqs", endpoint_url=ENDPOINT)


@app.task
def report(text: str, not_before: float = 0) -> None:
    assert time.time() >= not_before
    sqs.get_queue_by_name(QueueName="reports.fifo").send_message(MessageBody=text, MessageGroupId="g")


@app.task(bind=True)
def flaky(task: Task) -> None:
    if task.request.retries < 2:
        raise task.retry(countdown=0.2)
    report("third try")


@app.task(acks_late=True, acks_on_failure_or_timeout=False)
def poison() -> None:
    raise ValueError("never succeeds")


def take(queue: str) -> str:
    for _ in range(6):
        for message in sqs.get_queue_by_name(QueueName=queue).receive_messages(WaitTimeSeconds=20):
            message.delete()
            return message.body
    raise TimeoutError(queue)


def call() -> None:
    group(report.s(str(n)) for n in range(12)).delay()
    assert sorted(int(take("reports.fifo")) for _ in range(12)) == list(range(12))

    report.apply_async(["countdown", time.time() + 1], countdown=1)
    flaky.delay()
    assert {take("reports.fifo"), take("reports.fifo")} == {"countdown", "third try"}

    for text in "abc":
        report.apply_async([text], queue="celery.fifo", MessageGroupId="g")
    assert [take("reports.fifo") for _ in "abc"] == list("abc")

    task = poison.apply_async(queue="celery-failing")
    assert json.loads(b64decode(take("celery-dead")))["headers"]["id"] == task.id


def main() -> None:
    sqs.create_queue(QueueName="reports.fifo", Attributes={"FifoQueue": "true", "ContentBasedDeduplication": "true"})
    dead = sqs.create_queue(QueueName="celery-dead").attributes["QueueArn"]
    policy = json.dumps({"deadLetterTargetArn": dead, "maxReceiveCount": 2})
    sqs.create_queue(QueueName="celery-failing", Attributes={"RedrivePolicy": policy, "VisibilityTimeout": "1"})
    command = "-m celery --app with_celery worker --concurrency 1 --queues celery,celery.fifo,celery-failing"
    with subprocess.Popen([sys.executable, *command.split()]) as worker:
        try:
            call()
        finally:
            worker.terminate()
    left = sqs.get_queue_by_name(QueueName="celery").attributes
    assert left["ApproximateNumberOfMessages"] == left["ApproximateNumberOfMessagesNotVisible"] == "0", left


if __name__ == "__main__":
    main()
