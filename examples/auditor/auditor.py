"""Reviews the delayed messages of the topic `mail`, and reports those that were delivered without its approval.

docs/guides/auditor.md sets up the topic, and says when the auditor misses no message.
"""

import argparse
import asyncio
import hashlib
import logging
import os
import re
import sqlite3
import time
from datetime import timedelta

from spillway import AsyncClient, AsyncConsumer, ConflictError, DelayedMessage, Message, NotFoundError

TOPIC, SUBSCRIPTION = "mail", "audit"
MAX_LISTED_BYTES = 8 << 20
# An approval must outlast an outage of the auditor, or its message is reported afterwards.
KEEP_APPROVALS = timedelta(days=7)

log = logging.getLogger("auditor")


async def review(message: DelayedMessage) -> bytes | None:
    """Returns the body to deliver, or None to cancel the message. Put your own rules here."""
    if b"password" in message.body:
        return None
    return re.sub(rb"\b\d{12}(\d{4})\b", rb"****\1", message.body)  # masks card numbers


def fingerprint(message: DelayedMessage | Message, body: bytes) -> bytes:
    """Identifies a message by its content, because an edit keeps its ID, and it gets a new one when it is due."""
    fields = (message.created_at.isoformat(), message.key, sorted(message.headers.items()))
    return hashlib.sha256(ascii(fields).encode() + body).digest()


class Approvals:
    """The fingerprints of approved messages, in a file that outlasts a restart."""

    def __init__(self, path: str) -> None:
        self.db = sqlite3.connect(path, isolation_level=None)
        self.db.executescript("""
            PRAGMA journal_mode = WAL;
            CREATE TABLE IF NOT EXISTS approvals (fingerprint BLOB PRIMARY KEY, due REAL NOT NULL);
            CREATE INDEX IF NOT EXISTS approvals_by_due ON approvals (due);
        """)

    def __contains__(self, message: DelayedMessage | Message) -> bool:
        query = "SELECT 1 FROM approvals WHERE fingerprint = ?"
        return self.db.execute(query, [fingerprint(message, message.body)]).fetchone() is not None

    def add(self, message: DelayedMessage, body: bytes) -> None:
        row = fingerprint(message, body), message.visible_at.timestamp()
        self.db.execute("INSERT OR REPLACE INTO approvals VALUES (?, ?)", row)

    def prune(self) -> None:
        self.db.execute("DELETE FROM approvals WHERE due < ?", [time.time() - KEEP_APPROVALS.total_seconds()])


async def audit(client: AsyncClient, approvals: Approvals, message: DelayedMessage) -> str:
    """Reviews one message, applies the verdict, and returns the outcome."""
    if message.error:  # the next pass reads it again
        return "unreadable"
    if len(message.body) != message.size:  # the list omits large bodies
        return "skipped"
    body = await review(message)
    if body is None:
        return "cancelled" if await client.cancel_delayed(TOPIC, message.delayed_id) else "gone"
    # Approving the new body first is safe: after a crash or a failed edit, the old body is still unapproved.
    approvals.add(message, body)
    if body == message.body:
        return "approved"
    try:
        await client.edit_delayed(TOPIC, message.delayed_id, body=body, if_version=message.version)
    except (ConflictError, NotFoundError) as error:
        if error.code == "precondition_failed":
            return "changed"  # the next pass reviews the new version
        if error.code not in ("already_promoted", "delayed_not_found"):
            raise
        return "gone"  # it is due, replaced or cancelled
    return "edited"


async def run_passes(client: AsyncClient, approvals: Approvals, pause: float) -> None:
    while True:
        started = time.monotonic()
        # Always list from the start: a later send with a shorter delay would land behind a saved cursor.
        waiting = await client.list_delayed(TOPIC)
        for message in waiting:
            if not message.error and message in approvals:
                continue
            try:
                log.info("%s %s", await audit(client, approvals, message), message.delayed_id)
            except Exception:  # one message must not block the others, and the next pass retries it
                log.exception("failed %s", message.delayed_id)
        approvals.prune()
        log.info("pass over %d messages in %.2f s", len(waiting), time.monotonic() - started)
        await asyncio.sleep(pause)


async def main(state: str, pause: float) -> None:
    approvals = Approvals(state)

    async def report_if_missed(message: Message) -> None:
        if message.size > MAX_LISTED_BYTES or message not in approvals:
            log.warning("missed %s", message.id)

    endpoint = os.environ.get("SPILLWAY_ENDPOINT", "http://127.0.0.1:8080")
    async with AsyncClient(endpoint, token=os.environ.get("SPILLWAY_TOKEN")) as client, asyncio.TaskGroup() as tasks:
        passes = tasks.create_task(run_passes(client, approvals, pause))
        reporter = AsyncConsumer(client, TOPIC, SUBSCRIPTION, report_if_missed)
        reporter.stop_on_signals()
        await reporter.run()
        passes.cancel()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--state", default="auditor.db", help="the SQLite file of approvals")
    parser.add_argument("--pause", type=float, default=10, help="seconds between passes")
    arguments = parser.parse_args()
    logging.basicConfig(format="%(message)s")
    log.setLevel(logging.INFO)
    asyncio.run(main(arguments.state, arguments.pause))
