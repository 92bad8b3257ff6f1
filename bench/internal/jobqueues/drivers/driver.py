"""What the Python drivers share: the jobs, the handler, and the protocol that ../driver.go describes."""

import base64
import itertools
import json
import os
import platform
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import TypedDict


class Job(TypedDict):
    id: int
    awaited: bool
    padding: str


class Load(TypedDict):
    callers: int
    seconds: float
    awaited: bool


@dataclass
class Sender:
    send: Callable[[Job], object]
    """Returns once the job is stored."""
    round_trip: Callable[[Job], tuple[object, bool]]
    """Returns a job's result, and whether its notification was lost."""
    unfinished: Callable[[], int]


settings = json.loads(os.environ["WORKER_SETTINGS"])
journal = os.open(settings["journal"], os.O_WRONLY | os.O_APPEND)
sent_ids, awaited_ids = itertools.count(), itertools.count()


def result_of(job: Job) -> dict[str, object]:
    return {"id": job["id"], "tail": job["padding"][-16:]}


def handle(job: Job, is_first_attempt: bool) -> dict[str, object] | None:
    time.sleep(settings["work"])
    if job["awaited"]:
        return result_of(job)
    if is_first_attempt and job["id"] % settings["fail_every"] == 0:
        raise RuntimeError("a planned failure")
    os.write(journal, f'{{"id": {job["id"]}, "end": {time.monotonic()}}}\n'.encode())
    return None


def new_job(awaited: bool) -> Job:
    padding = base64.b64encode(random.randbytes(settings["padding"] * 3 // 4)).decode()
    return {"id": next(awaited_ids if awaited else sent_ids), "awaited": awaited, "padding": padding}


def apply(sender: Sender, load: Load) -> list[dict[str, float]]:
    calls: list[dict[str, float]] = []
    start = time.monotonic()

    def call() -> None:
        job, lost = new_job(load["awaited"]), False
        begin = time.monotonic()
        if job["awaited"]:
            result, lost = sender.round_trip(job)
            if result != result_of(job):
                raise RuntimeError(f"job {job['id']} has the wrong result {result!r}")
        else:
            sender.send(job)
        calls.append({"begin": begin - start, "end": time.monotonic() - start, "lost": lost})

    def repeat() -> None:
        call()
        while time.monotonic() < start + load["seconds"]:
            call()

    with ThreadPoolExecutor(max(1, load["callers"])) as pool:
        for caller in [pool.submit(repeat) for _ in range(load["callers"])]:
            caller.result()
    return calls


def serve(sender: Sender, *versions: str) -> None:
    version = ", ".join([*versions, f"Python {platform.python_version()}"])
    for line in sys.stdin:
        calls = apply(sender, json.loads(line))
        print(json.dumps({"calls": calls, "unfinished": sender.unfinished(), "version": version}), flush=True)
