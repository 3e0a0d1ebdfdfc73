"""The files of ``google/protobuf``, from the descriptors that the package ``protobuf`` has."""

from __future__ import annotations

import re
from functools import cache
from importlib import import_module
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorProto  # type: ignore[import-untyped]

from .symbols import Scope, Symbols
from .tokens import Tokens
from .tree import (
    Edition,
    Enum,
    EnumValue,
    Field,
    File,
    Import,
    Label,
    Message,
    Node,
    Oneof,
    Range,
    Reference,
    Type,
    Values,
)

__all__ = ["descriptor_message", "well_known_file"]


def well_known_file(name: str) -> File | None:
    """Return a file that comes with protobuf, not yet linked; None if it has no such file."""
    if not re.fullmatch(r"google/protobuf/(compiler/)?\w+\.proto", name, re.ASCII):
        return None
    try:
        data = import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2").DESCRIPTOR.serialized_pb
    except ModuleNotFoundError:
        return None
    proto = FileDescriptorProto.FromString(data)
    edition = proto.edition or (Edition.PROTO3 if proto.syntax == "proto3" else Edition.PROTO2)
    file = File(name=name, full_name=proto.package, tokens=Tokens(""), serialized=data, options=_values(proto.options))
    file.edition = Edition(min(edition, max(Edition)))
    file.imports = [Import(dependency, "", 0) for dependency in proto.dependency]
    file.messages = [_message(one, file) for one in proto.message_type]
    file.enums = [_enum(one, file) for one in proto.enum_type]
    file.extensions = [_field(one, file) for one in proto.extension]
    return file


def descriptor_message(name: str) -> Message:
    """Return a message of descriptor.proto. Options use it whether or not a file imports that."""
    message = _descriptor_symbols().nodes[f"google.protobuf.{name}"]
    assert isinstance(message, Message)
    return message


@cache
def _descriptor_symbols() -> Symbols:
    file, symbols = well_known_file("google/protobuf/descriptor.proto"), Symbols()
    assert file is not None
    symbols.declare(file)
    Scope(symbols, file).link()
    return symbols


def _message(proto: Any, parent: Node) -> Message:
    message = Message(name=proto.name, parent=parent, is_map_entry=proto.options.map_entry)
    message.oneofs = [Oneof(name=one.name, parent=message) for one in proto.oneof_decl]
    message.fields = [_field(one, message) for one in proto.field]
    message.messages = [_message(one, message) for one in proto.nested_type]
    message.enums = [_enum(one, message) for one in proto.enum_type]
    message.extension_ranges = [
        Range(parent=message, first=one.start, last=one.end - 1) for one in proto.extension_range
    ]
    entries = tuple(f".{message.name}.{one.name}" for one in message.messages if one.is_map_entry)
    for field, source in zip(message.fields, proto.field, strict=True):
        field.oneof = message.oneofs[source.oneof_index] if source.HasField("oneof_index") else None
        field.is_map = source.type_name.endswith(entries)
    return message


def _field(proto: Any, parent: Node) -> Field:
    return Field(
        name=proto.name,
        parent=parent,
        options=_values(proto.options),
        label=Label(proto.label),
        number=proto.number,
        type=Type(proto.type),
        reference=Reference(proto.type_name, 0) if proto.type_name else None,
        extendee=Reference(proto.extendee, 0) if proto.extendee else None,
    )


def _enum(proto: Any, parent: Node) -> Enum:
    enum = Enum(name=proto.name, parent=parent, options=_values(proto.options))
    enum.values = [
        EnumValue(name=one.name, parent=enum, number=one.number, options=_values(one.options)) for one in proto.value
    ]
    return enum


def _values(options: Any) -> Values:
    """Return options for looking them up by name."""
    values = Values()
    for field, value in options.ListFields():
        found = [one.encode() if isinstance(one, str) else one for one in (value if field.is_repeated else [value])]
        values[Field(name=field.name)] = list(map(_values, found)) if field.message_type else found
    return values
