"""Builds a JSON template of a protobuf message with all its fields, for ``describe --msg-template``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from google.protobuf.descriptor import FieldDescriptor  # type: ignore[import-untyped]

from orbit_net._tools.cli.schema.message_formats import JsonFormat

if TYPE_CHECKING:
    from orbit_net._tools.cli.schema.schema import Schema


async def template(schema: Schema, name: str) -> str:
    """Return the JSON of a message whose fields have their default values, and whose lists have one element.

    Members of a oneof are left out, for at most one can be there.
    """
    await schema.message_class("google.protobuf.Empty")
    message = (await schema.message_class(name))()
    _fill(message, ())
    return await JsonFormat(schema, emits_defaults=True).write(message)


def _fill(message: Any, outer: tuple[str, ...]) -> None:
    kind = message.DESCRIPTOR
    if kind.full_name in outer:  # stop at a recursive type
        return
    if kind.full_name == "google.protobuf.Any":
        message.type_url = "type.googleapis.com/google.protobuf.Empty"
    elif kind.full_name == "google.protobuf.Value":
        message.null_value = 0
    else:
        for field in kind.fields:
            if field.containing_oneof is None:
                _fill_field(message, field, (*outer, kind.full_name))


def _fill_field(message: Any, field: Any, outer: tuple[str, ...]) -> None:
    value = getattr(message, field.name)
    if field.type not in (FieldDescriptor.TYPE_MESSAGE, FieldDescriptor.TYPE_GROUP):
        if field.is_repeated:
            value.append(_default(field))
        elif field.has_presence:
            setattr(message, field.name, field.default_value)
    elif not field.is_repeated:
        value.SetInParent()
        _fill(value, outer)
    elif not field.message_type.GetOptions().map_entry:
        _fill(value.add(), outer)
    else:
        key, inner = field.message_type.fields_by_number[1], field.message_type.fields_by_number[2]
        if inner.type == FieldDescriptor.TYPE_MESSAGE:
            _fill(value[_default(key)], outer)
        else:
            value[_default(key)] = _default(inner)


def _default(field: Any) -> Any:
    """Return the default value of one element: that of the field itself is an empty list."""
    if field.type == FieldDescriptor.TYPE_ENUM:
        return field.enum_type.values[0].number
    if field.type == FieldDescriptor.TYPE_BYTES:
        return b""
    return {FieldDescriptor.CPPTYPE_STRING: "", FieldDescriptor.CPPTYPE_BOOL: False}.get(field.cpp_type, 0)
