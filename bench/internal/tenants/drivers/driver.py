"""What the Python drivers share: the jobs, the handler, and the protocol that ../protocol.go describes."""

import base64
import json
import os
import platform
import random
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TypedDict


class Job(TypedDict):
    id: int
    tenant: str
    turn: int
    padding: str


class Scheduled(TypedDict):
    id: int
    tenant: int
    turn: int
    due: float


class Request(TypedDict):
    ask: str
    jobs: list[Scheduled]
    begin: float


@dataclass(slots=True)
class Execution:
    id: int
    start: float
    end: float | None = None


@dataclass
class System:
    versions: list[str]
    store: Callable[[list[Job]], object]
    """Returns once the jobs are stored."""
    submit: Callable[[Job], Callable[[], object]]
    """Begins a submit, and returns a function that waits until the job is stored."""
    unfinished: Callable[[], int]
    work: Callable[[], object]
    """Starts to call `handle` in other threads."""


settings = json.loads(os.environ["WORKER_SETTINGS"])
is_worker = sys.argv[1] == "work"
journal: list[Execution] = []
# Appending needs no lock, unlike a counter.
ended: list[int] = []
frozen = threading.Event()


def handle(job: Job) -> None:
    execution = Execution(job["id"], time.monotonic())
    journal.append(execution)
    time.sleep(settings["work"])
    # The end is recorded before the test, so a handler that returns is always in the frozen journal.
    execution.end = time.monotonic()
    if frozen.is_set():
        threading.Event().wait()
    if job["id"] >= settings["flood"]:
        ended.append(job["id"])


def to_job(scheduled: Scheduled) -> Job:
    padding = base64.b64encode(random.randbytes(settings["padding"] * 3 // 4)).decode()
    return {
        "id": scheduled["id"],
        "tenant": f"tenant-{scheduled['tenant']}",
        "turn": scheduled["turn"],
        "padding": padding,
    }


def submit_when_due(system: System, request: Request) -> list[float]:
    times, waits = [], []
    for scheduled in request["jobs"]:
        job = to_job(scheduled)
        early = request["begin"] + scheduled["due"] - time.monotonic()
        if early > 0:
            time.sleep(early)
        times.append(time.monotonic())
        waits.append(system.submit(job))
    for wait in waits:
        wait()
    return times


def freeze() -> list[dict[str, float]]:
    frozen.set()
    executions, now = journal.copy(), time.monotonic()
    ends = [(execution, execution.end) for execution in executions]
    return [{"id": e.id, "start": e.start, "end": end or now, "running": end is None} for e, end in ends]


def answer(system: System, request: Request) -> dict[str, object]:
    match request["ask"]:
        case "version":
            return {"version": ", ".join([*system.versions, f"Python {platform.python_version()}"])}
        case "store":
            system.store([to_job(scheduled) for scheduled in request["jobs"]])
            return {}
        case "submit":
            return {"submitted": submit_when_due(system, request)}
        case "unfinished":
            return {"unfinished": system.unfinished()}
        case "work":
            system.work()
            return {}
        case "progress":
            return {"first": journal[0].start if journal else 0, "ended": len(ended)}
        case "freeze":
            return {"journal": freeze()}
        case other:
            raise ValueError(f"there is no request {other}")


def serve(system: System) -> None:
    # A normal exit would wait for the handlers' threads, and the benchmark for its reply.
    try:
        for line in sys.stdin:
            print(json.dumps(answer(system, json.loads(line))), flush=True)
    except Exception as error:
        sys.excepthook(type(error), error, error.__traceback__)
        os._exit(1)
    os._exit(0)
