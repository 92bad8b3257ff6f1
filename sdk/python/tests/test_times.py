"""Every time takes a datetime, and every duration a timedelta."""

import inspect
import re
import unittest
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, timezone
from typing import TypeAliasType, get_args, get_type_hints, is_typeddict

import spillway
from spillway import ConflictError, Message, aread, read, testing
from spillway._sending.futures import SendFuture
from support import Awaited, both_flavors

MINUTE = timedelta(minutes=1)
TIME_NAME = re.compile(r"\.(\w+_at|\w+_time|at|before|from|since|start|until|seek\.to)$")
# The SDK builds these objects itself, so their constructors take no input from an application.
RESULTS = (spillway.SpillwayError, spillway.Health, Message, testing.Outcome)


def public_functions() -> Iterator[tuple[str, object]]:
    for module in (spillway, testing):
        for name in module.__all__:
            value = getattr(module, name)
            if inspect.isfunction(value):
                yield name, value
            elif inspect.isclass(value):
                for member, function in inspect.getmembers(value, inspect.isfunction):
                    if not member.startswith("_") or (member == "__init__" and not issubclass(value, RESULTS)):
                        yield f"{name}.{member}", function


def leaf_types(path: str, hint: object) -> Iterator[tuple[str, object]]:
    """Yields the types that an annotation is made of, each with the path of its field."""
    if isinstance(hint, TypeAliasType):
        yield from leaf_types(path, hint.__value__)
    elif is_typeddict(hint):
        for name, field in get_type_hints(hint).items():
            yield from leaf_types(f"{path}.{name}", field)
    elif get_args(hint):
        for argument in get_args(hint):
            yield from leaf_types(path, argument)
    else:
        yield path, hint


class AnnotationsTest(unittest.TestCase):
    def setUp(self) -> None:
        self.inputs = [
            leaf
            for name, function in public_functions()
            for parameter in inspect.signature(function).parameters.values()
            for leaf in leaf_types(f"{name}.{parameter.name}", parameter.annotation)
        ]

    def accepting(self, kind: type) -> set[str]:
        return {path for path, hint in self.inputs if hint is kind}

    def test_every_duration_takes_a_timedelta(self) -> None:
        durations = {path for path in self.accepting(float) if not path.endswith(".backoff_jitter")}
        self.assertIn("Client.create_topic.config.retention.age", durations)
        self.assertEqual(self.accepting(timedelta), durations)

    def test_every_time_takes_a_datetime(self) -> None:
        times = {path for path, _ in self.inputs if TIME_NAME.search(path)}
        self.assertIn("AsyncClient.start_redrive.request.filter.until", times)
        self.assertEqual(self.accepting(datetime), times)


class Times:
    async def test_settings(self) -> None:
        modified = datetime.fromisoformat((await self.admin.get_topic(self.topic))["modified_at"])
        topic = await self.admin.update_topic(self.topic, if_modified_at=modified, retention={"age": timedelta(days=2)})
        self.assertEqual(topic["config"]["retention"]["age"], 172_800)
        subscription = await self.admin.create_subscription(self.topic, "s", backoff=(MINUTE / 120, 2, MINUTE))
        self.assertEqual(subscription["config"]["backoff"], [0.5, 2, 60])
        schedule = await self.admin.set_schedule(self.topic, "s", interval=60 * MINUTE, message={"ttl": MINUTE})
        self.assertEqual((schedule["interval"], schedule["message"]["ttl"]), (3600, 60))

    async def test_positions(self) -> None:
        await self.fill("a")
        now = datetime.now(timezone(timedelta(hours=5)))
        for at, count in [(now - 60 * MINUTE, 1), (now + 60 * MINUTE, 0)]:
            created = await self.admin.create_subscription(self.topic, f"s{count}", start=at)
            moved = await self.admin.seek(self.topic, "s", at, skip_unfinished=True)
            if self.threaded:
                messages = list(read(self.client, self.topic, at))
            else:
                messages = [message async for message in aread(self.client, self.topic, at)]
            self.assertEqual([created["status"]["ready"], moved["status"]["ready"], len(messages)], [count] * 3)

    async def test_a_seek_keeps_unfinished_messages(self) -> None:
        await self.fill("a")
        with self.assertRaisesRegex(ConflictError, "skip_unfinished") as refused:
            await self.admin.seek(self.topic, "s", 1)
        self.assertEqual(refused.exception.code, "unfinished_messages")

    async def test_a_naive_time_is_rejected(self) -> None:
        with self.assertRaisesRegex(ValueError, "time zone"):
            await self.admin.start_redrive(self.topic, filter={"until": datetime.now(UTC).replace(tzinfo=None)})

    async def test_a_duration_is_not_taken_for_an_offset(self) -> None:
        await self.fill("a", "b")
        second = timedelta(seconds=1)
        for call in [
            self.admin.truncate_topic(self.topic, second),
            self.admin.fork_topic(self.topic, f"{self.topic}-fork", at=second),
            self.admin.create_subscription(self.topic, "new", start=second),
            self.admin.seek(self.topic, "s", second),
        ]:
            with self.assertRaisesRegex(TypeError, "must be a position"):
                await call

    async def test_options_of_clients_producers_and_consumers(self) -> None:
        self.assertEqual(self.connect(self.proxy.url, retry_for=MINUTE).retry_for, 60)
        self.client.retry_for = MINUTE
        await self.result(self.producer(linger=timedelta(milliseconds=1)).send("a"))
        await self.fill(start="earliest")
        bodies = []

        async def handle(message: Message) -> None:
            bodies.append(message.body)

        consumer = self.consumer(handle, wait=timedelta(milliseconds=50), timeout=MINUTE, drain_timeout=MINUTE)
        await Awaited(consumer).run()
        self.assertEqual(bodies, [b"a"])


class FutureTimeout(unittest.TestCase):
    def test_takes_a_timedelta(self) -> None:
        with self.assertRaises(TimeoutError):
            SendFuture().result(timedelta(milliseconds=1))


ThreadedTimes, AsyncTimes = both_flavors(Times)
