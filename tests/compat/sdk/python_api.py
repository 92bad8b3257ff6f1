"""Prints the public API of the Python SDK, one fact per line, so that a compatible change only adds lines.

Usage: python_api.py SOURCE_DIRECTORY
"""

import ast
import importlib
import inspect
import re
import sys
import typing
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from inspect import Parameter


def type_name(annotation: object) -> str:
    """Formats an annotation as the baseline spells it.

    It leaves out module names and expands aliases, so that a class may move to another module, or a type get a name.
    """
    members = typing.get_args(annotation)
    if typing.get_origin(annotation) is AsyncGenerator and len(members) == 1:
        annotation = AsyncGenerator[members[0], None]
    if isinstance(annotation, typing.Union) and typing.IO[bytes] in members:
        return f"Union[{', '.join(map(type_name, members))}]"
    return re.sub(r"(?:\w+\.)*(\w+)", lambda match: expand(match[1]), inspect.formatannotation(annotation))


def expand(name: str) -> str:
    alias = getattr(sys.modules["spillway.types"], name, None)
    if isinstance(alias, typing.TypeAliasType):
        return type_name(alias.__value__)
    return "~T" if name == "T" else name


def supertypes(annotation: object) -> Iterator[str]:
    """Yields a type and, for an iterator class, the protocol that it implements: a function may return a subtype."""
    yield type_name(annotation)
    for base in getattr(annotation, "__orig_bases__", ()):
        origin = typing.get_origin(base)
        for protocol in (Iterator, AsyncIterator):
            if inspect.isclass(origin) and issubclass(origin, protocol):
                yield f"{protocol.__name__}[{type_name(typing.get_args(base)[0])}]"


def describe_function(name: str, function: Callable[..., object]) -> Iterator[str]:
    signature = inspect.signature(function)
    parameters = [p for p in signature.parameters.values() if p.name != "self"]
    required = [p.name for p in parameters if p.default is p.empty and p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    yield f"{name}: requires ({', '.join(required)})"
    if signature.return_annotation not in (None, Parameter.empty):
        yield from (f"{name}: returns {returned}" for returned in supertypes(signature.return_annotation))
    for position, p in enumerate(parameters):
        # The repr of a sentinel has its address, which differs between runs.
        default = "" if p.default is p.empty else re.sub(r" at 0x\w+", "", f" = {p.default!r}")
        if typing.get_origin(p.annotation) is typing.Unpack:
            for key, annotation in typing.get_type_hints(typing.get_args(p.annotation)[0]).items():
                yield f"{name}: takes {key}: {type_name(annotation)}"
        elif p.kind in (p.VAR_POSITIONAL, p.VAR_KEYWORD):
            yield f"{name}: takes {'*args' if p.kind is p.VAR_POSITIONAL else '**kwargs'}: {type_name(p.annotation)}"
        else:
            yield f"{name}: takes {p.name}: {type_name(p.annotation)}{default}"
            if p.kind is not p.KEYWORD_ONLY:
                yield f"{name}: takes {p.name} at position {position}"


def is_public(cls: type) -> bool:
    return not cls.__module__.startswith("spillway") or cls.__name__ in sys.modules["spillway"].__all__


def describe_class(name: str, cls: type) -> Iterator[str]:
    yield f"{name}: class"
    yield from (f"{name}: subclass of {base.__name__}" for base in cls.__mro__[1:-1] if is_public(base))
    if typing.is_typeddict(cls):
        yield from (f"{name}: key {key}: {type_name(value)}" for key, value in typing.get_type_hints(cls).items())
        return
    attributes = {attribute for base in cls.__mro__ for attribute in inspect.get_annotations(base)}
    attributes |= {attribute for attribute, member in vars(cls).items() if isinstance(member, property)}
    for node in ast.walk(ast.parse(inspect.getsource(cls))):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self":
            attributes.add(node.attr)
    yield from (f"{name}.{attribute}: attribute" for attribute in attributes if not attribute.startswith("_"))
    for member, function in inspect.getmembers(cls, inspect.isfunction):
        if not member.startswith("_") or member in ("__init__", "__enter__", "__exit__"):
            yield from describe_function(f"{name}.{member}", function)


def main() -> None:
    sys.path.insert(0, sys.argv[1])
    sdk = importlib.import_module("spillway")
    for name in sdk.__all__:
        value = getattr(sdk, name)
        if typing.get_origin(value):
            print(f"{name}: alias of {type_name(value)}")
        else:
            print(*(describe_class if inspect.isclass(value) else describe_function)(name, value), sep="\n")


if __name__ == "__main__":
    main()
