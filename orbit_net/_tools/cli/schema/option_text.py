"""Prints the options of protobuf declarations in ``.proto`` syntax."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from google.protobuf import text_format  # type: ignore[import-untyped]
from google.protobuf.descriptor import FieldDescriptor  # type: ignore[import-untyped]
from google.protobuf.text_encoding import CEscape  # type: ignore[import-untyped]

if TYPE_CHECKING:
    from collections.abc import Iterator


def option_lines(options: Any) -> Iterator[str]:
    """Yield a line for each option of a declaration that has a block."""
    yield from (f"option {name} = {value};" for name, value in _options(options))


def field_options(proto: Any) -> str:
    """Return the bracketed options of a field or enum value, or an empty string."""
    options = list(_options(proto.options))
    if getattr(proto, "default_value", ""):
        options.insert(0, ("default", _default(proto)))
    if getattr(proto, "json_name", "") and proto.json_name != _json_name(proto.name):
        options.append(("json_name", f'"{proto.json_name}"'))
    return f" [{', '.join(f'{name} = {value}' for name, value in options)}]" if options else ""


def _options(options: Any) -> Iterator[tuple[str, str]]:
    for field, value in sorted(options.ListFields(), key=lambda one: (one[0].is_extension, one[0].full_name)):
        if field.name == "map_entry":
            continue
        name = f"(.{field.full_name})" if field.is_extension else field.name
        for one in value if field.is_repeated else [value]:
            yield name, _value(field, one)


def _value(field: Any, value: Any) -> str:
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        return f"{{ {text_format.MessageToString(value, as_one_line=True)} }}"
    if field.type == FieldDescriptor.TYPE_ENUM:
        found = field.enum_type.values_by_number.get(value)
        return str(value) if found is None else str(found.name)
    if field.type in (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES):
        return _quoted(value)
    return str(value).lower() if isinstance(value, bool) else str(value)


def _default(field: Any) -> str:
    if field.type == field.TYPE_STRING:
        return _quoted(field.default_value)
    text: str = field.default_value
    return f'"{text}"' if field.type == field.TYPE_BYTES else text


def _quoted(value: str | bytes) -> str:
    return f'"{CEscape(value, as_utf8=isinstance(value, str))}"'


def _json_name(name: str) -> str:
    """Return a field's default JSON name, by protoc's rule."""
    first, *others = name.split("_")
    return first + "".join(part[:1].upper() + part[1:] for part in others)
