"""The typed calls for uploads, delayed messages, peeking, and the life cycle of a topic."""

import io
import json
import tempfile
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path
from typing import Any
from unittest.mock import patch

from spillway import ConflictError, InvalidArgumentError, NotFoundError, SpillwayError
from support import both_flavors


class Operations:
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        await self.admin.update_topic(self.topic, delays="allowed")

    async def send(self, body: str, **options: Any) -> Any:  # noqa: ANN401
        return await self.result(self.producer().send(body, **options))

    async def peek(self, topic: str = "", **options: object) -> list[str]:
        return [message.body.decode() for message in await self.admin.peek(topic or self.topic, **options)]

    async def claim(self) -> list[Any]:
        return (await self.admin.call("POST", f"/v1/topics/{self.topic}/subscriptions/s/claims", {}))["messages"]

    async def test_upload_and_reference(self) -> None:
        admin, topic = self.admin, self.topic
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "body")
        path.write_bytes(b"x" * (9 << 20))
        uploads = [await admin.upload(topic, body) for body in ["é", b"", io.BytesIO(b"\xff"), path]]
        self.assertEqual([upload["size"] for upload in uploads], [2, 0, 1, 9 << 20])
        self.assertEqual(await admin.peek(topic), [])
        for upload in json.loads(json.dumps(uploads)):
            sent = await admin.reference(topic, upload, key=b"\xfe", headers={"a": "b"})
        self.assertEqual([m.body for m in await admin.peek(topic)], ["é".encode(), b"", b"\xff", path.read_bytes()])
        message = await admin.get_message(topic, sent["id"])
        self.assertEqual((message.key, message.headers, message.size), (b"\xfe", {"a": "b"}, 9 << 20))

    async def test_options_and_errors_of_a_reference(self) -> None:
        admin, topic = self.admin, self.topic
        await admin.update_topic(topic, dedup_window=600)
        upload = await admin.upload(topic, "a")
        with self.assertRaises(SpillwayError):
            await admin.reference(topic, upload | {"size": 2})
        with self.assertRaisesRegex(TypeError, "the result of upload"):
            await admin.reference(topic, upload["name"])
        with self.assertRaisesRegex(TypeError, "binary"):
            await admin.upload(topic, io.StringIO("a"))
        sent = await admin.reference(topic, upload, delay=timedelta(minutes=2), ttl=600, dedup_id="n")
        m = await admin.get_named(topic, "n")
        self.assertEqual((m.delayed_id, m.body), (sent["delayed_id"], b"a"))
        self.assertEqual([(time - m.created_at).total_seconds() for time in [m.visible_at, m.expires_at]], [120, 600])

    async def test_list_edit_and_cancel_delayed(self) -> None:
        admin, topic = self.admin, self.topic
        ids = [(await self.send(str(i), delay=600 + 60 * i, headers={"a": "b"}))["delayed_id"] for i in range(3)]
        self.assertEqual([m.delayed_id for m in await admin.list_delayed(topic)], ids)
        edited = await admin.edit_delayed(topic, ids[2], delay=timedelta(minutes=5))
        self.assertEqual((edited.visible_at - edited.created_at, edited.expires_at), (timedelta(minutes=5), None))
        await admin.edit_delayed(topic, ids[0], body=b"\xff")
        await admin.edit_delayed(topic, ids[1], body="", headers={})
        listed = [(m.body, m.headers) for m in await admin.list_delayed(topic)]
        self.assertEqual(listed, [(b"2", {"a": "b"}), (b"\xff", {"a": "b"}), (b"", {})])
        self.assertIs(await admin.cancel_delayed(topic, ids[2]), True)
        self.assertEqual([m.delayed_id for m in await admin.list_delayed(topic, limit=1)], ids[:1])
        with self.assertRaises(NotFoundError):
            await admin.edit_delayed(topic, ids[2], body="late")
        with self.assertRaisesRegex(InvalidArgumentError, "nothing to change"):
            await admin.edit_delayed(topic, ids[0])

    async def test_conditional_edit_and_passed_delay(self) -> None:
        admin, topic = self.admin, self.topic
        read = await admin.get_delayed(topic, (await self.send("a", delay=600))["delayed_id"])
        await admin.edit_delayed(topic, read.delayed_id, body="b", if_version=read.version)
        with self.assertRaisesRegex(ConflictError, "changed since it was read"):
            await admin.edit_delayed(topic, read.delayed_id, body="c", if_version=read.version)
        with self.assertRaisesRegex(InvalidArgumentError, "already passed"):
            await admin.edit_delayed(topic, read.delayed_id, delay=0.001)
        self.assertEqual((await admin.get_delayed(topic, read.delayed_id)).body, b"b")

    async def test_damaged_entry_is_listed_with_its_error(self) -> None:
        entry = {"delayed_id": "id", "visible_at": "2031-02-03T10:00:00.000Z", "size": 0}
        messages = [entry | {"error": {"code": "corrupt", "message": "damaged"}}, entry | {"body": "a"}]
        self.proxy.intercept = lambda *_: (200, {}, json.dumps({"messages": messages}).encode())
        damaged, intact = await self.admin.list_delayed(self.topic)
        self.assertEqual((damaged.error and damaged.error.code, intact.error, intact.body), ("corrupt", None, b"a"))
        with self.assertRaisesRegex(SpillwayError, "damaged"):
            damaged.json()

    async def test_deliver_at_is_sent_as_a_time(self) -> None:
        admin, topic = self.admin, self.topic
        upload, delayed_id = await admin.upload(topic, "a"), (await self.send("b", delay=600))["delayed_id"]
        self.proxy.intercept = lambda *_: (400, {}, b"")
        for call in [
            lambda time: admin.reference(topic, upload, deliver_at=time),
            lambda time: admin.edit_delayed(topic, delayed_id, deliver_at=time),
        ]:
            with self.assertRaises(InvalidArgumentError):
                await call(datetime(2031, 2, 3, 12, tzinfo=timezone(timedelta(hours=2))))
            self.assertRegex(self.proxy.seen[-1][1], rb'"deliver_at": ?"2031-02-03T10:00:00\+00:00"')
            with self.assertRaisesRegex(ValueError, "time zone"):
                await call(datetime(2031, 2, 3))

    async def test_listings_follow_their_pages(self) -> None:
        messages = [{"body": str(i), "delay": 600 * (i % 2)} for i in range(240)]
        await self.admin.call("POST", f"/v1/topics/{self.topic}/messages", {"messages": messages})
        visible = [message["body"] for message in messages[::2]]
        self.assertEqual(len({m.delayed_id for m in await self.admin.list_delayed(self.topic)}), 120)
        self.assertEqual(await self.peek(), visible[:100])
        self.assertEqual(await self.peek(limit=None), visible)
        with patch("spillway._api.base.MAX_PAGE_SIZE", 4):
            self.assertEqual(await self.peek(limit=10), visible[:10])
        with self.assertRaisesRegex(ValueError, "limit"):
            await self.peek(limit=0)

    async def test_peek_selects_messages(self) -> None:
        await self.admin.create_subscription(self.topic, "s", filter={"headers": {"kind": ["a:1"]}})
        await self.send("one", key=b"\xfb\xff")
        second = await self.send("two", headers={"kind": "a:1"})
        await self.send("three + 3", key="k")
        for options, wanted in [
            ({"key": b"\xfb\xff"}, ["one"]),
            ({"header": ("kind", "a:1")}, ["two"]),
            ({"subscription": "s"}, ["two"]),
            ({"text": "E + 3"}, ["three + 3"]),
            ({"newest_first": True, "limit": 2}, ["three + 3", "two"]),
            ({"newest_first": False, "key": None, "limit": 1}, ["one"]),
            ({"segment": second["id"][:16], "offset": 1}, ["two", "three + 3"]),
            ({"since": datetime.now(UTC) + timedelta(hours=1)}, []),
        ]:
            self.assertEqual(await self.peek(**options), wanted, options)
        self.assertEqual([entry["attempt"] for entry in await self.claim()], [1])
        with self.assertRaisesRegex(TypeError, "no option 'txet'"):
            await self.peek(txet="a")

    async def test_pause_and_resume(self) -> None:
        admin, topic = self.admin, self.topic
        await admin.create_subscription(topic, "s")
        for kind, names in [("topic", [topic]), ("subscription", [topic, "s"])]:
            await self.send(kind)
            await getattr(admin, f"pause_{kind}")(*names)
            self.assertEqual(await self.claim(), [])
            await getattr(admin, f"resume_{kind}")(*names)
            self.assertEqual([entry["body"] for entry in await self.claim()], [kind])

    async def test_purge_and_truncate(self) -> None:
        admin, topic = self.admin, self.topic
        await admin.create_subscription(topic, "s")
        ids = [(await self.send(body))["id"] for body in "abc"]
        await self.send("later", delay=600)
        await admin.truncate_topic(topic, datetime.now(UTC) - timedelta(hours=1))
        await admin.truncate_topic(topic, ids[1])
        self.assertEqual(await admin.purge_subscription(topic, "s"), {"purged": 2})
        self.assertEqual((await self.claim(), await self.peek()), ([], ["b", "c"]))
        self.assertEqual(await admin.purge_topic(topic), {"purged": 3})
        self.assertEqual(await self.peek() + await admin.list_delayed(topic), [])

    async def test_seal(self) -> None:
        admin, topic, dead = self.admin, self.topic, f"{self.topic}.dead"
        await admin.create_topic(dead)
        await admin.create_subscription(topic, "s", max_deliveries=1, dead_letter_topic=dead)
        await self.send("later", delay=600)
        self.assertEqual((await admin.seal_topic(topic))["state"], "sealed")
        self.assertEqual(await self.peek(dead), [])
        with self.assertRaises(ConflictError):
            await admin.replace_named(topic, "n", "a")
        await admin.seal_topic(topic, dead_letter=True)
        self.assertEqual(await self.peek(dead), ["later"])

    async def test_fork_rename_and_link(self) -> None:
        admin, topic = self.admin, self.topic
        whole, part, old, link = (f"{topic}.{suffix}" for suffix in ["whole", "part", "old", "link"])
        ids = [(await self.send(body))["id"] for body in "ab"]
        self.assertEqual((await admin.fork_topic(topic, whole))["name"], whole)
        await admin.fork_topic(topic, part, at=ids[1])
        with self.assertRaises(ConflictError):
            await admin.rename_topic(topic, part)
        await admin.rename_topic(topic, old, leave_link=True)
        self.assertEqual((await admin.get_link(topic))["target"], old)
        for target, bodies in [(whole, ["a", "b"]), (part, ["a"])]:
            self.assertEqual(await admin.set_link(link, target), await admin.get_link(link))
            self.assertEqual(await self.peek(link), bodies)
        await admin.delete_link(link)
        with self.assertRaisesRegex(NotFoundError, f"link '{link}'"):
            await admin.get_link(link)


ThreadedOperations, AsyncOperations = both_flavors(Operations)
