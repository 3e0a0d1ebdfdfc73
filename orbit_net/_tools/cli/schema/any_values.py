"""Resolves the types packed in ``google.protobuf.Any`` fields before a message is printed."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from google.protobuf.descriptor import FieldDescriptor  # type: ignore[import-untyped]
from google.protobuf.descriptor_pb2 import FileDescriptorProto  # type: ignore[import-untyped]

from orbit_net._tools.cli.failure import Failure
from orbit_net._tools.cli.schema.message_bytes import parsed
from orbit_net.errors import RpcError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._tools.cli.schema.schema import Schema


_UNKNOWN: Final = "orbit_net.cli.Unknown"
_MAX_DEPTH: Final = 100


async def reveal(schema: Schema, message: Any, depth: int = 0) -> None:
    """Load the type of every Any in ``message`` into the pool of ``schema``.

    As in grpcurl, an Any of an unknown type is replaced by a message with its type URL, an error and its bytes.
    """
    for value in _values_in(message):
        if depth >= _MAX_DEPTH:
            raise Failure(f"the message has Any values nested more than {_MAX_DEPTH} deep")
        name = value.type_url.rpartition("/")[2]
        if not name:
            continue
        try:
            kind = None if await schema.find(name) is None else await schema.message_class(name)
        except (Failure, RpcError):  # the call's deadline may have expired already
            kind = None
        if kind is None:
            await _replace(schema, value, name)
            continue
        inner = parsed(kind, value.value)
        await reveal(schema, inner, depth + 1)
        value.value = inner.SerializeToString()


async def _replace(schema: Schema, value: Any, name: str) -> None:
    schema.add_file(_unknown())
    text = f"{name} is not recognized; see @value for raw binary message data"
    kind = await schema.message_class(_UNKNOWN)
    value.value = kind(type=value.type_url, error=text, value=value.value).SerializeToString()
    value.type_url = f"type.googleapis.com/{_UNKNOWN}"


def _unknown() -> Any:
    package, _, name = _UNKNOWN.rpartition(".")
    file = FileDescriptorProto(name="orbit_net/cli/unknown.proto", package=package, syntax="proto3")
    message = file.message_type.add(name=name)
    for number, (field, kind) in enumerate((("type", "STRING"), ("error", "STRING"), ("value", "BYTES")), 1):
        message.field.add(name=field, number=number, label=1, type=f"TYPE_{kind}", json_name=f"@{field}")
    return file


def _values_in(message: Any) -> Iterator[Any]:
    """Yield the outermost Any values of a message."""
    if message.DESCRIPTOR.full_name == "google.protobuf.Any":
        yield message
        return
    for field, value in message.ListFields():
        if field.type != FieldDescriptor.TYPE_MESSAGE:
            continue
        if not field.is_repeated:
            yield from _values_in(value)
        elif not field.message_type.GetOptions().map_entry:
            for one in value:
                yield from _values_in(one)
        elif field.message_type.fields_by_name["value"].type == FieldDescriptor.TYPE_MESSAGE:
            for one in value.values():
                yield from _values_in(one)
