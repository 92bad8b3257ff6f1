"""Drives a queue of DBOS. A tenant has one or more partitions, which share its limit and take its jobs in turn."""

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version

from dbos import DBOS, DBOSClient, EnqueueOptions
from driver import Job, System, handle, is_worker, serve, settings
from sqlalchemy import create_engine, text

QUEUE, APPLICATION, VERSION = "jobs", "bench", "1"
POOL_SIZE = 20


@DBOS.workflow(name="job")
def run_job(job: Job) -> None:
    handle(job)


# Without a key, DBOS contacts neither Conductor nor its licence server.
DBOS(
    config={
        "name": APPLICATION,
        "application_version": VERSION,
        "executor_id": str(os.getpid()),
        "system_database_url": settings["url"].replace("postgres://", "postgresql://"),
        "db_engine_kwargs": {"pool_pre_ping": False},
        "enable_otlp": False,
        "log_level": "WARNING",
    }
)
DBOS.launch()
if not is_worker:
    # The sender has created the tables, and must not run jobs.
    DBOS.destroy()

engine = create_engine(settings["url"].replace("postgres://", "postgresql+psycopg://"), pool_size=POOL_SIZE)
client = DBOSClient(system_database_engine=engine, application_name=APPLICATION)
submitters = ThreadPoolExecutor(POOL_SIZE)


def options_of(job: Job) -> EnqueueOptions:
    options: EnqueueOptions = {"workflow_name": "job", "queue_name": QUEUE, "app_version": VERSION}
    if settings["limit"]:
        options["queue_partition_key"] = f"{job['tenant']}/{job['turn'] % settings['partitions']}"
    return options


def store(jobs: list[Job]) -> None:
    with engine.begin() as connection:
        for job in jobs:
            client.enqueue_in_transaction(connection, options_of(job), job)
        # Autovacuum would do this within a minute. Until then, DBOS's queries have much slower plans.
        connection.execute(text("ANALYZE dbos.workflow_status"))


def submit(job: Job) -> Callable[[], object]:
    return submitters.submit(client.enqueue, options_of(job), job).result


def unfinished() -> int:
    query = text("SELECT count(*) FROM dbos.workflow_status WHERE status IN ('ENQUEUED', 'PENDING')")
    with engine.connect() as connection:
        return int(connection.execute(query).scalar_one())


def work() -> None:
    DBOS.register_queue(
        QUEUE,
        worker_concurrency=settings["handlers"],
        partition_concurrency=settings["limit"] // settings["partitions"] or None,
        polling_interval_sec=0.01,
    )


serve(System([f"DBOS {version('dbos')}"], store, submit, unfinished, work))
