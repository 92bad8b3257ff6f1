"""The requests that carry the progress of a job queue's running jobs, and that ask whether they are cancelled."""

import json
import math
import time
from collections.abc import Callable, Iterable, Sequence
from itertools import islice

from .._api.base import BaseClient, Call, backoff_delays, log, names_in
from .._runtime import Wakeup, new_lock, run_blocking, start_thread
from ..errors import JOB_CANCELLED, SpillwayError, api_error, as_spillway_error, is_permanent
from ..types import Json
from .deliveries import CANCEL_POLL, Delivery
from .result_acks import LOST_CODES, Errors

CANCEL_CHECK_INTERVAL = 1  # also how long a job is held before the first check, so that quick jobs cost no request
PROGRESS_INTERVAL, METERED_PROGRESS_INTERVAL = 1, 5
REPORT_TIMEOUT = 5
FLUSH_ATTEMPTS = 3
MAX_REPORTED_JOBS = 1000  # in one request, which keeps their values within its size limit
Values = dict[Delivery, bytes]  # progress, as JSON


class Reporter:
    """Reports on the deliveries in `held`, a set that its owner changes. Its thread exists only while it has work.

    Any thread may call the methods. The client must be a ThreadedView.
    """

    def __init__(self, client: BaseClient, path: str, held: set[Delivery]) -> None:
        self._client, self._path, self.held = client, path, held
        self._wakeup = Wakeup()
        self._reported_at = self._checked_at = -math.inf
        self._is_failing = self._is_closed = False
        self._sending = new_lock()  # held during a request with progress, so that no value overtakes a newer one
        self._lock = new_lock()  # guards the fields below
        self._unsent: Values = {}
        self._has_thread = False

    def watch(self, deliveries: Sequence[Delivery]) -> None:
        """Adopts jobs of one claim or event, which must be in `held`."""
        for delivery in deliveries:
            delivery.reporter = self
        if deliveries and CANCEL_POLL in deliveries[0].features:
            self._start()  # a thread that is waiting wakes up before these jobs need a check

    def report(self, delivery: Delivery, value: bytes) -> None:
        """Replaces a job's unsent progress. It does not wait for the network."""
        with self._lock:
            delivery.progress = value
            if delivery not in self.held:  # the handler has outlived its claim, and only a late ack can carry the value
                return
            is_first = not self._unsent
            self._unsent[delivery] = value
        if is_first or not self._has_thread:
            self._wake()

    def hurry(self) -> None:
        """Sends the unsent values without the usual pause, because the process may be killed soon."""
        self._reported_at = -math.inf
        self._wakeup.set()

    def close(self) -> None:
        self._is_closed = True
        self._wakeup.set()

    def flush(self, deliveries: Iterable[Delivery], cutoff: float = math.inf) -> None:
        """Sends the unsent values of some jobs, which their next attempts need. It blocks, at most until `cutoff`."""
        wanted = set(deliveries)
        for delay in islice(backoff_delays(), FLUSH_ATTEMPTS):
            # Half of the remaining time is left for the release that follows.
            if not self._sending.acquire(timeout=max(min((cutoff - time.monotonic()) / 2, REPORT_TIMEOUT), 0)):
                continue
            try:
                values = self._take(wanted.__contains__)
                timeout = min((cutoff - time.monotonic()) / 2, REPORT_TIMEOUT)
                if not values or timeout <= 0 or not self._send(list(values), values, timeout):
                    return
            finally:
                self._sending.release()
            time.sleep(delay)

    def extend_with_progress(self, deliveries: list[Delivery], extend: Callable[[Json], Errors]) -> Errors:
        """Calls `extend` with the fields of the unsent progress, and returns its errors.

        The extension covers all held claims, so it waits for no other request and replaces the next check.
        """
        self._checked_at = time.monotonic()
        if not self._unsent or len(deliveries) > MAX_REPORTED_JOBS or not self._sending.acquire(blocking=False):
            return extend({})
        try:
            if values := self._take(set(deliveries).__contains__):
                self._reported_at = time.monotonic()
            errors = extend(progress_fields(deliveries, values))
            self._finish(values, errors)
            return errors
        finally:
            self._sending.release()

    def _wake(self) -> None:
        self._wakeup.set()
        self._start()

    def _start(self) -> None:
        with self._lock:
            needs_thread, self._has_thread = not self._has_thread, True
        if not needs_thread:
            return
        try:
            start_thread(self._loop)
        except RuntimeError:  # the next call tries again, and extensions and releases still carry the progress
            self._has_thread = False

    def _loop(self) -> None:
        while True:
            with self._lock:
                self._unsent = {d: value for d, value in self._unsent.items() if d in self.held and not d.succeeded}
                running = [d for d in self.held.copy() if not (d.settled or d.succeeded or d.lost or d.job_cancelled)]
                report_at, check_at = self._report_at(), self._check_at(running)
                if self._is_closed or min(report_at, check_at) == math.inf:
                    self._has_thread = False
                    return
            now = time.monotonic()
            if report_at <= now:
                self._report(running)
            elif check_at <= now:
                self._checked_at = now
                self._send(running, {}, REPORT_TIMEOUT)
            else:
                self._wakeup.wait(min(report_at, check_at) - now)

    def _report_at(self) -> float:
        if not self._unsent:
            return math.inf
        is_free = CANCEL_POLL in next(iter(self._unsent)).features
        return self._reported_at + (PROGRESS_INTERVAL if is_free else METERED_PROGRESS_INTERVAL)

    def _check_at(self, running: list[Delivery]) -> float:
        oldest = min((d.claimed_at for d in running if CANCEL_POLL in d.features), default=math.inf)
        return max(oldest, self._checked_at) + CANCEL_CHECK_INTERVAL

    def _report(self, running: list[Delivery]) -> None:
        """Includes the jobs without progress, so that the request also serves as their check."""
        with self._sending:
            if values := self._take(lambda _: True):
                self._reported_at = self._checked_at = time.monotonic()
                self._send(list(dict.fromkeys([*values, *running])), values, REPORT_TIMEOUT)

    def _take(self, is_wanted: Callable[[Delivery], bool]) -> Values:
        with self._lock:
            taken = {delivery: self._unsent.pop(delivery) for delivery in list(self._unsent) if is_wanted(delivery)}
        return {d: value for d, value in taken.items() if not (d.succeeded or d.job_cancelled)}

    def _send(self, deliveries: list[Delivery], values: Values, timeout: float) -> bool:
        """Makes one attempt, and returns whether a value remains. Lost claims are left to the next extension."""
        errors: Errors = {}
        for start in range(0, len(deliveries), MAX_REPORTED_JOBS):
            part = deliveries[start : start + MAX_REPORTED_JOBS]
            receipts = [delivery.entry["receipt"] for delivery in part]
            request = {"receipts": receipts} | (progress_fields(part, values) or {"check": True})
            try:
                call = Call("POST", f"{self._path}/extend", request, timeout)
                errors |= errors_of(part, run_blocking(self._client._attempt(call))[0]["results"])
            except Exception as error:
                errors |= dict.fromkeys(part, as_spillway_error(error))
        self._log([error for d, error in errors.items() if error.code not in LOST_CODES and d in self.held])
        return self._finish(values, errors)

    def _finish(self, values: Values, errors: Errors) -> bool:
        """Records the outcome of a request, and returns whether a value has to be sent again."""
        if not values:
            return False
        failed = {d: value for d, value in values.items() if d in errors and not is_permanent(errors[d])}
        with self._lock:
            self._unsent = failed | self._unsent
            for delivery, value in values.items():
                if delivery not in errors and delivery.progress == value and delivery not in self._unsent:
                    delivery.progress = None
        if failed:
            self._wake()
        return bool(failed)

    def _log(self, failures: list[SpillwayError]) -> None:
        """Warns once, until a request has succeeded again."""
        if failures and not self._is_failing:
            text = "%s: reporting progress or checking for cancellations failed: %s"
            log.warning(text, names_in(self._path), failures[0])
        self._is_failing = bool(failures)


def flush_progress(deliveries: Sequence[Delivery], cutoff: float = math.inf) -> None:
    """Works like `Reporter.flush` for deliveries of one subscription, which need not be a job queue's."""
    if reporter := next((delivery.reporter for delivery in deliveries if delivery.reporter), None):
        reporter.flush(deliveries, cutoff)


def last_progress_fields(deliveries: list[Delivery]) -> Json:
    """Returns the fields with which an ack carries the values that the server does not have."""
    return progress_fields(deliveries, {d: value for d in deliveries if (value := d.last_progress)})


def progress_fields(deliveries: list[Delivery], values: Values) -> Json:
    entries = [{"receipt": d.entry["receipt"], "value": json.loads(values[d])} for d in deliveries if d in values]
    return {"progress": entries} if entries else {}


def errors_of(deliveries: Sequence[Delivery], results: list[Json]) -> Errors:
    """Returns the errors among the results of receipts, and marks the cancelled jobs, which are no failures."""
    errors: Errors = {}
    for delivery, result in zip(deliveries, results, strict=True):
        error = result.get("error")
        if result.get("cancelled") or (error and error["code"] == JOB_CANCELLED):
            delivery.job_cancelled = True
        elif error:
            errors[delivery] = api_error(error)
    return errors
