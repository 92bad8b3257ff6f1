"""Performs the requests that ../caller.go describes with the Python SDK."""

import asyncio
import functools
import itertools
import json
import sys
import time
from pathlib import Path
from typing import Any

from spillway import AsyncClient, Client, Message

type Request = dict[str, Any]

connect = functools.cache(Client)


def size_of(result: Message | None, request: Request) -> int:
    assert result
    if not request["transfer"]:
        return len(result.body)
    result.save(request["file"])
    return Path(request["file"]).stat().st_size


def read_body(request: Request) -> Path | bytes:
    path = Path(request["file"])
    return path if request["transfer"] else path.read_bytes()


def work(request: Request) -> None:
    result, handled = read_body(request), itertools.count(1)

    def handler(message: Message) -> Path | bytes:
        for _ in range(request["reports"]):
            message.progress(request["progress"])
        if next(handled) == request["count"]:
            worker.stop()
        return result

    worker = connect(request["url"]).job_queue(request["queue"]).worker(handler, concurrency=1, handle_signals=False)
    worker.run()


async def wait(request: Request) -> list[object]:
    async with AsyncClient(request["url"]) as client:
        queue = await client.job_queue(request["queue"])
        results = await asyncio.gather(*(queue.job(id).result() for id in request["ids"]))
        return [size_of(result, request) for result in results]


def perform(request: Request) -> list[object]:
    if request["op"] == "wait":
        return asyncio.run(wait(request))
    if request["op"] == "work":
        work(request)
        return []
    queue = connect(request["url"]).job_queue(request["queue"])
    if request["op"] == "submit":
        body = read_body(request)
        return [queue.submit(body).id for _ in range(request["count"])]
    jobs = map(queue.job, request["ids"])
    if request["op"] == "status":
        return [job.status().state for job in jobs]
    if request["op"] == "cancel":
        return [job.cancel().state for job in jobs]
    return [size_of(job.result(), request) for job in jobs]


for line in sys.stdin:
    before = time.process_time()
    values = [str(value) for value in perform(json.loads(line))]
    print(json.dumps({"values": values, "cpu": time.process_time() - before}), flush=True)
