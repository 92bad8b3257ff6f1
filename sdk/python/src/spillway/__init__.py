"""The Python client for Spillway. All durations are in seconds."""

from .client import Client, SpillwayError
from .consumer import Consumer, DeadLetter, Retry
from .messages import DroppedError, Message, read
from .producer import Producer, Sent

__all__ = [
    "Client",
    "Consumer",
    "DeadLetter",
    "DroppedError",
    "Message",
    "Producer",
    "Retry",
    "Sent",
    "SpillwayError",
    "read",
]
