"""Reads serialized ``FileDescriptorProto`` messages into the syntax tree that the ``.proto`` parser builds."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from google.protobuf.descriptor_pb2 import FileDescriptorProto  # type: ignore[import-untyped]
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.frontend.comments import decode_comment
from orbit_net.compiler.frontend.descriptor_checks import check_identifiers
from orbit_net.compiler.frontend.raw import SOURCE_CODE_INFO, packed_varints, submessages, without_field
from orbit_net.compiler.frontend.tokens import Tokens
from orbit_net.compiler.frontend.tree import (
    Edition,
    Enum,
    EnumValue,
    Field,
    File,
    Import,
    Label,
    Location,
    Message,
    Method,
    Node,
    Oneof,
    Range,
    Reference,
    Service,
    Type,
    Values,
)
from orbit_net.errors import CodecError

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["read_descriptor"]

_CHILDREN: Final[dict[type[Node], dict[int, str]]] = {
    File: {4: "messages", 5: "enums", 6: "services", 7: "extensions"},
    Message: {2: "fields", 3: "messages", 4: "enums", 6: "extensions", 8: "oneofs"},
    Enum: {2: "values"},
    Service: {2: "methods"},
}
"""The field numbers of descriptor.proto, of which the paths in ``SourceCodeInfo`` consist."""
_EDITION: Final = 14
"""The field of ``FileDescriptorProto``."""
_VISIBILITY_EXPORT: Final = 2


def read_descriptor(data: bytes) -> File:
    """Return the file of a descriptor, not yet linked. Raises CompileError if it is invalid or its edition is newer."""
    try:
        file = _file(data)
        check_identifiers(file)
    except (DecodeError, CodecError, ValueError, IndexError, TypeError, RecursionError) as error:
        raise CompileError(f"invalid file descriptor: {error}") from error
    return file


def _file(data: bytes) -> File:
    # protoc passes on comments that are not UTF-8, and the pure-Python protobuf rejects them.
    proto = FileDescriptorProto.FromString(without_field(data, SOURCE_CODE_INFO))
    file = File(name=proto.name, full_name=proto.package, tokens=Tokens(""), serialized=data, options=_options(proto))
    file.edition = _edition(proto, data)
    file.imports = [
        Import(str(name), "public" if index in proto.public_dependency else "", 0)
        for index, name in enumerate(proto.dependency)
    ]
    file.messages = [_message(one, file) for one in proto.message_type]
    file.enums = [_enum(one, file) for one in proto.enum_type]
    file.services = [_service(one, file) for one in proto.service]
    file.extensions = [_field(one, file) for one in proto.extension]
    file.locations = dict(_locations(file, data))
    return file


def _edition(proto: Any, data: bytes) -> Edition:
    if proto.syntax != "editions":
        return Edition.PROTO3 if proto.syntax == "proto3" else Edition.PROTO2
    # From the bytes: an earlier google.protobuf drops an edition that it does not know.
    numbers = packed_varints(data, _EDITION)
    if numbers and numbers[-1] in tuple(Edition):
        return Edition(numbers[-1])
    if proto.name.startswith("google/protobuf/"):
        return max(Edition)
    raise CompileError(Mistake("its edition is not supported; the latest supported one is 2026", proto.name))


def _message(proto: Any, parent: Node) -> Message:
    message = Message(name=proto.name, parent=parent, options=_options(proto), is_map_entry=proto.options.map_entry)
    message.visibility = _visibility(proto)
    message.oneofs = [Oneof(name=one.name, parent=message, options=_options(one)) for one in proto.oneof_decl]
    message.fields = [_field(one, message) for one in proto.field]
    message.messages = [_message(one, message) for one in proto.nested_type]
    message.enums = [_enum(one, message) for one in proto.enum_type]
    message.extensions = [_field(one, message) for one in proto.extension]
    message.extension_ranges = [
        Range(parent=message, first=one.start, last=one.end - 1) for one in proto.extension_range
    ]
    entries = {f"{_full_name(message)}.{one.name}" for one in message.messages if one.is_map_entry}
    for field, source in zip(message.fields, proto.field, strict=True):
        field.oneof = message.oneofs[source.oneof_index] if source.HasField("oneof_index") else None
        field.is_map = not entries.isdisjoint([source.type_name, f"{_full_name(message)}.{source.type_name}"])
    return message


def _full_name(node: Node) -> str:
    """Return the name of a message as a descriptor refers to it, with a leading dot."""
    if node.parent is None:
        return f".{node.full_name}" if node.full_name else ""
    return f"{_full_name(node.parent)}.{node.name}"


def _field(proto: Any, parent: Node) -> Field:
    return Field(
        name=proto.name,
        parent=parent,
        options=_options(proto),
        label=Label(proto.label),
        number=proto.number,
        type=Type(proto.type) if proto.HasField("type") else None,
        reference=Reference(str(proto.type_name), 0) if proto.type_name else None,
        extendee=Reference(str(proto.extendee), 0) if proto.extendee else None,
        default=_encoded(proto.default_value) if proto.HasField("default_value") else None,
        json_name=proto.json_name if proto.HasField("json_name") else None,
        proto3_optional=proto.proto3_optional,
    )


def _enum(proto: Any, parent: Node) -> Enum:
    enum = Enum(name=proto.name, parent=parent, options=_options(proto), visibility=_visibility(proto))
    enum.values = [_enum_value(one, enum) for one in proto.value]
    return enum


def _enum_value(proto: Any, parent: Enum) -> EnumValue:
    value = EnumValue(name=proto.name, parent=parent, number=proto.number, options=_options(proto))
    if proto.HasField("options") and parent.file.edition >= Edition.E2026:
        from orbit_net._rpc.codec.json.enum_options import enum_json_name  # noqa: PLC0415 - slow to import

        value.json_name = enum_json_name(proto.options.SerializeToString())
    return value


def _visibility(proto: Any) -> str:
    return "export" if proto.visibility == _VISIBILITY_EXPORT else ""


def _service(proto: Any, parent: Node) -> Service:
    service = Service(name=proto.name, parent=parent)
    service.methods = [
        Method(
            name=one.name,
            parent=service,
            references=[Reference(str(one.input_type), 0), Reference(str(one.output_type), 0)],
            streams=[one.client_streaming, one.server_streaming],
        )
        for one in proto.method
    ]
    return service


def _options(proto: Any) -> Values:
    return _values(proto.options) if proto.HasField("options") else Values()


def _values(options: Any) -> Values:
    """Return the standard options, for looking them up by name."""
    values = Values()
    for field, value in options.ListFields():
        if not field.is_extension:
            found = list(value) if field.is_repeated else [value]
            values[Field(name=field.name)] = list(map(_values if field.message_type else _encoded, found))
    return values


def _encoded(value: Any) -> Any:
    return value.encode() if isinstance(value, str) else value


def _locations(file: File, data: bytes) -> Iterator[tuple[Node, Location]]:
    """Yield the declarations that ``SourceCodeInfo`` has, at the position of their names."""
    found = {
        packed_varints(location, 1): location
        for info in submessages(data, SOURCE_CODE_INFO)
        for location in submessages(info, 1)
    }
    for node, path in [(file, (2,)), *_paths(file, ())] if found else ():
        if path in found:
            line, column, *_ = packed_varints(found.get((*path, 1), found[path]), 2) or (-1, -1)
            leading, trailing, detached = (
                tuple(map(decode_comment, submessages(found[path], number))) for number in (3, 4, 6)
            )
            yield node, Location(line + 1, column + 1, detached, "".join(leading), "".join(trailing))


def _paths(node: Node, path: tuple[int, ...]) -> Iterator[tuple[Node, tuple[int, ...]]]:
    for number, attribute in _CHILDREN.get(type(node), {}).items():
        for index, child in enumerate(getattr(node, attribute)):
            yield child, (*path, number, index)
            yield from _paths(child, (*path, number, index))
