"""Calls of the HTTP API, and their retries."""

import json
import logging
import random
import time
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, field
from email.utils import parsedate_to_datetime
from http.client import HTTPException
from typing import Any, NamedTuple, TypeVar
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

log = logging.getLogger("spillway")
T = TypeVar("T")
Json = dict[str, Any]
Position = str | dict[str, int]
"""`earliest`, `latest`, an RFC 3339 time, a message id, or an offset for each segment."""


class SpillwayError(Exception):
    """A refusal, or no answer. If it is `retryable`, the call may have taken effect."""

    def __init__(self, error: Json, retry_after: float = 0) -> None:
        super().__init__(error)
        self.code: str = error["code"]
        self.retryable: bool = error.get("retryable", False)
        self.details: Json = error.get("details", {})
        self.retry_after: float = max(retry_after, self.details.get("retry_after", 0))

    def __str__(self) -> str:
        return f"{self.code}: {self.args[0]['message']}"


def route(topic: str, subscription: str | None = None) -> str:
    path = f"/v1/topics/{quote(topic, safe='')}"
    return path if subscription is None else f"{path}/subscriptions/{quote(subscription, safe='')}"


class Response(NamedTuple):
    clock_offset: float
    warning: str | None
    body: bytes


def clock_offset(date: str) -> float:
    """Estimates how far the server's clock is ahead of the local one, from a Date header that has just arrived."""
    try:
        ahead = parsedate_to_datetime(date).timestamp() - time.time()
    except ValueError:
        return 0
    # The header has whole seconds, so the local clock counts as correct if it is within that second.
    return min(max(0, ahead), ahead + 1)


def exchange(method: str, url: str, headers: dict[str, str], body: bytes | None = None) -> bytes:
    """Makes one request and returns the body of the response."""
    return send_request(method, url, headers, body).body


def send_request(method: str, url: str, headers: dict[str, str], body: bytes | None) -> Response:
    request = Request(url, body, method=method)
    for name, value in headers.items():
        request.add_unredirected_header(name, value)  # a token must not follow a redirect
    try:
        try:
            # Longer than a long poll, and time to upload at 100 kB/s.
            with urlopen(request, timeout=40 + len(body or b"") / 1e5) as response:
                offset = clock_offset(response.headers.get("Date", ""))
                return Response(offset, response.headers.get("Spillway-Warning"), response.read())
        except HTTPError as refusal:
            status, text, after = refusal.code, refusal.read(), refusal.headers.get("Retry-After", "")
    except (OSError, HTTPException) as cause:
        raise SpillwayError({"code": "no_answer", "message": str(cause), "retryable": True}) from cause
    seconds = int(after) if after.isdecimal() else 0
    try:
        raise SpillwayError(json.loads(text)["error"], seconds)
    except (ValueError, KeyError, TypeError):  # the answer of a gateway or an object store
        error = {"code": "http_error", "message": f"status {status}", "retryable": status == 429 or status >= 500}
        raise SpillwayError(error, seconds) from None


@dataclass
class Client:
    """A server's address and credentials. Threads may share it."""

    endpoint: str = "http://127.0.0.1:8080"
    _: KW_ONLY
    token: str | None = field(default=None, repr=False)
    sign: Callable[[str, str, bytes | None], dict[str, str]] | None = None
    """Gives further headers for the method, URL and body of each try."""
    retry_for: float = 60
    on_warning: Callable[[str], object] | None = None
    """Receives the warning of a successful response. By default the warning goes to the logger `spillway`."""

    def __post_init__(self) -> None:
        if not self.endpoint.lower().startswith(("http://", "https://")):
            raise ValueError("endpoint must begin with http:// or https://")
        if not 0 <= self.retry_for <= 600:  # later the server would not recognise a producer's retry
            raise ValueError("retry_for must be 0 to 600 seconds")
        self._clock_offset = 0.0

    def server_time(self) -> float:
        """Estimates the server's Unix time from its latest response, to about a second."""
        return time.time() + self._clock_offset

    def create_topic(self, topic: str, **config: object) -> Json:
        return self.call("PUT", route(topic), config)

    def create_subscription(self, topic: str, subscription: str, **config: object) -> Json:
        return self.call("PUT", route(topic, subscription), config)

    def seek(self, topic: str, subscription: str, to: Position) -> Json:
        """Replays or skips messages."""
        return self.call("POST", route(topic, subscription) + "/seek", {"to": to})

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        """Makes any call that is safe to repeat, until neither it nor one of its `results` has a retryable error."""
        answer: Json = {}

        def attempt() -> None:
            answer.update(self.call_once(method, path, body))
            for result in answer.get("results", []):
                if result.get("error", {}).get("retryable"):
                    raise SpillwayError(result["error"])

        try:
            self.retry(attempt)
        except SpillwayError:
            if not answer:  # otherwise it says which entries succeeded
                raise
        return answer

    def call_once(self, method: str, path: str, body: Json | None = None) -> Json:
        url, data = self.endpoint.rstrip("/") + path, None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json"} | (self.sign(method, url, data) if self.sign else {})
        if self.token:
            headers["Authorization"] = f"Bearer {self.token.strip()}"
        response = send_request(method, url, headers, data)
        self._clock_offset = response.clock_offset
        if response.warning:
            (self.on_warning or log.warning)(response.warning)
        return dict(json.loads(response.body or "{}"))

    def retry(self, attempt: Callable[[], T]) -> T:
        deadline, backoff = time.monotonic() + self.retry_for, 0.05
        while True:
            try:
                return attempt()
            except SpillwayError as error:
                pause = error.retry_after + random.uniform(backoff / 2, backoff)
                if not error.retryable or time.monotonic() + pause > deadline:
                    raise
            time.sleep(pause)
            backoff = min(2 * backoff, 5)
