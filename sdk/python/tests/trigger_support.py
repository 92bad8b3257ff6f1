"""Web servers for the targets of real triggers, and a way to capture their events."""

import asyncio
import hmac
import json
import socket
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable
from functools import partial
from socketserver import ThreadingMixIn
from threading import Thread
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

import uvicorn

from patience import NEVER
from spillway import Client, LambdaHandler, Message, Producer, Webhook
from spillway.types import Json
from support import ENDPOINT, TOKEN, Flavor
from timing import TICK, Clock, eventually

KEY = b"0123456789abcdef0123456789abcdef"
SECRET = "whsec_" + b64encode(KEY).decode()
NO_FAILURES = {"batchItemFailures": []}
Handle = Callable[[Message], Awaitable[object]]


class ThreadingWSGIServer(ThreadingMixIn, WSGIServer):
    daemon_threads, request_queue_size = True, 128

    def handle_error(self, *_: object) -> None:
        """The trigger disconnects when a test deletes it."""


class QuietHandler(WSGIRequestHandler):
    def log_message(self, *_: object) -> None:
        """Requests are not logged."""


def signed(body: bytes, key: bytes = KEY, age: float = 0) -> dict[str, str]:
    timestamp = str(int(time.time() - age))
    signature = b64encode(hmac.digest(key, f"msg_1.{timestamp}.".encode() + body, "sha256")).decode()
    return {"Webhook-Id": "msg_1", "Webhook-Timestamp": timestamp, "Webhook-Signature": f"v1,{signature}"}


def batch_event(*bodies: str, ordered: bool = True) -> Json:
    """Returns the event of a synchronous trigger. A body is also its message's ID, and its first letter is the key."""
    attributes = {"SpillwaySubscription": "s", "ApproximateReceiveCount": "1", "SentTimestamp": "1798685257577"}
    attributes |= {"SequenceNumber": "1"} if ordered else {}
    shared = {"receiptHandle": "r", "messageAttributes": {}, "eventSourceARN": "arn:aws:sqs:us-east-1:0:orders"}
    return {
        "Records": [
            shared | {"messageId": body, "body": body, "attributes": attributes | {"MessageGroupId": body[0]}}
            for body in bodies
        ]
    }


def context(seconds: float) -> object:
    """Returns the context of an invocation that has this much time left."""
    return SimpleNamespace(get_remaining_time_in_millis=lambda: int(seconds * 1000))


class TriggerSupport:
    """Extends Flavor. The threaded flavor has synchronous handlers and WSGI, and the other async handlers and ASGI."""

    subscription = "s"

    def freeze_target_clock(self: Any) -> Callable[[float], None]:
        """Returns a function that advances the clock of functions and webhooks, which stands still otherwise."""
        self.enterContext(patch("spillway._triggers.handler_calls.MAX_CHECK_INTERVAL", TICK))
        triggers = (f"_triggers.{name}" for name in ("handler_calls", "target", "batch_run"))
        return Clock(self, *triggers, "_jobs.jobs", "_consuming.settler", frozen=True).advance

    def handler(self: Any, handle: Handle) -> Any:  # noqa: ANN401
        return (lambda message: asyncio.run(handle(message))) if self.threaded else handle

    def function(self: Any, handle: Handle, **options: object) -> Callable[..., Awaitable[Json]]:
        """Returns a function that invokes a LambdaHandler outside the test's event loop."""
        function = LambdaHandler(self.handler(handle), **{"client": self.client} | options)
        return lambda event, seconds=600: asyncio.to_thread(function, event, context(seconds))

    def webhook(self: Any, handle: Handle, **options: object) -> Webhook:
        webhook = Webhook(
            self.handler(handle), **{"client": self.client, "secret": SECRET, "drain_timeout": 0} | options
        )
        self.addAsyncCleanup(webhook.astop)
        return webhook

    async def post(self: Any, webhook: Webhook, event: Json) -> Any:  # noqa: ANN401
        body = json.dumps(event).encode()
        if self.threaded:
            return await asyncio.to_thread(webhook.handle, body, signed(body))
        return await webhook.ahandle(body, signed(body))

    async def serve(self: Any, webhook: Webhook) -> str:
        return self.serve_wsgi(webhook.wsgi) if self.threaded else await self.serve_asgi(webhook.asgi)

    def serve_wsgi(self: Flavor, application: Any) -> str:  # noqa: ANN401
        server = make_server("127.0.0.1", 0, application, ThreadingWSGIServer, QuietHandler)
        Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    async def serve_asgi(self: Any, application: object) -> str:
        listener = socket.create_server(("127.0.0.1", 0))
        config = uvicorn.Config(application, lifespan="on", log_config=None, access_log=False, timeout_keep_alive=NEVER)
        server = uvicorn.Server(config)
        serving = asyncio.create_task(server.serve([listener]))

        async def shut_down() -> None:
            server.should_exit = True
            await serving

        self.shut_down = shut_down
        self.addAsyncCleanup(shut_down)
        await self.until(lambda: server.started)
        return f"http://127.0.0.1:{listener.getsockname()[1]}"

    async def subscribe(self: Any, **config: object) -> None:
        """Creates the subscription, and its dead-letter topic."""
        self.dead_letters = f"{self.topic}.dead"
        await self.admin.create_topic(self.dead_letters)
        config = {"visibility_timeout": 600, "max_deliveries": 5, "dead_letter_topic": self.dead_letters} | config
        await self.admin.create_subscription(self.topic, self.subscription, **config)

    async def send(self: Any, body: str | bytes, **options: object) -> str:
        """Bypasses the proxy, and works in a handler's event loop too."""
        with self.direct() as client:
            sent = await asyncio.to_thread(lambda: Producer(client, self.topic).send(body, **options).result())
        return sent["id"]

    def direct(self) -> Client:
        return Client(ENDPOINT, token=TOKEN)

    async def push_to(self: Any, url: str, **config: object) -> None:
        await self.admin.set_trigger(self.topic, self.subscription, webhook={"url": url, "secret": SECRET}, **config)
        self.addCleanup(self.direct().delete_trigger, self.topic, self.subscription)

    async def capture_jobs(self: Any, job_timeout: float = 600) -> Callable[[], Awaitable[Json]]:
        """Sets a trigger whose target only accepts its events, as Lambda does. Returns a function for the next one."""
        events: list[Json] = []

        def accept(environ: Json, start_response: Callable[..., object]) -> list[bytes]:
            events.append(json.loads(environ["wsgi.input"].read(int(environ["CONTENT_LENGTH"]))))
            start_response("202 Accepted", [])
            return []

        async def next_event() -> Json:
            await self.until(lambda: events)
            return events.pop(0)

        await self.push_to(self.serve_wsgi(accept), mode="async", job_timeout=job_timeout)
        return next_event

    async def job_event(self: Any, job_timeout: float = 600, **config: object) -> Json:
        """Returns the event of a new message. `self.next_event` returns the later ones."""
        await self.subscribe(**config)
        self.next_event = await self.capture_jobs(job_timeout)
        self.message_id = await self.send("job")
        return await self.next_event()

    async def state(self: Any, message_id: str = "") -> str:
        status = await self.admin.get_message_status(self.topic, self.subscription, message_id or self.message_id)
        return status["state"]

    async def until_finished(self: Any, *message_ids: str) -> None:
        for message_id in message_ids:
            await eventually(partial(self.state, message_id), lambda state: state == "finished")

    async def dead_letter(self: Any) -> Message:
        return (await eventually(lambda: self.admin.peek(self.dead_letters)))[0]


def attempt_of(event: Json) -> int:
    return int(event["Records"][0]["attributes"]["ApproximateReceiveCount"])
