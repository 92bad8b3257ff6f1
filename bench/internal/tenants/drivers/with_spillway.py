"""Drives a job queue of Spillway through the Python SDK, with threads."""

import threading
from collections.abc import Callable

from driver import Job, System, handle, serve, settings

from spillway import Client, Producer

client = Client(settings["url"])
if settings["ordered"]:
    queue = client.job_queue("jobs", ordering="key")
elif settings["limit"]:
    queue = client.job_queue("jobs", max_in_flight_per_key=settings["limit"])
else:
    queue = client.job_queue("jobs")
# `queue.submit` is a producer's send followed by a wait. Calling it from several threads would lose the jobs' order.
producer = Producer(client, queue.name)


def submit(job: Job) -> Callable[[], object]:
    return producer.send_json(job, key=job["tenant"]).result


def store(jobs: list[Job]) -> None:
    for wait in [submit(job) for job in jobs]:
        wait()


def unfinished() -> int:
    status = queue.status()
    return status["waiting"] + status["running"]


def work() -> None:
    worker = queue.worker(lambda message: handle(message.json()), concurrency=settings["handlers"])
    threading.Thread(target=worker.run).start()


serve(System([], store, submit, unfinished, work))
