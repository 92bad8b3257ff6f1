"""What uploads and downloads share: requests to the object store, retries, parallel pieces and cancellation.

A transfer runs in threads, over connections of its own, also for an AsyncClient. It therefore neither occupies an event
loop nor stalls with one, and claims, acks and extensions never wait for it.
"""

import re
import time
from asyncio import CancelledError
from collections.abc import Callable, Iterable
from concurrent.futures import FIRST_COMPLETED, Future, InvalidStateError, wait
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from .._api.base import BaseClient, Call, ThreadedView, backoff_delays, raise_for_status
from .._http.exchanges import Request
from .._runtime import Wait, run_blocking, start_or_call
from .._values.times import to_seconds, unix_time
from ..errors import SpillwayError, UnavailableError, new_error
from ..types import Json
from .transfer_slots import MAX_PARALLEL, Stopped, TransferSlots

SINGLE_REQUEST_BYTES = 16 << 20  # a larger body is transferred in pieces
MAX_RENEWALS = 2  # if the store rejects this many fresh URLs in a row, their age is not the reason
CLEANUP_TIMEOUT = 2  # how long a cancelled caller waits for its transfer to clean up
EXPIRED_CODES = ("ExpiredToken", "TokenRefreshRequired")
TRANSIENT_CODES = ("RequestTimeout", "IncompleteBody", "ConditionalRequestConflict", "OperationAborted")


@dataclass
class Piece:
    """The bytes of a body that one request transfers."""

    start: int
    end: int
    reached: int = 0  # how many of them the best attempt has transferred

    @property
    def size(self) -> int:
        return self.end - self.start


class Transfer:
    """One upload or download. Its methods block, except for `perform`, `stop` and `cancel`."""

    def __init__(self, client: BaseClient, retry_for: float | None = None) -> None:
        self._retry_for = to_seconds(client.retry_for) if retry_for is None else retry_for
        self.client = ThreadedView(client, client._transfer_runtime)
        self.state = client._transfer_state()
        self.stall_timeout: float = to_seconds(client.stall_timeout)
        self.stopped: Stopped = Future()
        self._failing_since: float | None = None  # the first failure after the latest progress

    async def perform[T](self, function: Callable[[], T], wait_for: Wait) -> T:
        """Calls a function in a thread, and cancels the transfer if the caller is interrupted."""
        outcome = start_or_call(function)
        try:
            await wait_for(outcome, None)
        except CancelledError, KeyboardInterrupt, SystemExit:
            self.cancel()
            await wait_for(outcome, CLEANUP_TIMEOUT)
            raise
        return outcome.result()

    def cancel(self) -> None:
        self.stop(new_error("canceled", "the transfer of the body was cancelled"))

    def stop(self, error: BaseException) -> None:
        """Makes every thread of the transfer raise an error at its next chunk or wait."""
        with suppress(InvalidStateError):  # the first error stays
            self.stopped.set_result(error)

    def raise_if_stopped(self) -> None:
        if self.stopped.done():
            raise self.stopped.result()

    def child(self) -> Transfer:
        """Returns a transfer that stops with this one, but can fail without it."""
        child = Transfer(self.client, self._retry_for)
        self.stopped.add_done_callback(lambda stopped: child.stop(stopped.result()))
        return child

    def wait_for_any(self, futures: Iterable[Future[Any]], timeout: float | None = None) -> None:
        wait([*futures, self.stopped], timeout, FIRST_COMPLETED)
        self.raise_if_stopped()

    def record_progress(self) -> None:
        """Restarts the retry period."""
        self._failing_since = None

    def retry[T](self, attempt: Callable[[], T], piece: Piece | None = None) -> T:
        """Calls `attempt` until it succeeds, or the whole transfer has failed without progress for `retry_for`."""
        delays = backoff_delays()
        while True:
            reached = piece.reached if piece else 0
            try:
                return attempt()
            except SpillwayError as error:
                if piece and piece.reached > reached:
                    delays = backoff_delays()
                now, delay = time.monotonic(), error.retry_after + next(delays)
                since = self._failing_since = self._failing_since or now
                if not error.retryable or now + delay > since + self._retry_for:
                    raise
            self.wait_for_any([], delay)

    def run_parallel[P: Piece](self, slots: TransferSlots, pieces: Iterable[P], attempt: Callable[[P], None]) -> None:
        """Transfers each piece in a thread, with retries. The first piece that fails for good stops the transfer."""
        self.stopped.add_done_callback(lambda _: slots.wake())
        unfinished: set[Future[None]] = set()

        def wait_until_at_most(count: int) -> None:
            while len(unfinished) > count:
                self.wait_for_any(unfinished)
                unfinished.difference_update([future for future in unfinished if future.done()])

        try:
            for piece in pieces:
                wait_until_at_most(MAX_PARALLEL - 1)
                slots.acquire(self.stopped)
                unfinished.add(start_or_call(partial(self._run_piece, slots, piece, attempt)))
            wait_until_at_most(0)
            self.raise_if_stopped()
        except BaseException as error:
            self.stop(error)
            raise

    def _run_piece[P: Piece](self, slots: TransferSlots, piece: P, attempt: Callable[[P], None]) -> None:
        """Starts with a slot, and gives it up between attempts, so that a lowered limit takes effect."""
        has_slot = True

        def attempt_in_slot() -> None:
            nonlocal has_slot
            if not has_slot:
                slots.acquire(self.stopped)
            has_slot, succeeded = False, False
            try:
                attempt(piece)
                succeeded = True
            finally:
                slots.release(self.stopped, succeeded=succeeded)

        try:
            self.retry(attempt_in_slot, piece)
        except BaseException as error:
            self.stop(error)

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        """Sends a request to the API once."""
        self.raise_if_stopped()
        call = Call(method, path, body, self.client._attempt_timeout(time.monotonic()))
        response, _ = run_blocking(self.client._attempt(call))
        return response

    def send(self, request: Request) -> None:
        """Sends a request to a presigned URL once, without a token or a signature."""
        self.raise_if_stopped()
        endpoints = self.client._endpoints
        address = endpoints.current
        # A server that stores objects itself signs URLs under its own address, and the other servers accept them too.
        issuer = next((a for a in endpoints.addresses if request.url.startswith(f"{a}/v1/objects/")), None)
        if issuer:
            request.url = address + request.url.removeprefix(issuer)
            if basic_auth := endpoints.basic_auth[address]:  # for the proxy in front of that server
                request.headers["Authorization"] = basic_auth
        response = None
        try:
            response = run_blocking(self.client._exchange(request))
            raise_for_status(response)
        except SpillwayError as error:
            if issuer and isinstance(error, UnavailableError):
                endpoints.fail_over(address)
            if response:
                add_store_details(error, response.status, response.body)
            raise

    def expires_within(self, presigned: Json, seconds: float) -> bool:
        return "expires_at" in presigned and unix_time(presigned["expires_at"]) <= self.client.server_time() + seconds


def add_store_details(error: SpillwayError, status: int, body: bytes) -> None:
    """Adds the status, and the code of an S3 error. The rest of such an error may quote the URL's signature."""
    fields = error.args[0]
    error.details = fields["details"] = error.details | {"status": status}
    if found := re.search(rb"<Code>(\w{1,64})</Code>", body):
        code = error.details["store_code"] = found[1].decode()
        fields["message"] += f": {code}"
        if code in TRANSIENT_CODES:
            error.retryable = fields["retryable"] = True


def is_expired(error: SpillwayError) -> bool:
    """Returns whether the store may accept a fresh URL instead of the one that it has rejected."""
    return error.details.get("status") == 403 or error.details.get("store_code") in EXPIRED_CODES
