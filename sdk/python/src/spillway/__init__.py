"""Client of Spillway. Durations are seconds."""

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
