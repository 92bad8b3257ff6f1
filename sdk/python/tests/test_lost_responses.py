"""What calls report, and what their retries change, after an attempt has failed."""

import socket
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from spillway import Client, ConflictError, NotFoundError, Producer, UnavailableError, read
from support import ENDPOINT, TOKEN, Awaited, both_flavors


class LostResponses:
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.other = self.enterContext(Client(ENDPOINT, token=TOKEN))
        self.other.update_topic(self.topic, delays="allowed")

    def failing(self, fault: str, then: Callable[[], object] = lambda: None) -> Any:  # noqa: ANN401
        """Returns a client whose first attempt meets a fault, and that calls `then` before its second attempt."""
        self.attempts = 0

        def sign(*_: object) -> dict[str, str]:
            self.attempts += 1
            if self.attempts == 2:
                then()
            return {"X-Fault": fault} if self.attempts == 1 else {}

        return Awaited(self.connect(ENDPOINT, sign=sign))

    def send(self, body: str, **options: Any) -> Any:  # noqa: ANN401
        return Producer(self.other, self.topic).send(body, **options).result()

    def bodies(self) -> list[bytes]:
        return [message.body for message in read(self.other, self.topic)]

    async def assert_unknown(self, call: Awaitable[object], attempts: int) -> None:
        with self.assertRaises(UnavailableError) as caught:
            await call
        error = caught.exception
        self.assertEqual((error.code, error.retryable, self.attempts), ("outcome_unknown", False, attempts))

    async def test_a_cancel_of_nothing_reports_no_success(self) -> None:
        delayed_id = self.send("a", delay=600)["delayed_id"]
        self.assertIs(await self.failing("lose").cancel_delayed(self.topic, delayed_id), True)
        for fault in ["gateway", "lose"]:
            self.assertIs(await self.failing(fault).cancel_named(self.topic, "unused"), False)
            self.assertIs(await self.failing(fault).cancel_delayed(self.topic, delayed_id), False)

    async def test_a_retried_cancel_keeps_a_newer_message(self) -> None:
        def schedule() -> None:
            self.other.replace_named(self.topic, "n", f"after {self.attempts} attempts", delay=600)

        for was_waiting in [False, True]:
            self.assertIs(await self.failing("lose", schedule).cancel_named(self.topic, "n"), was_waiting)
            self.assertEqual(self.other.get_named(self.topic, "n").body, b"after 2 attempts")

    async def test_a_delete_of_nothing_succeeds_only_after_an_attempt_that_may_have_deleted_it(self) -> None:
        self.other.create_subscription(self.topic, "s")
        await self.failing("lose").delete_subscription(self.topic, "s")
        for fault in ["throttle", "unavailable"]:
            with self.assertRaises(NotFoundError):
                await self.failing(fault).delete_subscription(self.topic, "s")
        with self.assertRaises(NotFoundError):  # `call` cannot know what a missing resource means
            await self.failing("gateway").call("DELETE", f"/v1/topics/{self.topic}/named?name=unused")

    async def test_a_refused_connection_has_no_effect(self) -> None:
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))

        def refused_once() -> Any:  # noqa: ANN401
            def sign(*_: object) -> dict[str, str]:
                client.endpoint = ENDPOINT  # for the next attempt
                return {}

            client = self.connect(f"http://127.0.0.1:{closed.getsockname()[1]}", sign=sign)
            return Awaited(client)

        with self.assertRaises(NotFoundError):
            await refused_once().delete_subscription(self.topic, "s")
        self.other.create_subscription(self.topic, "s")
        await refused_once().seek(self.topic, "s", "latest")

    async def test_a_seek_is_repeated_only_to_a_fixed_position(self) -> None:
        self.other.create_subscription(self.topic, "s")
        message_id, now, hour = self.send("a")["id"], datetime.now(UTC), timedelta(hours=1)
        for position in ["earliest", message_id, {message_id[:16]: 0}, (now - hour).isoformat(), now - hour]:
            await self.failing("lose").seek(self.topic, "s", position)
        for position in ["latest", now.isoformat(), (now + hour).isoformat(), now, now + hour]:
            await self.assert_unknown(self.failing("lose").seek(self.topic, "s", position), attempts=1)
        await self.failing("unavailable").seek(self.topic, "s", "latest")

    async def test_a_redrive_is_not_started_twice(self) -> None:
        await self.assert_unknown(self.failing("lose").start_redrive(self.topic, discard=True), attempts=1)
        self.assertEqual(len(self.other.list_redrives(self.topic)), 1)

    async def test_a_conditional_update_does_not_conflict_with_itself(self) -> None:
        changes = {"default_ttl": 60, "if_modified_at": self.other.get_topic(self.topic)["modified_at"]}
        await self.assert_unknown(self.failing("lose").update_topic(self.topic, **changes), attempts=2)
        with self.assertRaises(ConflictError):
            await self.failing("unavailable").update_topic(self.topic, **changes)
        self.assertEqual(self.attempts, 2)

    async def test_newer_messages_survive_a_purge_or_truncation(self) -> None:
        self.other.create_subscription(self.topic, "s")
        tomorrow = datetime.now(UTC) + timedelta(days=1)
        for method, *arguments in [
            ("purge_subscription", "s"),
            ("purge_topic",),
            ("truncate_topic", "latest"),
            ("truncate_topic", tomorrow),
        ]:
            await self.assert_unknown(getattr(self.failing("lose"), method)(self.topic, *arguments), attempts=1)
            await getattr(self.failing("unavailable"), method)(self.topic, *arguments)
        self.send("a")
        await self.failing("lose", lambda: self.send("c")).truncate_topic(self.topic, self.send("b")["id"])
        self.assertEqual(self.bodies(), [b"b", b"c"])

    async def test_idempotent_changes_are_repeated(self) -> None:
        topic, fork, renamed, link = (self.topic + suffix for suffix in ["", ".fork", ".renamed", ".link"])
        self.send("a")
        await self.failing("lose", lambda: self.send("b")).fork_topic(topic, fork)
        self.assertEqual([message.body for message in read(self.other, fork)], [b"a"])
        self.assertEqual((await self.failing("lose").seal_topic(topic))["state"], "sealed")
        self.assertEqual((await self.failing("lose").rename_topic(topic, renamed))["name"], renamed)
        self.assertEqual((await self.failing("lose").set_link(link, renamed))["target"], renamed)
        await self.failing("lose").delete_link(link)

    async def test_a_rejected_retry_has_an_unknown_outcome(self) -> None:
        topic, other = self.topic, self.other
        delayed_id = self.send("a", delay=600)["delayed_id"]
        for call in [
            lambda client: client.edit_delayed(topic, delayed_id, body="b"),
            lambda client: client.fork_topic(topic, f"{topic}.fork"),
            lambda client: client.set_link(f"{topic}.link", topic),
            lambda client: client.seal_topic(topic),
        ]:
            client = self.failing("lose", lambda: other.rename_topic(topic, f"{topic}.moved"))
            await self.assert_unknown(call(client), attempts=2)
            with self.assertRaises(NotFoundError):
                await call(self.failing("unavailable"))
            other.rename_topic(f"{topic}.moved", topic)
        client = self.failing("lose", lambda: other.create_topic(topic))
        await self.assert_unknown(client.rename_topic(topic, f"{topic}.old"), attempts=2)

    async def test_a_reference_is_stored_once(self) -> None:
        for fault in ["lose", "entry"]:
            await self.failing(fault).reference(self.topic, self.other.upload(self.topic, fault))
        self.assertEqual(self.bodies(), [b"lose", b"entry"])


ThreadedLostResponses, AsyncLostResponses = both_flavors(LostResponses)
