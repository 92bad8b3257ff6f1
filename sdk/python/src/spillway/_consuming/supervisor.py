"""The life of a consumer: starting, watching the handlers, and stopping.

Everything except the handlers runs in daemon threads, also with asyncio. A handler that blocks the event loop therefore
delays no ack, extension or release, and a stop can leave a hung request behind.
"""

import math
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Protocol

from .._api.base import SETTINGS_MEDIA_TYPE, BaseClient, ThreadedView, log, names_in, subscription_route
from .._handling.attempts import Invoke
from .._handling.secrets import mask
from .._handling.workers import StoppedError, Workers
from .._runtime import Wakeup, run_blocking, start_thread
from ..errors import SpillwayError, new_error
from ..types import Json
from .dispatch import Dispatcher
from .health import Health, RequestStatus, State
from .settings import Settings

STOP_TIMEOUT = 10  # how long a consumer that stops keeps trying to acknowledge and release its messages
CANCEL_GRACE = 2  # how long a stop waits for the handlers that it has cancelled
STOP_TICK, MAX_STOP_TICK = 0.01, 0.1  # the tick grows, because a stop may take hours


class Run(Protocol):
    """What a consumer needs from a Supervisor, or from a group of them."""

    def run(self) -> None: ...

    def stop(self) -> None: ...

    def abort(self) -> None: ...

    def abandon(self) -> None: ...

    def health(self) -> Health: ...


class Supervisor:
    """One run of a consumer. Its public methods take no lock, because a signal handler may call them."""

    def __init__(self, client: BaseClient, settings: Settings, invoke: Invoke, workers: Workers) -> None:
        self._client, self._settings, self._invoke, self._workers = client, settings, invoke, workers
        self._view = ThreadedView(client)
        self._path = subscription_route(settings.topic, settings.subscription)
        self._status, self._wakeup = RequestStatus(), Wakeup()
        self._dispatcher: Dispatcher | None = None
        self._stopping = self._abandoned = self._ended = False
        self._error: BaseException | None = None

    def run(self) -> None:
        try:
            if config := self._read_config():
                self._consume(config)
        except BaseException as error:
            self._error = error
            # An application that runs the consumer as a background task may never look at its result.
            log.error("%s: the consumer has failed: %s", names_in(self._path), mask(f"{type(error).__name__}: {error}"))
            raise
        finally:
            self._ended = True

    def stop(self, *, excuses: bool = True) -> None:
        """Starts no further handler, and lets the running ones finish."""
        self._stopping = True
        if self._dispatcher:
            self._dispatcher.stop(excuses=excuses)
        self._wakeup.set()

    def abort(self) -> None:
        """Stops, and cancels the running handlers."""
        self.stop()
        if self._dispatcher:
            self._dispatcher.aborted = True

    def abandon(self) -> None:
        """Aborts, and waits for neither handlers nor requests."""
        self.abort()
        self._abandoned = True

    def health(self) -> Health:
        active, waiting = self._dispatcher.counts() if self._dispatcher else (0, 0)
        return Health(self._state(), self._error or self._status.last_error, active, waiting)

    def _state(self) -> State:
        dispatcher = self._dispatcher
        if self._ended:
            return "failed" if self._error else "stopped"
        if self._stopping or (dispatcher and dispatcher.stopping):
            return "stopping"
        if dispatcher and dispatcher.is_stalled():
            return "stalled"
        if self._status.failing:
            return "retrying"
        return "running" if dispatcher else "not_started"

    def _read_config(self) -> Json | None:
        """Returns the subscription's settings, or None after a stop."""

        def before_retry(error: SpillwayError) -> None:
            if self._stopping:
                raise StoppedError
            if not self._status.failing:
                self._view._log_retry("reading the subscription", error)
            self._status.fail("start", error)

        if self._stopping:
            return None
        headers = {"Accept": SETTINGS_MEDIA_TYPE}
        request = start_thread(lambda: run_blocking(self._view._call("GET", self._path, None, before_retry, headers)))
        request.add_done_callback(lambda _: self._wakeup.set())
        while not request.done() and not self._stopping:
            self._wakeup.wait()
        if self._stopping:
            return None
        config: Json | None = request.result().get("config")
        if not config:
            raise new_error("http_error", f"{self._view._endpoints.current} did not respond with a subscription")
        self._status.clear("start")
        return config

    def _new_dispatcher(self, config: Json) -> Dispatcher:
        return Dispatcher(
            self._client, self._view, self._settings, config, self._invoke, self._workers, self._status, self._wakeup
        )

    def _stop_workers(self) -> None:
        self._workers.stop()

    def _consume(self, config: Json) -> None:
        self._dispatcher = dispatcher = self._new_dispatcher(config)
        if self._stopping:
            dispatcher.stop()
        claims = dispatcher.claims
        dispatcher.join_isolation()
        try:
            for loop in (claims.ack_loop, claims.results.loop, claims.release_loop, claims.extend_loop):
                start_loop(dispatcher, loop)
            claiming = start_loop(dispatcher, dispatcher.claim_loop)
            while not dispatcher.stopping:
                next_check = dispatcher.check()
                self._wakeup.wait(next_check)
            dispatcher.stop_event.set()
            dispatcher.release_waiting()
            claims.reporter.hurry()
            start_loop(dispatcher, claims.excuse_loop)
            if self._settings.drain_timeout is not None:
                claims.results.stop()
            start_thread(claims.end_poll)
            self._stop_workers()
            self._drain(dispatcher)
            self._finish_requests(dispatcher, claiming)
        finally:
            dispatcher.stop()
            dispatcher.leave_isolation()
            claims.close()
        if dispatcher.error:
            raise dispatcher.error

    def _drain(self, dispatcher: Dispatcher) -> None:
        """Waits for the running handlers, and cancels them after `drain_timeout`."""
        timeout = self._settings.drain_timeout
        cancel_at = time.monotonic() + (math.inf if timeout is None else timeout)
        self._wait_until(dispatcher, dispatcher.is_idle, cancel_at)
        if dispatcher.is_idle():
            return
        log.warning("%s: cancelling the handlers that are still running", names_in(self._path))
        dispatcher.aborted = True
        dispatcher.check()
        self._wait_until(dispatcher, dispatcher.is_idle, time.monotonic() + CANCEL_GRACE)
        dispatcher.abandon_handlers()

    def _finish_requests(self, dispatcher: Dispatcher, claiming: Future[None]) -> None:
        """Waits for the last acks and releases, and for the open claim, which may still return messages."""
        claims = dispatcher.claims
        deadline = time.monotonic() + STOP_TIMEOUT
        if poll := claims.open_poll:
            deadline = max(deadline, poll.ends + STOP_TIMEOUT / 2)
        claims.flush_acks()
        self._wait_until(dispatcher, lambda: claiming.done() and not claims.held, deadline)
        if self._settings.drain_timeout is None:
            self._wait_until(dispatcher, lambda: dispatcher.aborted or not claims.has_finished_work(), math.inf)
        if claims.held:
            text = "%s: stopped without a response from the server: the claims of %d messages are left to expire"
            log.warning(text, names_in(self._path), len(claims.held))
        elif claiming.done():
            claims.close()
            run_blocking(self._view._runtime.close())

    def _wait_until(self, dispatcher: Dispatcher, condition: Callable[[], bool], deadline: float) -> None:
        tick = STOP_TICK
        while not condition() and not self._abandoned and time.monotonic() < deadline:
            dispatcher.check()
            self._wakeup.wait(tick)
            tick = min(tick * 1.01, MAX_STOP_TICK)


def start_loop(dispatcher: Dispatcher, loop: Callable[[], None]) -> Future[None]:
    """Runs a loop in a thread. If the loop raises, the consumer fails."""

    def run() -> None:
        try:
            loop()
        except BaseException as error:
            dispatcher.fail(error)

    return start_thread(run)
