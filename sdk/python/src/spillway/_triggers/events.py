"""Decoding the event that a trigger sends to a function or a webhook."""

import json
import math
from base64 import b64decode, b64encode
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from ..types import Json

SQS_SUBSCRIPTION = "sqs"  # the subscription of a queue of the SQS API
FLAGS = {"SpillwayLastAttempt": "last_attempt", "SpillwayRunAlone": "run_alone"}
EPOCH = datetime.fromtimestamp(0, UTC)


class InvalidEventError(ValueError):
    """The event was not sent by a trigger of Spillway, or is damaged."""


class Record(NamedTuple):
    """One message of an event."""

    topic: str
    subscription: str
    entry: Json  # the message as a claim would return it
    is_ordered: bool
    job_timeout: float | None  # None in the synchronous mode
    features: frozenset[str]


def parse_event(event: object) -> list[Record]:
    """Returns the records of an event. They belong to one subscription, and a job's event has exactly one."""
    if not isinstance(event, dict) or not isinstance(raw := event.get("Records"), list) or not raw:
        raise invalid("it has no Records")
    features = event.get("features") or []
    if not isinstance(features, list) or not all(isinstance(feature, str) for feature in features):
        raise invalid("its features are not a list of strings")
    try:
        records = [parse_record(record, frozenset(features)) for record in raw]
    except InvalidEventError:
        raise
    except KeyError as error:
        raise invalid(f"a record has no field {error}") from None
    except TypeError, ValueError, AttributeError, OverflowError:  # their texts may quote the message
        raise invalid("a record has a field of the wrong type or format") from None
    if len({(record.topic, record.subscription) for record in records}) > 1:
        raise invalid("its records belong to several subscriptions")
    if len(records) > 1 and any(record.job_timeout for record in records):
        raise invalid("it has a job and other records")
    return records


def parse_record(record: Json, features: frozenset[str]) -> Record:
    attributes = record["attributes"]
    subscription = text(attributes, "SpillwaySubscription")
    entry = {
        "id": text(record, "messageId"),
        "receipt": text(record, "receiptHandle"),
        "headers": {name: header(value, subscription) for name, value in record["messageAttributes"].items()},
        "dedup_id": attributes.get("MessageDeduplicationId"),
        "attempt": max(int(attributes["ApproximateReceiveCount"]), 1),
        "created_at": (EPOCH + timedelta(milliseconds=int(attributes["SentTimestamp"]))).isoformat(),
    }
    entry |= {field: True for name, field in FLAGS.items() if attributes.get(name) == "true"}
    entry |= encoded("body", text(record, "body"), attributes.get("SpillwayBodyEncoding"))
    if "MessageGroupId" in attributes:
        entry |= encoded("key", text(attributes, "MessageGroupId"), attributes.get("SpillwayKeyEncoding"))
    job_timeout = float(attributes["SpillwayJobTimeout"]) if "SpillwayJobTimeout" in attributes else None
    if job_timeout is not None and not 0 < job_timeout < math.inf:
        raise invalid("its SpillwayJobTimeout is not a number of seconds above 0")
    topic = text(record, "eventSourceARN").split(":", 5)[-1]
    return Record(topic, subscription, entry, "SequenceNumber" in attributes, job_timeout, features)


def encoded(name: str, value: str, encoding: str | None) -> Json:
    """Returns a key or a body as the field of a claimed message."""
    if not encoding:
        return {name: value}
    if encoding == "base64":
        b64decode(value, validate=True)
        return {f"{name}_base64": value}
    if encoding == "reference" and name == "body":
        return {"reference": {**json.loads(value)}}
    raise InvalidEventError(f"this SDK does not know the encoding of the message's {name}: upgrade it")


def header(attribute: Json, subscription: str) -> str:
    """Returns the header that a message attribute stands for.

    An attribute is binary if an SQS client has sent it so, and its header is then in base64. Any other header becomes a
    binary attribute if it has characters that SQS forbids.
    """
    if attribute.get("binaryValue") is None:
        return text(attribute, "stringValue")
    value = b64decode(attribute["binaryValue"], validate=True)
    if subscription != SQS_SUBSCRIPTION:
        with suppress(UnicodeDecodeError):
            return value.decode()
    return b64encode(value).decode()


def text(fields: Json, name: str) -> str:
    if not isinstance(value := fields[name], str):
        raise invalid(f"the field {name!r} of a record is not a string")
    return value


def invalid(problem: str) -> InvalidEventError:
    return InvalidEventError(f"the event is not from a Spillway trigger: {problem}")
