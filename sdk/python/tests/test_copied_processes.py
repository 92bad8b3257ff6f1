"""Producers whose process has been copied without a fork hook, as Lambda's SnapStart does."""

import asyncio
import copy
import json
from threading import Event
from typing import Any
from unittest.mock import patch

from programs import ProgramTest
from spillway import ConflictError, SpillwayError
from spillway._sending.sequences import MAX_SEQUENCE, MAX_STEP
from support import Awaited, ProxyHandler, Reply, api_failure, both_flavors, json_reply

BEHIND = {"error": {"code": "sequence_out_of_order", "message": "injected", "retryable": False}}
THROTTLED = {"error": {"code": "throttled", "message": "injected", "retryable": True}}
UNKNOWN = {"error": {"code": "outcome_unknown", "message": "injected", "retryable": True}}
REFUSAL = api_failure(409, "sequence_out_of_order")


class Copies:
    def sequences(self) -> list[tuple[str, int]]:
        return [(body["producer"]["id"], body["producer"]["sequence"]) for body in self.proxy.bodies("messages")]

    async def used_producer(self) -> Any:  # noqa: ANN401
        producer = self.producer()
        await self.result(producer.send("before"))
        return producer

    async def overtake(self, sequences: object) -> None:
        """Sends from a copy of a producer, with a later sequence than the original will draw."""
        other = self.producer()
        other._sender._sequences = copy.copy(sequences)
        other._sender._sequences._number += MAX_STEP
        await self.result(other.send("copy"))

    async def send_together(self, producer: Any, bodies: str, *replies: Reply) -> list[object]:  # noqa: ANN401
        """Sends a batch whose first attempts get the replies, and returns each message's ID or error code."""
        arrived, proceed, script = Event(), Event(), iter(replies)
        self.proxy.intercept = lambda *_: (
            next(script, None) if arrived.is_set() else (arrived.set(), proceed.wait(60))[0]
        )
        producer.send("gate")
        await self.until(arrived.is_set)
        futures = [producer.send(body) for body in bodies]
        proceed.set()
        outcomes = await asyncio.gather(*map(self.result, futures), return_exceptions=True)
        return [outcome.code if isinstance(outcome, SpillwayError) else outcome["id"] for outcome in outcomes]

    async def test_copy_that_is_behind_sends_again_in_order_under_a_new_id(self) -> None:
        producer = await self.used_producer()
        await self.overtake(producer._sender._sequences)
        with self.assertNoLogs("spillway"):
            for body in "abc":
                producer.send(body, key="k")
            await Awaited(producer).flush()
        self.assertEqual([m.body for m in await self.read_all()], [b"before", b"copy", b"a", b"b", b"c"])
        ids = [producer_id for producer_id, _ in self.sequences()]
        self.assertEqual((len(set(ids[:3])), len(set(ids))), (1, 2))

    async def test_message_is_not_sent_again_after_a_lost_response(self) -> None:
        producer, stored, proceed = await self.used_producer(), Event(), Event()

        def lose_response(request: ProxyHandler, body: bytes) -> Reply:
            self.proxy.relay = ProxyHandler.ask_server
            request.ask_server(body)
            stored.set()
            proceed.wait(60)
            raise ConnectionError

        self.proxy.relay = lose_response
        sent = producer.send("lost")
        await self.until(stored.is_set)
        await self.overtake(producer._sender._sequences)
        proceed.set()
        with self.assertLogs("spillway"), self.assertRaisesRegex(SpillwayError, "^outcome_unknown"):
            await self.result(sent)
        await self.result(producer.send("after"))
        self.assertEqual([m.body for m in await self.read_all()], [b"before", b"lost", b"copy", b"after"])

    async def test_only_the_messages_that_are_surely_not_stored_are_sent_again(self) -> None:
        first = json_reply({"results": [{"id": "stored"}, THROTTLED, UNKNOWN, THROTTLED]})
        for second in REFUSAL, json_reply({"results": [BEHIND] * 4}):
            with self.subTest(second), self.assertLogs("spillway"):
                outcomes = await self.send_together(await self.used_producer(), "abcd", first, second)
                self.assertEqual(outcomes[::2], ["stored", "outcome_unknown"])
                self.assertEqual(self.proxy.bodies("messages")[-1]["messages"], [{"body": "b"}, {"body": "d"}])
                self.assertNotEqual(self.sequences()[-1][0], self.sequences()[-2][0])

    async def test_refusal_of_a_new_id_is_an_error(self) -> None:
        producer = await self.used_producer()
        self.proxy.intercept = lambda *_: REFUSAL
        with self.assertLogs("spillway"), self.assertRaises(ConflictError):
            await self.result(producer.send("a"))
        self.assertEqual(len(self.sequences()), 3)

    async def test_id_changes_before_the_sequence_gets_too_large(self) -> None:
        producer = await self.used_producer()
        producer._sender._sequences._number = MAX_SEQUENCE - MAX_STEP
        with patch("secrets.randbelow", return_value=MAX_STEP - 1):
            for body in "ab":
                await self.result(producer.send(body))
        (first, _), last, renewed = self.sequences()
        self.assertEqual((last, renewed[1]), ((first, MAX_SEQUENCE), MAX_STEP))
        self.assertNotEqual(renewed[0], first)


ThreadedCopies, AsyncCopies = both_flavors(Copies)


class AsyncCopies(AsyncCopies):
    async def test_message_is_not_sent_again_after_a_cancelled_request(self) -> None:
        producer, proceed = await self.used_producer(), Event()
        self.addCleanup(proceed.set)
        self.proxy.intercept = lambda *_: (len(self.sequences()) == 2 and proceed.wait(60), REFUSAL)[1]
        sent = producer.send("a")
        await self.until(lambda: len(self.sequences()) == 2)
        producer._task.cancel()
        with self.assertLogs("spillway"), self.assertRaisesRegex(SpillwayError, "^outcome_unknown"):
            await sent


class Snapshots(ProgramTest):
    def test_every_copy_has_its_message_stored(self) -> None:
        result = self.run_program("""
            import ctypes, json
            client = connect(Client)
            unused, used = Producer(client, topic), Producer(client, topic)
            used.send("before").result()
            for thread in set(threading.enumerate()) - {threading.current_thread()}:
                thread.join()
            for name in "abcdef":
                if not ctypes.PyDLL(None).fork():  # runs no hooks
                    unused.send(name).result()
                    used.send(name.upper()).result()
                    os._exit(0)
                os.wait()
            print(json.dumps([message.body.decode() for message in read(client, topic)]))
        """)
        self.assertEqual(json.loads(result.stdout or "[]"), ["job", "before", *"aAbBcCdDeEfF"], result.stderr)
