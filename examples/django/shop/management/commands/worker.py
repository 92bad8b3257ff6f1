"""Runs the jobs until it gets SIGTERM or Ctrl-C."""

import logging
import signal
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
    close_old_connections()
    try:
        connection.cursor().close()  # validates the connection, or opens a new one
    except OperationalError as error:
        # The job is not at fault, so an outage of any length uses up none of its attempts.
        log.warning("postponing a job because the database is unavailable: %s", error)
        raise Postpone(5) from error
    return call_next(message)


class Command(BaseCommand):
    help = "Sends the shop's mail."

    def handle(self, *args: object, **options: object) -> None:
        with Client(settings.SPILLWAY_ENDPOINT, token=settings.SPILLWAY_TOKEN) as client:
            worker = Consumer(client, jobs.TOPIC, "send", jobs.handle, concurrency=4, middleware=[with_database])
            signal.signal(signal.SIGTERM, lambda *_: worker.stop())
            worker.run()
