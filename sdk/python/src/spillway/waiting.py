"""Looking up a job's result, and waiting for it or for the end of a subscription."""

import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, cast

from .base import (
    MAX_WAIT,
    MIN_ATTEMPT_TIMEOUT,
    SETTINGS_MEDIA_TYPE,
    BaseClient,
    Call,
    backoff_delays,
    escape,
    names_in,
    route,
    subscription_route,
    with_query,
)
from .downloads import Origin
from .encoding import bytes_of
from .errors import SpillwayError, new_error
from .received import Message, receive
from .runtime import REQUEST_TIMEOUT
from .times import to_seconds
from .types import Json, SubscriptionStatus

Get = Callable[[str, dict[str, str]], Awaitable[Json]]  # takes a path and headers
OUTDATED_CODES = ("result_lookup_disabled", "topic_not_found")  # the subscription may have another result topic by now


@dataclass(frozen=True, kw_only=True)
class JobDetails:
    """What a lookup says about a job besides its outcome."""

    phase: str | None = None
    """`delayed`, `queued`, `running` or `retrying`, while the job is pending."""
    progress: Any = None
    """The last value that a handler has reported."""
    attempts: int = 0
    """The deliveries since the job was submitted or last retried, including a running one."""
    error: str | None = None
    """Why the job has become a dead letter, or why the last attempt of a pending job has failed."""
    key: str | bytes | None = None
    """The job's key. It is bytes only if it is not UTF-8."""
    due_at: datetime | None = None
    """When a job that is delayed or retrying can start."""


@dataclass(frozen=True)
class JobStatus(JobDetails):
    """How a job is doing."""

    state: str
    """`pending`, `succeeded`, `dead_lettered`, `cancelled`, or `finished` if it has ended and has no result."""
    detail: str | None = None
    """Why the outcome of a finished job is unknown. Without it, the handler has returned no result."""


@dataclass(frozen=True)
class JobResult(JobDetails):
    """What has become of a job."""

    state: str
    """As in JobStatus."""
    result: Message | None = None
    """The message in the result topic, if the job has succeeded."""
    job_id: str | None = None
    """The job's ID in its topic. A delayed job has none until it is due."""
    detail: str | None = None
    """Why a finished job has no result."""


@dataclass
class Lookup:
    """The lookup of one job's result."""

    client: BaseClient
    topic: str
    subscription: str
    id: str
    result_topic: str | None
    download: bool

    async def get(self) -> JobResult:
        found = await self._request(lambda path, headers: self.client._call("GET", path, headers=headers), 0)
        return await self._decode(*found)

    async def wait(self, timeout: float | timedelta | None) -> JobResult:
        wait = Wait(self.client, f"the result of job {self.id}", self._subscription_path(), timeout)

        async def poll() -> tuple[str, Json] | None:
            result_topic, response = await self._request(wait.get, wait.remaining())
            return None if response["state"] == "pending" else (result_topic, response)

        return await self._decode(*await wait.until(poll))

    def _subscription_path(self) -> str:
        return subscription_route(self.topic, self.subscription)

    def _path(self, result_topic: str, wait: float = 0) -> str:
        path = f"{route(result_topic)}/results/{escape('message', self.id)}"
        return with_query(path, topic=self.topic, subscription=self.subscription, wait=format_wait(wait))

    async def _request(self, get: Get, wait: float) -> tuple[str, Json]:
        """Returns the result topic, and the response. The client remembers the result topic of each subscription."""
        known, path = self.client._result_topics, self._subscription_path()
        escape("message", self.id)  # rejects an invalid ID before any request

        async def look_in(result_topic: str) -> tuple[str, Json]:
            return result_topic, await get(self._path(result_topic, wait), {})

        if self.result_topic:
            return await look_in(self.result_topic)
        if remembered := known.get(path):
            try:
                return await look_in(remembered)
            except SpillwayError as error:
                if error.code not in OUTDATED_CODES:
                    raise
                known.pop(path, None)
        result_topic = (await get(path, {"Accept": SETTINGS_MEDIA_TYPE}))["config"].get("result_topic")
        if not result_topic:
            raise new_error("result_lookup_disabled", f"{names_in(path)} has no result_topic")
        known[path] = result_topic
        return await look_in(result_topic)

    async def _decode(self, result_topic: str, response: Json) -> JobResult:
        entry, origin = response.get("result"), Origin(self.client, result_topic, lookup=self._path(result_topic))
        message = await receive(origin, entry, lazy=not self.download) if entry else None
        return JobResult(
            response["state"], message, response.get("job_id"), response.get("detail"), **details(response)
        )


def job_status(response: Json) -> JobStatus:
    return JobStatus(response["state"], response.get("detail"), **details(response))


def details(response: Json) -> Json:
    """Returns the fields of JobDetails."""
    return {
        "phase": response.get("phase"),
        "progress": response.get("progress"),
        "attempts": response.get("attempts", 0),
        "error": response.get("reason"),
        "key": response.get("key") or bytes_of(response, "key") or None,
        "due_at": datetime.fromisoformat(response["due_at"]) if "due_at" in response else None,
    }


def format_wait(seconds: float) -> str | None:
    return f"{min(seconds, MAX_WAIT):.3f}" if seconds else None


async def wait_for_status(client: BaseClient, path: str, id: str, timeout: float | timedelta | None) -> JobStatus:
    wait = Wait(client, f"the end of job {id}", path, timeout)

    async def poll() -> Json | None:
        response = await wait.get(with_query(path, wait=format_wait(wait.remaining())), {})
        return None if response["state"] == "pending" else response

    return job_status(await wait.until(poll))


async def wait_for_end(
    client: BaseClient, topic: str, subscription: str, timeout: float | timedelta | None
) -> SubscriptionStatus:
    path = subscription_route(topic, subscription)
    wait = Wait(client, "the end", path, timeout)

    async def poll() -> Json | None:
        response = await wait.get(path, {})
        status = response["status"]
        # The totals are final only when the end has been announced.
        return response if status.get("end") and ("totals" not in status or "completion" in status) else None

    return cast(SubscriptionStatus, await wait.until(poll))


class Wait:
    """Polls until a deadline. An outage does not end it, however short the client's `retry_for` is."""

    def __init__(self, client: BaseClient, subject: str, path: str, timeout: float | timedelta | None) -> None:
        self._client, self._action = client, f"waiting for {subject} ({names_in(path)})"
        self._timeout = math.inf if timeout is None else to_seconds(timeout)
        if not self._timeout >= 0:
            raise ValueError("timeout must be at least 0 seconds, or None")
        self._deadline = time.monotonic() + self._timeout

    def remaining(self) -> float:
        return max(self._deadline - time.monotonic(), 0)

    async def get(self, path: str, headers: dict[str, str]) -> Json:
        """Sends a request once."""
        call = Call("GET", path, headers=headers)
        call.timeout = min(max(self.remaining() - call.wait(), MIN_ATTEMPT_TIMEOUT), REQUEST_TIMEOUT)
        response, _ = await self._client._attempt(call)
        return response

    async def until[T](self, poll: Callable[[], Awaitable[T | None]]) -> T:
        """Returns the first value of `poll` other than None, or raises WaitTimeoutError."""
        delays = backoff_delays()
        failure: SpillwayError | None = None
        while True:
            next_at = time.monotonic() + next(delays)  # a long poll has usually taken longer than this already
            try:
                if (value := await poll()) is not None:
                    return value
                failure = None
            except SpillwayError as error:
                if not error.retryable:
                    raise
                if not failure:
                    self._client._log_retry(self._action, error)
                failure = error
                next_at = max(next_at, time.monotonic() + error.retry_after)
            if not self.remaining():
                last = f"; the last request failed with {failure}" if failure else ""
                text = f"{self._action} timed out after {self._timeout:g} s{last}"
                raise new_error("wait_timeout", text) from failure
            await self._client._runtime.sleep(min(max(next_at - time.monotonic(), 0), self.remaining()))
