"""The clients."""

from typing import Unpack

from ._api import api_calls
from ._jobs.job_queue_settings import JobQueueSettings, open_job_queue
from ._jobs.job_queues import AsyncJobQueue, JobQueue
from ._runtime import run_blocking
from .errors import SpillwayError
from .types import Json, Position

__all__ = ["AsyncClient", "Client", "Json", "Position", "SpillwayError"]


class Client(api_calls.Client):
    """Sends requests to a Spillway server. It is safe to share between threads, and to use after a fork."""

    def job_queue(self, name: str, **settings: Unpack[JobQueueSettings]) -> JobQueue:
        """Opens a job queue, or creates it if it does not exist, which needs the right `admin`.

        The settings are those of a topic and of a subscription. With that right, a limit, rate or retry setting that
        has changed is applied to an existing queue. If the queue keeps another value, `on_warning` is told. It raises
        ConflictError for a change that could drop or reorder jobs, or if a topic of that name is no job queue.
        """
        return JobQueue(self, run_blocking(open_job_queue(self, name, dict(settings))))


class AsyncClient(api_calls.AsyncClient):
    """Sends requests to a Spillway server with asyncio. Each event loop that uses it gets its own connections."""

    async def job_queue(self, name: str, **settings: Unpack[JobQueueSettings]) -> AsyncJobQueue:
        """Works like `Client.job_queue`."""
        return AsyncJobQueue(self, await open_job_queue(self, name, dict(settings)))
