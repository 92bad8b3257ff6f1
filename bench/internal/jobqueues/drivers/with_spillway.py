"""Drives a job queue of Spillway through the Python SDK, with threads."""

import sys

from driver import Job, Sender, handle, serve, settings

from spillway import Client, Message

queue = Client(settings["url"]).job_queue("jobs")


def handler(message: Message) -> object:
    return handle(message.json(), message.attempt == 1)


def round_trip(job: Job) -> tuple[object, bool]:
    result = queue.submit(job).result()
    return result and result.json(), False


def unfinished() -> int:
    status = queue.status()
    return status["waiting"] + status["running"]


if sys.argv[1] == "work":
    queue.worker(handler, concurrency=settings["concurrency"]).run()
else:
    serve(Sender(queue.submit, round_trip, unfinished))
