"""Serializing a Pydantic model or dataclass so that its class reads it back equal."""

import dataclasses
import json
from collections.abc import Iterator
from typing import Any

# The options of Pydantic's serialization, in order of preference. `round_trip` omits computed fields, for example.
ENCODINGS: list[dict[str, bool]] = [
    {},
    {"by_alias": True},
    {"round_trip": True},
    {"by_alias": True, "round_trip": True},
]
ADVICE = 'To send it anyway, pass a dict, or default=lambda model: model.model_dump(mode="json")'
SECRET_ADVICE = (
    "Pydantic writes asterisks in place of a secret. To send its value, give the field a field_serializer that calls "
    "get_secret_value"
)


def is_model(value: object) -> bool:
    return hasattr(type(value), "__pydantic_validator__")


def dump_model(model: Any) -> object:  # noqa: ANN401
    """Returns a JSON value, or raises ValueError. The error quotes no value, because it may reach a log."""
    acceptable: list[object] = []
    problems: list[str] = []
    for options in ENCODINGS:
        dumped = dump(model, options)
        encoded = json.dumps(dumped, allow_nan=False)
        try:
            received = model.__pydantic_validator__.validate_json(encoded)
        except Exception as error:
            problems.append(f"validating it raises {type(error).__name__}. {ADVICE}")
            continue
        if changed := dict(changed_fields(model, received)):
            has_secret = any(hasattr(value, "get_secret_value") for value in changed.values())
            problems.insert(0, f"these fields change: {', '.join(changed)}. {SECRET_ADVICE if has_secret else ADVICE}")
        elif dump(received, options | {"exclude_unset": True}) == dumped:
            return dumped
        else:  # some fields were not read and merely have their defaults, so other instances need other names
            acceptable.append(dumped)
    if acceptable:
        return acceptable[0]
    raise ValueError(f"{type(model).__qualname__} does not come back equal from its JSON: {problems[0]}")


def dump(model: Any, options: dict[str, bool]) -> object:  # noqa: ANN401
    if dataclasses.is_dataclass(model):
        return type(model).__pydantic_serializer__.to_python(model, mode="json", **options)  # type: ignore[union-attr]
    return model.model_dump(mode="json", **options)


def changed_fields(sent: Any, received: Any, path: str = "") -> Iterator[tuple[str, object]]:  # noqa: ANN401
    """Yields the path and value of each difference. Unlike `==`, it ignores private attributes, which are not sent."""
    if is_equal(sent, received):
        return
    before, after = parts_of(sent), parts_of(received)
    if before is None or after is None or type(sent) is not type(received) or before.keys() != after.keys():
        yield path, sent
        return
    for name in before:  # keys and indexes are data, and stay out of the path
        inner = path if isinstance(sent, dict | list | tuple) else f"{path}.{name}".lstrip(".")
        yield from changed_fields(before[name], after[name], inner)


def parts_of(value: Any) -> dict[Any, object] | None:  # noqa: ANN401
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if is_model(value):
        return {name: getattr(value, name) for name in type(value).model_fields} | {"model_extra": value.model_extra}
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    return value if isinstance(value, dict) else None


def is_equal(sent: Any, received: Any) -> bool:  # noqa: ANN401
    try:
        return bool(sent == received)
    except ValueError:  # the comparison of arrays has no truth value
        return hasattr(sent, "tolist") and hasattr(received, "tolist") and sent.tolist() == received.tolist()
