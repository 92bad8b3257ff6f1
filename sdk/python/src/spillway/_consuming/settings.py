"""The subscription and the options of one run of a consumer. Durations are in seconds."""

from dataclasses import dataclass


@dataclass
class Settings:
    topic: str
    subscription: str
    concurrency: int
    max_messages: int
    wait: float | None
    timeout: float | None
    drain_timeout: float | None
    default_backoff: bool
    stack_traces: bool
    download: bool
