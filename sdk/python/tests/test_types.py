"""Compares the options and the result of `send`, which are not generated, with the server's openapi.yaml."""

import unittest
from datetime import datetime, timedelta
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

import httpx
import yaml

from spillway import Sent
from spillway._sending.batches import MessageOptions
from support import ENDPOINT, TOKEN

Schema = dict[str, Any]
OPEN_ENUMS = {"Warnings": list[str]}  # a newer server may add values
JSON_TYPES = {str: "string", int: "integer", float: "number", bool: "boolean", NoneType: "null", timedelta: "number"}
JSON_TYPES[datetime] = "string"


def describe_hint(hint: object) -> set[str]:
    """Returns the alternatives that a type hint allows, in the same notation as `describe_schema`."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return set().union(*map(describe_hint, arguments))
    if origin in (list, dict):
        return {f"{origin.__name__} of {sorted(describe_hint(arguments[-1]))}"}
    if hint is Any:
        return {"any"}
    return {JSON_TYPES[hint]}


class TypesTest(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls) -> None:
        headers = {"Authorization": f"Bearer {TOKEN}"}
        response = httpx.get(f"{ENDPOINT}/v1/openapi.yaml", headers=headers, timeout=60, trust_env=False)
        loader = yaml.CSafeLoader if yaml.__with_libyaml__ else yaml.SafeLoader  # the first is many times faster
        cls.schemas = yaml.load(response.raise_for_status().text, loader)["components"]["schemas"]

    def describe_schema(self, schema: Schema | bool) -> set[str]:
        if schema is True or not schema:
            return {"any"}
        if "$ref" in schema:
            name = schema["$ref"].rpartition("/")[2]
            if name in OPEN_ENUMS:
                return describe_hint(OPEN_ENUMS[name])
            return self.describe_schema(self.schemas[name])
        kinds = {schema["type"]} if isinstance(schema["type"], str) else set(schema["type"])
        if "array" in kinds:
            return {f"list of {sorted(self.describe_schema(schema['items']))}"}
        if "object" in kinds:
            return {f"dict of {sorted(self.describe_schema(schema.get('additionalProperties', True)))}"}
        return kinds

    def assert_matches(self, kind: type, schema_name: str, omitted: frozenset[str] = frozenset()) -> None:
        schema = self.schemas[schema_name]
        # The server treats a null field like a missing one, so the SDK's types need not offer null.
        expected = {
            name: self.describe_schema(field) - {"null"}
            for name, field in schema["properties"].items()
            if name not in omitted
        }
        self.assertEqual({name: describe_hint(hint) for name, hint in get_type_hints(kind).items()}, expected)
        self.assertEqual(kind.__required_keys__, set(schema.get("required", [])))

    def test_result_of_send(self) -> None:
        self.assert_matches(Sent, "ProduceResult", omitted=frozenset({"error"}))  # an error is raised instead

    def test_options_of_send(self) -> None:
        self.assert_matches(
            MessageOptions, "MessageIn", omitted=frozenset({"key", "key_base64", "body", "body_base64"})
        )
