"""The address and token of a client that was given none. No test sends a request to the default address."""

import os
import pickle
import unittest
from unittest.mock import patch

from spillway import AsyncClient, Client, SigV4
from support import ENDPOINT, TOKEN

DEFAULT = "http://127.0.0.1:8080"
GATEWAY = "https://abc.execute-api.eu-west-1.amazonaws.com"


class Environment(unittest.TestCase):
    def test_bare_client_reaches_the_server_of_the_environment(self) -> None:
        with Client() as client:
            self.assertEqual((client.endpoint, client.list_topics(prefix="no-such")), (ENDPOINT, []))

    def test_token_applies_only_with_the_address_and_without_other_credentials(self) -> None:
        for kind in Client, AsyncClient:
            for client, expected in [
                (kind(), (ENDPOINT, TOKEN)),
                (kind(token="given"), (ENDPOINT, "given")),
                (kind(sign=lambda *_: {}), (ENDPOINT, None)),
                (kind(iam=SigV4(region="eu-west-1")), (ENDPOINT, None)),
                (kind(ENDPOINT), (ENDPOINT, None)),
                (kind(DEFAULT), (DEFAULT, None)),
            ]:
                self.assertEqual((client.endpoint, client.token), expected)
            with patch.dict(os.environ, SPILLWAY_ENDPOINT=""):
                client = kind()
            copied = pickle.loads(pickle.dumps(client))
            self.assertEqual([(each.endpoint, each.token) for each in (client, copied)], [(DEFAULT, None)] * 2)

    def test_address_on_aws_gets_a_signer(self) -> None:
        with patch.dict(os.environ, {"SPILLWAY_ENDPOINT": GATEWAY}, clear=True):
            self.assertIsInstance(Client()._signers[GATEWAY], SigV4)
