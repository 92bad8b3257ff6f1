"""Drives Celery on Redis."""

import sys
from importlib.metadata import version

from celery import Celery, Task
from driver import Job, handle, serve, settings
from redis import Redis

app = Celery("with_celery", broker=settings["url"])
app.conf.update(task_ignore_result=True, task_acks_late=settings["acks_late"], broker_pool_limit=32)


@app.task(name="job", bind=True, autoretry_for=(RuntimeError,), default_retry_delay=1)
def run_job(task: Task[[Job], None], job: Job) -> None:
    handle(job, task.request.retries == 0)


def work() -> None:
    # For this load, threads are at least as fast as gevent and prefork.
    pool = ["--pool=threads", f"--concurrency={settings['concurrency']}"]
    app.worker_main(["worker", *pool, "--without-gossip", "--without-mingle", "--without-heartbeat"])


def produce() -> None:
    redis = Redis.from_url(settings["url"])

    def send(jobs: list[Job]) -> None:
        # Celery has no call that sends several tasks at once. Like its `group`, this sends them over one connection.
        with app.producer_or_acquire() as producer:
            for job in jobs:
                run_job.apply_async((job,), producer=producer)

    def unfinished() -> int:
        counts = redis.pipeline()
        counts.llen("celery")
        counts.hlen("unacked")
        return sum(counts.execute())

    serve(send, unfinished, f"Celery {version('celery')}", f"Redis {redis.info()['redis_version']}")


if __name__ == "__main__":
    {"work": work, "send": produce}[sys.argv[1]]()
