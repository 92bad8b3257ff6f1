"""Every request goes to a local proxy that verifies signatures with the AWS SDK for Go."""

import asyncio
import os
import re
import tempfile
import time
import unittest
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from threading import Event
from unittest.mock import patch

from botocore.credentials import RefreshableCredentials

from spillway import AsyncClient, Client, Consumer, Credentials, Producer, SigV4, SpillwayError
from spillway._api.base import BaseClient
from spillway._api.container_credentials import container_url, is_safe
from spillway._http.exchanges import Request
from spillway._http.urls import split_url
from support import Proxy, json_reply
from timing import be_patient

PROXY = os.environ["SPILLWAY_IAM_ENDPOINT"]
FUNCTION_URL = "https://abc.lambda-url.eu-north-1.on.aws/"
GATEWAY_URL = "https://abc.execute-api.eu-west-1.amazonaws.com"


def credentials(key: str) -> Credentials:
    return Credentials(key, f"secret/{key}", None if key == "permanent" else f"token/{key}")


class SigV4Test(unittest.TestCase):
    def setUp(self) -> None:
        be_patient(self)
        self.sent: list[str] = []  # for each request, the access key, or else the Authorization header
        environment = {"AWS_ACCESS_KEY_ID": "env", "AWS_SECRET_ACCESS_KEY": "secret/env", "AWS_REGION": "us-east-2"}
        self.enterContext(patch.dict(os.environ, environment | {"AWS_SESSION_TOKEN": "token/env"}, clear=True))
        exchange = BaseClient._exchange
        self.enterContext(patch.object(BaseClient, "_exchange", lambda c, request: exchange(c, self.to_proxy(request))))

    def to_proxy(self, request: Request) -> Request:
        headers = {name.title(): value for name, value in request.headers.items()}
        self.sent.append(re.sub(r".*Credential=(\w+)/.*", r"\1", headers.get("Authorization", "")))
        site, target = split_url(request.url)
        host = headers.pop("Host", site.authority)
        if site.scheme == "https":
            headers["X-Test-Host"] = host
        return replace(request, url=PROXY + target, headers=headers)

    def test_async_client_signs_without_blocking_the_loop(self) -> None:
        asked, loop_has_run = Event(), Event()

        def provider() -> Credentials:
            asked.set()
            self.assertTrue(loop_has_run.wait(60))
            return credentials("slow")

        async def main() -> None:
            async with AsyncClient("https://ABC.lambda-url.eu-north-1.on.aws:443", iam=SigV4(provider)) as client:
                listing = asyncio.create_task(client.list_topics(prefix="no-such"))
                await asyncio.to_thread(asked.wait)
                loop_has_run.set()
                self.assertEqual(await listing, [])

        asyncio.run(main())
        self.assertEqual(self.sent, ["slow"])

    def serve_container_credentials(self, *lifetimes: float) -> Proxy:
        """Serves the keys c0, c1 and so on with these lifetimes, and then fails."""
        endpoint = Proxy()
        self.addCleanup(endpoint.stop)
        replies = [
            json_reply(
                {"AccessKeyId": f"c{n}", "SecretAccessKey": f"secret/c{n}", "Token": f"token/c{n}"}
                | {"Expiration": datetime.fromtimestamp(time.time() + lifetime, UTC).strftime("%FT%TZ")}
            )
            for n, lifetime in enumerate(lifetimes)
        ]
        endpoint.intercept = lambda *_: replies.pop(0) if replies else (500, {}, b"")
        os.environ["AWS_CONTAINER_CREDENTIALS_FULL_URI"] = f"{endpoint.url}/credentials"
        return endpoint

    def test_container_credentials_apply_without_keys_and_are_renewed(self) -> None:
        endpoint, client = self.serve_container_credentials(200, 3600), Client(FUNCTION_URL)
        client.call("GET", "/v1/topics")
        del os.environ["AWS_ACCESS_KEY_ID"]
        os.environ["AWS_CONTAINER_AUTHORIZATION_TOKEN"] = "from a variable"
        client.call("GET", "/v1/topics")
        token_file = Path(self.enterContext(tempfile.TemporaryDirectory()), "token")
        token_file.write_text("from a file\n")
        os.environ["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"] = str(token_file)
        for _ in range(2):
            client.call("GET", "/v1/topics")
        self.assertEqual(self.sent, ["env", "c0", "c1", "c1"])
        self.assertEqual([h["Authorization"] for _, _, h in endpoint.seen], ["from a variable", "from a file"])

    def test_container_credentials_outlast_a_failed_renewal_until_they_expire(self) -> None:
        del os.environ["AWS_ACCESS_KEY_ID"]
        self.serve_container_credentials(-1, 200)
        client = Client(FUNCTION_URL)
        for _ in range(3):
            client.call("GET", "/v1/topics")
        self.assertEqual(self.sent, ["c0", "c1", "c1"])
        with self.assertRaisesRegex(SpillwayError, "^no_credentials.*status 500"):
            Client(FUNCTION_URL).call("GET", "/v1/topics")

    def test_container_endpoint_must_be_local_or_use_tls(self) -> None:
        """Sends no request."""
        os.environ["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"] = "/v2/credentials/a"
        self.assertEqual(container_url(), "http://169.254.170.2/v2/credentials/a")
        urls = [container_url(), "http://[::1]:9001", "https://a.example", "http://a.example", "http://192.0.2.1"]
        self.assertEqual([is_safe(split_url(url)[0]) for url in urls], [True, True, True, False, False])

    def test_address_or_options_decide_the_scope(self) -> None:
        for client in [
            Client(FUNCTION_URL),
            Client(FUNCTION_URL, token="for the gateway"),
            Client(GATEWAY_URL),
            Client(GATEWAY_URL, iam=SigV4(lambda: credentials("permanent"), region="us-west-1", service="lambda")),
            Client("https://gateway.example:8443", iam=SigV4()),
            Client("https://function.example", iam=SigV4(region="ap-south-1", service="lambda")),
        ]:
            client.call("GET", "/v1/topics")
        self.assertEqual(self.sent, ["env", "env", "env", "permanent", "env", "env"])
        self.assertEqual(SigV4().scope(f"{PROXY}/_aws/lambda-url/abc"), ("lambda", "us-east-2"))

    def test_other_authentication_is_not_replaced(self) -> None:
        for client in [
            Client(GATEWAY_URL, token="t"),
            Client(FUNCTION_URL, sign=lambda *_: {"authorization": "own"}),
            Client("https://abc.lambda-url.eu-north-1.on.aws.example"),
        ]:
            self.assertRaisesRegex(SpillwayError, "not signed", client.call, "GET", "/v1/topics")
        self.assertEqual(self.sent, ["Bearer t", "own", ""])

    def test_unusual_paths_queries_and_headers(self) -> None:
        client = Client(FUNCTION_URL, sign=lambda *_: {"X-Note": "two  spaces", "User-Agent": "test"})
        # The server's own error shows that the signature was accepted.
        for path in ["/v1/a%20b/c:d(e)*~%C3%A9", "/v1/x?b=2&a-b=3&a=%2B+%C3%A9*/&b=1&empty=&flag"]:
            self.assertRaisesRegex(SpillwayError, "^route_not_found", client.call, "POST", path, {"text": "é"})

    def test_names_of_delayed_messages(self) -> None:
        client, topic, name = Client(FUNCTION_URL), self.id(), "cart/../4 2+%é&=*'~"
        client.create_topic(topic, delays="allowed")
        client.replace_named(topic, name, "a", delay=60)
        self.assertEqual(client.get_named(topic, name).name, name)
        client.cancel_named(topic, name)

    def test_presigned_requests_are_not_signed(self) -> None:
        client = Client(FUNCTION_URL, sign=lambda _, url, __: {"X-Fault": "by-reference"} if "/claims" in url else {})
        topic, large, received = self.id(), os.urandom(2 << 20), []
        client.create_topic(topic)
        client.create_subscription(topic, "s", visibility_timeout=600)
        Producer(client, topic).send(large).result()
        client.call("POST", f"/v1/topics/{topic}/seal")
        Consumer(client, topic, "s", lambda message: received.append(message.body == large), wait=0.1).run()
        self.assertEqual((received, self.sent.count("")), ([True], 2))  # the upload and the download

    def test_each_attempt_uses_current_credentials(self) -> None:
        keys, faults = iter(["first", "second"]), iter(["gateway", ""])
        signer = SigV4(lambda: credentials(next(keys)))
        Client(FUNCTION_URL, iam=signer, sign=lambda *_: {"X-Fault": next(faults)}).call("GET", "/v1/topics")
        self.assertEqual(self.sent, ["first", "second"])

    def test_boto_credentials_are_refreshed(self) -> None:
        def metadata(key: str, hours: int) -> dict[str, str]:
            expiry = (datetime.now(UTC) + timedelta(hours=hours)).isoformat()
            return {"access_key": key, "secret_key": f"secret/{key}", "token": f"token/{key}", "expiry_time": expiry}

        expired = RefreshableCredentials.create_from_metadata(metadata("old", -1), lambda: metadata("new", 1), "test")
        Client(FUNCTION_URL, iam=SigV4(expired)).call("GET", "/v1/topics")
        self.assertEqual(self.sent, ["new"])

    def test_provider_is_retried_only_after_it_has_worked(self) -> None:
        outcomes = iter([None, "first", None, "second"])

        def provider() -> Credentials:
            if key := next(outcomes):
                return credentials(key)
            raise OSError("unplugged")

        client = Client(FUNCTION_URL, iam=SigV4(provider))
        self.assertRaisesRegex(SpillwayError, "^no_credentials: .*unplugged", client.call, "GET", "/v1/topics")
        client.call("GET", "/v1/topics")
        client.call("GET", "/v1/topics")
        self.assertEqual(self.sent, ["first", "second"])

    def test_errors_explain_and_hide_secrets(self) -> None:
        os.environ["AWS_SECRET_ACCESS_KEY"] = "wrong"
        with self.assertRaisesRegex(SpillwayError, r"^http_error: status 403: the signature does not match\Z"):
            Client(FUNCTION_URL).call("GET", "/v1/topics")
        self.assertEqual(repr(credentials("k")), "Credentials(access_key='k')")
        os.environ.clear()
        self.assertRaisesRegex(SpillwayError, "AWS_ACCESS_KEY_ID", Client(FUNCTION_URL).call, "GET", "/v1/topics")
        self.assertRaisesRegex(ValueError, "AWS_REGION", Client, "https://function.example", iam=SigV4())
        self.assertRaisesRegex(ValueError, "token", Client, GATEWAY_URL, iam=SigV4(), token="t")
        self.assertEqual(self.sent, ["env"])
