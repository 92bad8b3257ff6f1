"""Typed calls, errors, connections and failover, in both flavors."""

import asyncio
import os
import pickle
import ssl
import tempfile
import time
from typing import get_type_hints
from unittest.mock import patch

import spillway
from spillway import types
from support import ENDPOINT, TOKEN, Awaited, both_flavors, self_signed


class Requests:
    def assert_typed(self, value: dict[str, object], kind: type) -> None:
        self.assertLessEqual(kind.__required_keys__, value.keys())
        self.assertLessEqual(value.keys(), get_type_hints(kind).keys())

    async def test_topics_subscriptions_and_schedules(self) -> None:
        admin, topic = self.admin, self.topic
        self.assert_typed(await admin.update_topic(topic, default_ttl=60), types.TopicStatus)
        self.assertEqual((await admin.get_topic(topic))["config"]["default_ttl"], 60)
        self.assertEqual([entry["name"] for entry in await admin.list_topics(prefix=topic)], [topic])
        await admin.create_subscription(topic, "s")
        self.assert_typed(await admin.update_subscription(topic, "s", backoff=[2]), types.SubscriptionStatus)
        self.assertEqual((await admin.get_subscription(topic, "s"))["config"]["backoff"], [2])
        self.assertEqual([entry["name"] for entry in await admin.list_subscriptions(topic)], ["s"])
        self.assert_typed(await admin.overview(topic=topic), types.Overview)
        self.assert_typed(await admin.set_schedule(topic, "daily", interval=86400), types.Schedule)
        self.assertEqual(await admin.list_schedules(topic), [await admin.get_schedule(topic, "daily")])
        await admin.delete_schedule(topic, "daily")
        await admin.delete_subscription(topic, "s")
        self.assertEqual(await admin.list_schedules(topic) + await admin.list_subscriptions(topic), [])
        faults = iter(["lose", ""])
        await Awaited(self.connect(ENDPOINT, sign=lambda *_: {"X-Fault": next(faults)})).delete_topic(topic)
        with self.assertRaises(spillway.NotFoundError):
            await admin.delete_topic(topic)

    async def test_forward(self) -> None:
        admin, source = self.admin, f"{self.topic}.source"
        await admin.create_topic(source)
        await admin.create_subscription(source, "copy", ordering="key")
        self.assert_typed(await admin.set_trigger(source, "copy", forward={"topic": self.topic}), types.Trigger)
        self.assertEqual((await admin.get_trigger(source, "copy"))["forward"], {"topic": self.topic})
        self.assertEqual([trigger["subscription"] for trigger in await admin.list_triggers(source)], ["copy"])
        await admin.delete_trigger(source, "copy")
        self.assertEqual(await admin.list_triggers(source), [])

    async def test_message_status(self) -> None:
        await self.fill("a")
        [message] = (await self.admin.call("GET", f"/v1/topics/{self.topic}/messages"))["messages"]
        status = await self.admin.get_message_status(self.topic, "s", message["id"])
        self.assertEqual(status, {"id": message["id"], "state": "ready"})

    async def test_redrive(self) -> None:
        await self.fill("a", "b", "c")
        await self.admin.create_topic(f"{self.topic}.to")
        redrive = await self.admin.start_redrive(self.topic, to=f"{self.topic}.to", rate=1)
        self.assert_typed(await self.admin.get_redrive(self.topic, redrive["id"]), types.Redrive)
        self.assertIn((await self.admin.cancel_redrive(self.topic, redrive["id"]))["state"], ["cancelled", "done"])
        self.assertEqual([entry["id"] for entry in await self.admin.list_redrives(self.topic)], [redrive["id"]])

    async def test_listing_follows_cursors(self) -> None:
        pages = iter(
            [b'{"topics": [], "next_cursor": "a"}', b'{"topics": [1], "next_cursor": "b"}', b'{"topics": [2]}']
        )
        self.proxy.intercept = lambda *_: (200, {}, next(pages))
        self.assertEqual(await self.admin.list_topics(), [1, 2])

    async def test_error_classes(self) -> None:
        stranger, other = (Awaited(self.connect(self.proxy.url, token=token)) for token in ["wrong", "se\ncret"])
        for kind, call in [
            (spillway.ConflictError, lambda: self.admin.create_topic(self.topic, default_ttl=60)),
            (spillway.InvalidArgumentError, lambda: self.admin.create_topic("x", unknown=1)),
            (spillway.InvalidArgumentError, lambda: self.admin.delete_subscription(self.topic, "..")),
            (spillway.NotFoundError, lambda: self.admin.get_subscription(self.topic, "s")),
            (spillway.AuthError, stranger.list_topics),
            (spillway.InvalidArgumentError, other.list_topics),
        ]:
            with self.assertRaises(kind) as caught:
                await call()
            self.assertNotIn("cret", str(caught.exception))
            self.assertIs(type(pickle.loads(pickle.dumps(caught.exception))), kind)
        for status, kind in [(429, spillway.ThrottledError), (503, spillway.UnavailableError)]:
            self.proxy.intercept = lambda *_, status=status: (status, {}, b"")
            with self.assertRaises(kind):
                await self.admin.call_once("GET", "/v1/topics")

    async def test_missing_token_is_told_from_a_wrong_one(self) -> None:
        for token, ending in [(None, "no credentials: set the option `token`$"), ("wrong", "token is required$")]:
            with self.assertRaisesRegex(spillway.AuthError, f"^unauthorized: .*{ending}"):
                await Awaited(self.connect(self.proxy.url, token=token)).list_topics()

    async def test_invalid_name_addresses_no_other_resource(self) -> None:
        self.proxy.seen.clear()
        for name in [None, "", ".", "..", 7]:
            with self.assertRaisesRegex(spillway.InvalidArgumentError, "name for a topic"):
                await self.admin.create_topic(name)
            for method in ["delete_subscription", "create_subscription", "delete_schedule", "cancel_redrive"]:
                with self.assertRaisesRegex(spillway.InvalidArgumentError, f"name for a {method.split('_')[1]}"):
                    await getattr(self.admin, method)(self.topic, name)
        self.assertEqual(self.proxy.seen, [])

    async def test_errors_name_the_resource_or_the_address(self) -> None:
        with self.assertRaisesRegex(spillway.NotFoundError, f"topic '{self.topic}', subscription 'missing'"):
            await self.admin.get_subscription(self.topic, "missing")
        self.proxy.intercept = lambda *_: (400, {}, b"Client sent an HTTP request to an HTTPS server.\n")
        with self.assertRaisesRegex(spillway.SpillwayError, "must begin with https://"):
            await self.admin.list_topics()
        self.proxy.intercept = lambda *_: self.proxy.drop_connections()
        with self.assertRaisesRegex(spillway.UnavailableError, f"^no_answer: {self.proxy.url}: "):
            await self.admin.call_once("GET", "/v1/topics")

    async def test_connection_is_kept_and_replaced_after_the_server_has_closed_it(self) -> None:
        await self.admin.get_topic(self.topic)
        self.assertEqual(len(self.proxy.connections), 1)
        self.proxy.drop_connections()
        await self.admin.get_topic(self.topic)
        self.assertEqual(len(self.proxy.connections), 2)

    async def test_client_can_be_pickled(self) -> None:
        self.assertEqual(pickle.loads(pickle.dumps(self.client)), self.client)

    async def test_redirect_is_not_followed(self) -> None:
        other = self.new_proxy()
        self.proxy.intercept = lambda *_: (307, {"Location": f"{other.url}/v1/topics?secret"}, b"")
        with self.assertRaisesRegex(
            spillway.SpillwayError, f"status 307: the redirect to {other.url}/v1/topics is not"
        ):
            await self.admin.list_topics()
        self.assertEqual(other.seen, [])

    async def test_password_of_an_address_is_sent_but_never_shown(self) -> None:
        address = self.proxy.url.replace("//", "//user:secret%21@")
        await Awaited(self.connect(address)).get_topic(self.topic)  # a token takes precedence
        client = self.connect(address, token=None)
        self.proxy.intercept = lambda *_: (200, {}, b"<html>")
        with self.assertRaisesRegex(spillway.SpillwayError, self.proxy.url) as failed:
            await Awaited(client).list_topics()
        self.assertEqual(self.proxy.seen[-1][2]["Authorization"], "Basic dXNlcjpzZWNyZXQh")
        with self.assertRaises(ValueError) as invalid:
            self.connect(address.replace("%21", "/"))
        self.assertNotIn("secret", repr([client, failed.exception, invalid.exception]))

    async def test_retry_for_limits_an_attempt_except_for_polls_and_uploads(self) -> None:
        self.proxy.intercept, timeouts = lambda *_: (200, {}, b"{}"), self.record_timeouts()
        self.enterContext(patch("spillway._api.base.time", wraps=time)).monotonic.return_value = 0
        for retry_for, body in [(25, {}), (25, {"wait": 20}), (25, {"body": "a" * 300_000}), (0, {}), (600, {})]:
            await Awaited(self.connect(self.proxy.url, retry_for=retry_for)).call("POST", "/any", body)
        self.assertEqual([round(timeout) for timeout in timeouts["any"]], [25, 45, 28, 40, 40])

    async def test_signature_follows_the_clock_of_a_rejection(self) -> None:
        signer = spillway.SigV4(lambda: spillway.Credentials("key", "secret"), region="us-east-1")
        admin = Awaited(self.connect(self.proxy.url, token=None, iam=signer, retry_for=0))
        statuses = iter([403, 200, 403])
        self.proxy.intercept = lambda *_: (next(statuses), {"Date": "Sat, 01 Jan 2000 12:00:00 GMT"}, b"{}")
        await admin.call("GET", "/v1/topics")
        with self.assertRaises(spillway.AuthError):  # the clock is right now, so the request is not repeated
            await admin.call("GET", "/v1/topics")
        corrected = [headers["X-Amz-Date"].startswith("20000101") for _, _, headers in self.proxy.seen[1:]]
        self.assertEqual(corrected, [False, True, True])

    async def test_private_certificate_authority(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory())
        tls = self_signed(folder)
        url = self.new_proxy(tls).url
        with self.assertRaises(spillway.CertificateError) as caught:
            await Awaited(self.connect(url)).get_topic(self.topic)
        self.assertFalse(caught.exception.retryable)
        self.assertIn("ca_file", str(caught.exception))
        with self.assertRaisesRegex(FileNotFoundError, "absent"):
            self.connect(url, ca_file=f"{folder}/absent")
        trusting = ssl.create_default_context(cafile=f"{folder}/cert")
        for options in [{"ca_file": f"{folder}/cert"}, {"ssl_context": trusting}]:
            self.assertEqual((await Awaited(self.connect(url, **options)).get_topic(self.topic))["name"], self.topic)
        no_system_authorities = {"SSL_CERT_FILE": f"{folder}/missing", "SSL_CERT_DIR": folder}
        with patch.dict(os.environ, no_system_authorities), patch("certifi.where", return_value=f"{folder}/cert"):
            await Awaited(self.connect(url)).get_topic(self.topic)

    async def test_comma_in_a_path_does_not_separate_addresses(self) -> None:
        self.proxy.intercept = lambda action, _: (200, {}, b'{"action": "%b"}' % action.encode())
        self.assertEqual(await Awaited(self.connect(f"{self.proxy.url}/a,b")).call("GET", ""), {"action": "a,b"})

    async def test_failover(self) -> None:
        proxies = [self.new_proxy() for _ in range(4)]
        client = self.connect(",".join(proxy.url for proxy in proxies))
        await Awaited(client).get_topic(self.topic)
        cut_off = b'{"results": [{"error": {"code": "unavailable", "message": "no store", "retryable": true}}]}'
        proxies[0].stop()
        proxies[1].intercept = lambda *_: (503, {}, b"")
        proxies[2].intercept = lambda *_: (200, {}, cut_off)
        producer = self.producer(client)
        for body in "ab":
            await self.result(producer.send(body))
        self.assertEqual([len(proxy.bodies("messages")) for proxy in proxies], [0, 1, 1, 2])
        self.assertIn("Spillway-Deployment", proxies[3].seen[-1][2])

    async def test_upload_follows_the_failover(self) -> None:
        other = self.new_proxy()
        self.proxy.intercept = lambda action, _: (502, {}, b"") if action == "object" else None
        await self.result(self.producer(self.connect([self.proxy.url, other.url])).send(bytes(2 << 20)))
        self.assertEqual([action for action, _, _ in other.seen], ["healthz", "uploads", "object", "references"])

    async def test_different_deployments_are_refused(self) -> None:
        other = self.new_proxy()
        other.intercept = lambda *_: (200, {"Spillway-Deployment": "other"}, b"{}")
        with self.assertRaisesRegex(spillway.WrongDeploymentError, f"{self.proxy.url} and {other.url}"):
            await Awaited(self.connect([self.proxy.url, other.url])).delete_topic(self.topic)
        # An address that is away at first is checked by its server.
        self.proxy.intercept = lambda *_: (503, {}, b"")
        admin = Awaited(self.connect([self.proxy.url, other.url]))
        await admin.call("GET", "/healthz")
        other.intercept = self.proxy.intercept
        self.proxy.intercept = lambda *_: None
        with self.assertRaisesRegex(spillway.WrongDeploymentError, other.url):
            await admin.delete_topic(self.topic)
        await self.admin.get_topic(self.topic)

    async def test_no_request_is_sent_until_an_address_has_named_its_deployment(self) -> None:
        proxies = [self.new_proxy(), self.new_proxy()]
        for proxy in proxies:
            proxy.intercept = lambda action, _: (503, {}, b"") if action == "healthz" else None
        with self.assertRaises(spillway.UnavailableError):
            await Awaited(self.connect([proxy.url for proxy in proxies], retry_for=0)).delete_topic(self.topic)
        self.assertEqual([action for proxy in proxies for action, _, _ in proxy.seen], ["healthz"] * 2)

    async def test_server_without_a_deployment_id_is_accepted_with_one_warning(self) -> None:
        unnamed, warnings = self.new_proxy(), []
        unnamed.intercept = lambda *_: (200, {}, b"{}")
        admin = Awaited(self.connect([self.proxy.url, unnamed.url], on_warning=warnings.append))
        for _ in range(2):
            await admin.get_topic(self.topic)
        self.assertEqual([warning.split()[0] for warning in warnings], [unnamed.url])


ThreadedRequests, AsyncRequests = both_flavors(Requests)


class ThreadedRequests(ThreadedRequests):
    async def test_forked_process_opens_its_own_connection(self) -> None:
        if not (child := os.fork()):
            try:
                self.client.get_topic(self.topic)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.client.get_topic(self.topic)
        self.assertEqual((len(self.proxy.seen), len(self.proxy.connections)), (3, 2))

    async def test_names_can_be_imported_from_their_modules(self) -> None:
        for module, names in {
            spillway.client: ["Client", "SpillwayError"],
            spillway._consuming.consumer: [
                "Consumer",
                "DeadLetter",
                "Retry",
                "Handler",
                "AsyncHandler",
                "Middleware",
                "AsyncMiddleware",
            ],
            spillway._reading.messages: ["DroppedError", "Message", "read"],
            spillway._sending.producer: ["Producer", "Sent"],
        }.items():
            self.assertEqual([getattr(module, name) for name in names], [getattr(spillway, name) for name in names])

    async def test_client_of_the_other_flavor_is_rejected(self) -> None:
        self.assertRaisesRegex(TypeError, "AsyncClient", spillway.AsyncProducer, self.client, self.topic)
        self.assertRaisesRegex(TypeError, "AsyncClient", spillway.Producer, spillway.AsyncClient(token=TOKEN), "t")


class AsyncRequests(AsyncRequests):
    async def test_each_event_loop_keeps_its_own_connection(self) -> None:
        async def request_and_close() -> None:
            async with self.client:
                await self.client.get_topic(self.topic)

        await asyncio.to_thread(asyncio.run, request_and_close())
        await self.client.get_topic(self.topic)
        self.assertEqual(len(self.proxy.connections), 2)
