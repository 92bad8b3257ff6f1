"""Runs the jobs until it gets SIGTERM or Ctrl-C."""

import logging
import time
from collections.abc import Callable

from django.conf import settings
from django.core.management.base import BaseCommand
from django.db import OperationalError, close_old_connections, connection, reset_queries

from shop import jobs
from spillway import Client, Consumer, Message, Postpone

log = logging.getLogger(__name__)


def with_database(message: Message, call_next: Callable[[Message], object]) -> object:
    """Does for each job what Django does for each request. Otherwise a thread would keep a broken connection."""
    reset_queries()
    if error := connect():
        # The consumer extends the claim meanwhile. Releasing the job instead would use up its customer's rate limit,
        # because every delivery counts against that.
        log.warning("a job waits because the database is unavailable: %s", error)
        while error:
            time.sleep(1)
            if message.stopping or message.cancelled:
                raise Postpone(0) from error  # the job is not at fault, so it keeps its attempts
            error = connect()
    return call_next(message)


def connect() -> OperationalError | None:
    """Validates the thread's connection, or opens a new one. Returns the error if the database is unavailable."""
    close_old_connections()
    try:
        connection.cursor().close()
    except OperationalError as error:
        return error
    return None


class Command(BaseCommand):
    help = "Sends the shop's mail."

    def handle(self, *args: object, **options: object) -> None:
        with Client(settings.SPILLWAY_ENDPOINT, token=settings.SPILLWAY_TOKEN) as client:
            worker = Consumer(client, jobs.TOPIC, "send", jobs.handle, concurrency=4, middleware=[with_database])
            worker.stop_on_signals()
            worker.run()
