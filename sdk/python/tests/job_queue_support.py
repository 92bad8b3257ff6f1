"""A job queue for a test, and its workers."""

import asyncio
from typing import Any
from unittest.mock import patch

from trigger_support import Handle, TriggerSupport

from spillway import Job
from support import Awaited, Reply
from timing import eventually


class JobQueueSupport(TriggerSupport):
    subscription = "workers"

    async def open(self, **settings: object) -> None:
        self.plain_topic, self.topic = self.topic, f"{self.topic}.jobs"
        self.queue = await self.admin.job_queue(self.topic, **{"visibility_timeout": 600} | settings)
        self.outside = (await asyncio.to_thread(self.enterContext(self.direct()).job_queue, self.topic)).job

    async def submit(self, body: object = "job", **options: object) -> Job:
        """Returns the job as another process sees it, which does not use the proxy."""
        return self.outside((await Awaited(self.queue).submit(body, **options)).id)

    def own(self, job: Job) -> Any:  # noqa: ANN401
        return Awaited(self.queue.job(job.id))

    def consumer(self, handler: Handle, **options: object) -> Any:  # noqa: ANN401
        return self.queue.worker(self.handler(handler), **{"wait": 0.05, "handle_signals": False} | options)

    async def until_status(self, job: Job, **expected: object) -> None:
        await eventually(Awaited(job).status, lambda status: expected.items() <= vars(status).items())

    def bill_requests(self) -> None:
        """Makes the server look like one on Lambda, where workers do not poll for cancellations."""

        def relay(request: Any, body: bytes) -> Reply:  # noqa: ANN401
            status, headers, reply = request.ask_server(body)
            return status, headers | {"Spillway-Features": "results, jobs"}, reply

        self.proxy.relay = relay

    def check_often(self) -> None:
        """Makes workers learn of a cancel soon."""
        self.enterContext(patch("spillway._handling.progress.CANCEL_CHECK_INTERVAL", 0.02))

    def delay_reports(self) -> None:
        """Leaves progress to extensions and flushes."""
        self.enterContext(patch("spillway._handling.progress.Reporter._loop"))

    def results_sent(self) -> list[Any]:
        return [result for ack in self.proxy.bodies("ack") for result in ack.get("results", [])]
