"""A worker on the client that openapi-python-client makes of docs/openapi.yaml.

It produces messages, handles each, acknowledges what succeeded and releases what failed.
"""

import sys

import httpx
from spillway_client import Client
from spillway_client.api.consume import ack, claim, create_subscription, extend, release
from spillway_client.api.produce import produce
from spillway_client.api.topics import create_topic, get_topic
from spillway_client.models import (
    ClaimAnswer,
    ClaimedMessage,
    ClaimRequest,
    Error,
    ErrorAnswer,
    ErrorCode,
    ExtendRequest,
    Headers,
    MessageIn,
    ProduceAnswer,
    ProduceRequest,
    ReceiptsAnswer,
    ReceiptsRequest,
    ReleaseRequest,
    SubscriptionConfig,
    SubscriptionStatus,
    TopicStatus,
)

SUBSCRIPTION = "worker"
WAIT = 1  # seconds; the timeout of a call must be longer



class CallError(Exception):
    """A call that the server refused."""

    def __init__(self, error: Error) -> None:
        super().__init__(f"{error.code}: {error.message}")
        self.error = error


def answered[T](kind: type[T], answer: object) -> T:
    """Return the answer of a call, or raise the error that it is."""
    if isinstance(answer, ErrorAnswer):
        raise CallError(answer.error)
    if not isinstance(answer, kind):
        raise TypeError(f"{answer!r} is no {kind.__name__}")
    return answer


def send(client: Client, topic: str) -> None:
    messages = [
        MessageIn(key="c1", body="good", headers=Headers.from_dict({"kind": "new"})),
        MessageIn(key="c2", body="flaky", headers=Headers.from_dict({"kind": "old"})),
        MessageIn(body="refused", ttl=-1),
    ]
    answer = answered(ProduceAnswer, produce.sync(topic, client=client, body=ProduceRequest(messages=messages)))
    for message, result in zip(messages, answer.results, strict=True):
        if result.error:
            field = result.error.details.field if result.error.details else ""
            print(f"{message.body}: {result.error.code.value} {field}")
        else:
            print(f"{message.body}: produced")


def handle(message: ClaimedMessage) -> None:
    """Fail at the first delivery of a flaky message."""
    if message.body == "flaky" and message.attempt == 1:
        raise RuntimeError("try again")


def work(client: Client, topic: str) -> None:
    """Handle messages until there are none."""
    request = ClaimRequest(max_messages=10, wait=WAIT)
    while messages := answered(ClaimAnswer, claim.sync(topic, SUBSCRIPTION, client=client, body=request)).messages:
        receipts = [m.receipt for m in messages]
        longer = ExtendRequest(receipts=receipts, visibility_timeout=60)
        answered(ReceiptsAnswer, extend.sync(topic, SUBSCRIPTION, client=client, body=longer))
        for m in messages:
            kind = m.headers["kind"] if m.headers else ""
            try:
                handle(m)
            except RuntimeError as e:
                failed = ReleaseRequest(receipts=[m.receipt], delay=0, reason=str(e))
                settled = answered(ReceiptsAnswer, release.sync(topic, SUBSCRIPTION, client=client, body=failed))
                outcome = "released"
            else:
                done = ReceiptsRequest(receipts=[m.receipt])
                settled = answered(ReceiptsAnswer, ack.sync(topic, SUBSCRIPTION, client=client, body=done))
                outcome = "acknowledged"
            if error := settled.results[0].error:
                raise CallError(error)
            print(f"{m.key} {kind} {m.body} {m.attempt}: {outcome}")


def main(url: str, topic: str) -> None:
    with Client(base_url=url, timeout=httpx.Timeout(WAIT + 30)) as client:
        answered(TopicStatus, create_topic.sync(topic, client=client))
        config = SubscriptionConfig(visibility_timeout=30)
        answered(SubscriptionStatus, create_subscription.sync(topic, SUBSCRIPTION, client=client, body=config))
        send(client, topic)
        work(client, topic)
        try:
            answered(TopicStatus, get_topic.sync("missing", client=client))
        except CallError as e:
            if e.error.code is ErrorCode.TOPIC_NOT_FOUND:
                print("missing: not there")


if __name__ == "__main__":
    main(*sys.argv[1:])
