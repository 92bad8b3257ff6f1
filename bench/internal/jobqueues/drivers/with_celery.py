"""Drives Celery on Redis."""

import sys
from importlib.metadata import version

from celery import Celery, Task
from celery.exceptions import TimeoutError as WaitTimeoutError
from driver import Job, Sender, handle, serve, settings
from redis import Redis

app = Celery("with_celery", broker=settings["url"], backend=settings["url"])
app.conf.update(task_acks_late=settings["acks_late"], broker_pool_limit=200)


@app.task(name="job", bind=True, ignore_result=True, autoretry_for=(RuntimeError,), default_retry_delay=1)
def run_job(task: Task[[Job], None], job: Job) -> None:
    handle(job, task.request.retries == 0)


@app.task(name="awaited")
def run_awaited(job: Job) -> object:
    return handle(job, True)


def round_trip(job: Job) -> tuple[object, bool]:
    # The Redis backend subscribes to the result before it sends the task, so `get` does not poll.
    pending = run_awaited.delay(job)
    while True:
        try:
            return pending.get(timeout=5), False
        except WaitTimeoutError:
            if pending.ready():
                return pending.get(), True


def work() -> None:
    # For this load, threads are at least as fast as gevent and prefork.
    pool = ["--pool=threads", f"--concurrency={settings['concurrency']}"]
    app.worker_main(["worker", *pool, "--without-gossip", "--without-mingle", "--without-heartbeat"])


def produce() -> None:
    redis = Redis.from_url(settings["url"])

    def unfinished() -> int:
        counts = redis.pipeline()
        counts.llen("celery")
        counts.hlen("unacked")
        return sum(counts.execute())

    sender = Sender(run_job.delay, round_trip, unfinished)
    serve(sender, f"Celery {version('celery')}", f"Redis {redis.info()['redis_version']}")


if __name__ == "__main__":
    {"work": work, "send": produce}[sys.argv[1]]()
