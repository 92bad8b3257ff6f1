"""The settings and the output that both Python workers share. See README.md."""

import json
import os
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from spillway import AsyncConsumer, Consumer, DeadLetter, Message, Postpone, Retry, SpillwayError

POLL_INTERVAL = 0.05
MIB = 1 << 20
settings: dict[str, Any] = json.loads(os.environ["WORKER_SETTINGS"])


class HookError(Exception):
    pass


def emit(line: str) -> None:
    """Prints a line in one write, so that the lines of several threads do not mix."""
    sys.stdout.write(line + "\n")


def select_settings(*names: str) -> dict[str, Any]:
    return {name: settings[name] for name in names if name in settings}


def consumer_options() -> dict[str, Any]:
    return select_settings("concurrency", "max_messages", "wait", "timeout", "drain_timeout")


def client_options() -> dict[str, Any]:
    options = select_settings("retry_for", "stall_timeout")
    if "token_file" in settings:
        options["sign"] = sign
    if "throwing_hooks" in settings:
        options["on_warning"] = throwing_hook
    return options


def queue_settings(limit: str, ordering: str) -> dict[str, Any]:
    return {"max_in_flight_per_key": int(limit), "ordering": ordering}


def upload_options() -> dict[str, Any]:
    """Returns the options for sending one file."""
    printed = 0

    def on_progress(done: int, total: int) -> None:
        nonlocal printed
        if done == total or done - printed >= MIB:
            printed = done
            emit(f"progress {done} {total}")

    return select_settings("content_type") | {"on_progress": on_progress}


@contextmanager
def reporting_download(message: Message) -> Iterator[None]:
    if message.content_type:
        emit(f"type {message.content_type}")
    try:
        yield
    except SpillwayError as error:
        emit(f"failed {error}")
        raise


def sign(*_: object) -> dict[str, str]:
    try:
        return {"Authorization": "Bearer " + Path(settings["token_file"]).read_text()}
    except OSError:
        emit("token refresh failed")
        raise


def throwing_hook(_: object) -> None:
    raise HookError


def query(message: Message) -> dict[str, str]:
    return {"id": message.id, "key": message.key.decode(), "attempt": str(message.attempt)}


def raise_for_response(status: int, headers: Mapping[str, str]) -> None:
    if "Dead-Letter" in headers:
        raise DeadLetter(headers["Dead-Letter"])
    if "Postpone" in headers:
        raise Postpone(float(headers["Postpone"]))
    if "Retry-After" in headers:
        raise Retry(float(headers["Retry-After"]))
    if status != 200:
        raise ValueError(f"status {status}")


def block(message: Message) -> None:
    emit(f"handling {message.key.decode()}")
    if seconds := float(message.body):
        time.sleep(seconds)


@contextmanager
def reporting_flush() -> Iterator[None]:
    try:
        yield
    except SpillwayError:
        emit("flush failed")
    else:
        emit("flush succeeded")


@contextmanager
def reporting_health(consumer: Consumer | AsyncConsumer) -> Iterator[None]:
    if "health" not in settings:
        yield
        return
    finished = threading.Event()

    def monitor() -> None:
        while not finished.wait(POLL_INTERVAL):
            emit_health(consumer)

    emit_health(consumer)
    thread = threading.Thread(target=monitor)
    thread.start()
    try:
        yield
    finally:
        finished.set()
        thread.join()
        emit_health(consumer)


def emit_health(consumer: Consumer | AsyncConsumer) -> None:
    health = consumer.health()
    fields = {
        "state": health.state,
        "healthy": health.healthy,
        "active": health.active,
        "waiting": health.waiting,
        "hasError": health.error is not None,
    }
    emit("health " + json.dumps(fields))
