"""Sends that the server throttles wholly or partly, in both flavors."""

import asyncio
import json
from threading import Event
from unittest.mock import patch

from spillway import ThrottledError
from support import Reply, both_flavors

THROTTLED = {"error": {"code": "throttled", "message": "wait", "retryable": True}}


def refusal(retry_after: int) -> Reply:
    return 429, {"Retry-After": str(retry_after)}, json.dumps(THROTTLED).encode()


def partial(*results: object) -> Reply:
    return 200, {}, json.dumps({"results": results}).encode()


class Throttling:
    def script(self, action: str, *replies: Reply) -> None:
        remaining = iter(replies)
        self.proxy.intercept = lambda name, _: next(remaining, None) if name == action else None

    async def test_throttled_send_waits_for_retry_after(self) -> None:
        await self.admin.update_topic(self.topic, delays="allowed")
        producer, uploaded = self.producer(), await self.admin.upload(self.topic, "a")
        for name, action, send in [
            ("inline", "messages", lambda: self.result(producer.send("a"))),
            ("delayed", "messages", lambda: self.result(producer.send("a", delay=60))),
            ("large body", "references", lambda: self.result(producer.send(bytes(2 << 20)))),
            ("reference", "references", lambda: self.admin.reference(self.topic, uploaded)),
            ("replace", "named", lambda: self.admin.replace_named(self.topic, "name", "a", delay=60)),
        ]:
            with self.subTest(name), patch.object(self.client._runtime, "sleep") as sleep:
                self.script(action, refusal(1))
                await send()
                sleep.assert_awaited_once()
                self.assertGreaterEqual(sleep.await_args.args[0], 1)

    async def test_producer_keeps_the_ids_of_earlier_attempts(self) -> None:
        a, b = {"id": "a"}, {"id": "b"}
        queued = Event()  # ends the linger time, so that both messages are in one batch
        self.enterContext(patch.object(self.client._runtime, "sleep", side_effect=lambda _: queued.wait(60)))
        for name, second, want in [
            ("retries are refused", refusal(0), [a, ThrottledError]),
            ("stored message is throttled", partial(THROTTLED, b), [a, b]),
        ]:
            with self.subTest(name), patch("spillway._sending.producer.log"):
                # The last wait exceeds retry_for, so the producer gives up.
                self.script("messages", partial(a, THROTTLED), second, refusal(600))
                producer = self.producer(linger=60)
                queued.clear()
                futures = [producer.send(body) for body in "ab"]
                queued.set()
                outcomes = await asyncio.gather(*map(self.result, futures), return_exceptions=True)
                self.assertEqual([type(o) if isinstance(o, Exception) else o for o in outcomes], want)


ThreadedThrottling, AsyncThrottling = both_flavors(Throttling)
