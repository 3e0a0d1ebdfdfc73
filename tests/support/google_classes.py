"""google.protobuf's classes of any protos, and the comparison of generated classes with them."""

from __future__ import annotations

import importlib
import random
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any

from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.descriptor_pool import DescriptorPool

from orbit_net._rpc.codec.fields import fields_of
from orbit_net.codec import Codec
from orbit_net.compiler import compile_protos, write
from orbit_net.compiler.frontend import read_protos
from orbit_net.compiler.sources.inputs import find_inputs

__all__ = ["Generated", "compare", "fill", "scalar"]

_CODEC = Codec()
_SPECIAL = {"google.protobuf.Timestamp", "google.protobuf.Duration"}


class Generated:
    """Protos, given from path to text, that were generated as a package below ``directory`` and for google.protobuf."""

    def __init__(self, protos: Mapping[str, str], directory: Path, package: str) -> None:
        for name, text in protos.items():
            path = directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, encoding="utf-8")
        self._package = package
        self._directory = directory
        paths = [str(directory / name) for name in protos]
        self._pool = DescriptorPool()
        write(compile_protos(paths, [directory]), directory / package)
        for data in read_protos(find_inputs(paths, [directory])):
            self._pool.AddSerializedFile(data)

    def module(self, name: str) -> ModuleType:
        """Import a generated module; the empty name is that of files without a package."""
        sys.path.insert(0, str(self._directory))
        try:
            return importlib.import_module(f"{self._package}.{name}".rstrip("."))
        finally:
            sys.path.remove(str(self._directory))

    def theirs(self, name: str) -> Any:
        """Return google.protobuf's class of a message."""
        return message_factory.GetMessageClass(self._pool.FindMessageTypeByName(name))

    def forget(self) -> None:
        """Take the modules out of Python's memory."""
        for name in [name for name in sys.modules if name.split(".")[0] == self._package]:
            del sys.modules[name]


def compare(message: Any, cls: Any) -> Any:
    """Assert that our class reads what google.protobuf has written, and writes the same bytes; return our message."""
    # Of the class: a field may be called like the method.
    data = type(message).SerializeToString(message, deterministic=True)
    read = _CODEC.decode(data, cls)
    assert not [one for one in _within(read) if one._unknown_fields], f"{cls.__name__} does not know all of {data!r}"
    assert _CODEC.encode(read, cls) == data
    return read


def _within(message: Any) -> Iterator[Any]:
    """Yield a message of ours and all that are nested in it."""
    yield message
    for field in fields_of(type(message)):
        if field.kind.type != "message" or field.kind.wrapper:
            continue
        value = getattr(message, field.name)
        for one in value.values() if field.key else value if field.repeated else [value]:
            if one is not None:
                yield from _within(one)


def fill(message: Any, chance: random.Random, depth: int = 3) -> Any:
    """Give about half the fields of google.protobuf's message values, and return it."""
    if message.DESCRIPTOR.full_name in _SPECIAL:
        message.seconds, message.nanos = chance.choice([(0, 0), (5, 0), (7, 123_456_000), (2**31, 1000)])
        return message
    for field in message.DESCRIPTOR.fields:
        is_message = field.type in (FieldDescriptor.TYPE_MESSAGE, FieldDescriptor.TYPE_GROUP)
        if chance.random() < 0.5 or (is_message and not depth):
            continue
        if is_message and field.message_type.GetOptions().map_entry:
            _fill_map(getattr(message, field.name), field.message_type, chance, depth)
        elif field.is_repeated and is_message:
            for _ in range(chance.randrange(3)):
                fill(getattr(message, field.name).add(), chance, depth - 1)
        elif field.is_repeated:
            getattr(message, field.name).extend(scalar(field, chance) for _ in range(chance.randrange(4)))
        elif is_message:
            nested = getattr(message, field.name)
            type(nested).SetInParent(nested)
            fill(nested, chance, depth - 1)
        else:
            setattr(message, field.name, scalar(field, chance))
    return message


def _fill_map(target: Any, entry: Any, chance: random.Random, depth: int) -> None:
    key, value = entry.fields_by_name["key"], entry.fields_by_name["value"]
    for _ in range(chance.randrange(3)):
        if value.message_type is not None:
            fill(target[scalar(key, chance)], chance, depth - 1)
        else:
            target[scalar(key, chance)] = scalar(value, chance)


def scalar(field: Any, chance: random.Random) -> Any:
    """Return a value for one of google.protobuf's fields."""
    match field.cpp_type:
        case FieldDescriptor.CPPTYPE_STRING if field.type == FieldDescriptor.TYPE_BYTES:
            return chance.choice([b"", b"\x00\xff", b"b" * 200])
        case FieldDescriptor.CPPTYPE_STRING:
            return chance.choice(["", "text", "grüße \U0001f680", "t" * 130])
        case FieldDescriptor.CPPTYPE_BOOL:
            return chance.random() < 0.5
        case FieldDescriptor.CPPTYPE_ENUM:
            return chance.choice(field.enum_type.values).number
        case FieldDescriptor.CPPTYPE_FLOAT | FieldDescriptor.CPPTYPE_DOUBLE:
            return chance.choice([0.0, -0.0, 1.5, -(2.0**40), float("inf")])
        case FieldDescriptor.CPPTYPE_INT32:
            return chance.choice([0, 1, -1, 127, 128, 2**31 - 1, -(2**31)])
        case FieldDescriptor.CPPTYPE_INT64:
            return chance.choice([0, 1, -1, 127, 128, 2**63 - 1, -(2**63)])
        case FieldDescriptor.CPPTYPE_UINT32:
            return chance.choice([0, 1, 127, 128, 2**32 - 1])
        case _:
            return chance.choice([0, 1, 127, 128, 2**64 - 1])
