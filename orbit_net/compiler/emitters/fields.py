"""Generates the Python declaration of one field of a protobuf message."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.emitters.layout import call, literal
from orbit_net.compiler.frontend.defaults import single_precision
from orbit_net.compiler.frontend.features import feature, is_delimited, is_packable, is_packed
from orbit_net.compiler.frontend.tokens import string_value
from orbit_net.compiler.frontend.tree import INTEGER_RANGES, Enum, Label, Message, Type, camel_case

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from orbit_net.compiler.emitters.namespace import Namespace
    from orbit_net.compiler.frontend.tree import Field
    from orbit_net.compiler.naming.symbols import Symbols

__all__ = ["SCALARS", "WRAPPERS", "FieldWriter"]

SCALARS: Final[dict[Type | None, str]] = {
    **dict.fromkeys(INTEGER_RANGES, "int"),
    Type.DOUBLE: "float",
    Type.FLOAT: "float",
    Type.BOOL: "bool",
    Type.STRING: "str",
    Type.BYTES: "bytes",
}
_TYPE_NAMES: Final[dict[Type | None, str]] = {
    kind: '"message"' if kind is Type.GROUP else f'"{kind.name.lower()}"' for kind in Type
}
WRAPPERS: Final = {
    f"google.protobuf.{name}Value": SCALARS[Type[name.upper()]]
    for name in ("Bool", "Int32", "Int64", "UInt32", "UInt64", "Float", "Double", "String", "Bytes")
}
"""The builtin type that a field has in place of each wrapper message."""
_TIMES: Final = {"google.protobuf.Timestamp": "datetime", "google.protobuf.Duration": "timedelta"}


class FieldWriter:
    """Writes the fields of one class; ``attributes`` are the names of all of them."""

    def __init__(
        self, symbols: Symbols, names: Namespace, attributes: Collection[str], arrays: Collection[Field]
    ) -> None:
        self._arrays = arrays
        self._symbols = symbols
        self._names = names
        self._attributes = attributes

    def declaration(self, attribute: str, field: Field) -> str:
        """Return the annotated assignment of a field or an extension."""
        if field.is_map and isinstance(field.target, Message):
            parts = field.target.fields
            annotation, arguments = self._map(*parts)
        else:
            parts = [field]
            annotation, arguments = self._plain(field)
        name = field.full_name if field.extended else field.name
        if name != attribute:
            arguments.append(f'name="{name}"')
        if field.json_name is not None and field.json_name != camel_case(field.name):
            arguments.append(f"json_name={literal(field.json_name)}")
        if any(part.type is Type.STRING for part in parts) and feature(field, "utf8_validation") == "NONE":
            arguments.append("verify_utf8=False")
        head = f'    {attribute}: "{annotation}" = {self._names.runtime("declare")}('
        return call(head, [str(field.number), *arguments], ")")

    def _map(self, key: Field, value: Field) -> tuple[str, list[str]]:
        meta = [_TYPE_NAMES[key.type], _TYPE_NAMES[value.type], *self._unwrap("unwrap_2", value)]
        annotation = f"{self._builtin('dict')}[{self._type(key)}, {self._type(value)}]"
        function = f"{self._names.use('betterproto2')}.map_meta" if len(meta) > 2 else ""  # a pair imports faster
        return annotation, ['"map"', f"map_meta={function}({', '.join(meta)})"]

    def _plain(self, field: Field) -> tuple[str, list[str]]:
        annotation, arguments = self._type(field), [_TYPE_NAMES[field.type], *self._unwrap("unwrap", field)]
        if field.label is Label.REPEATED:
            is_array = field in self._arrays
            annotation = f"{self._names.runtime('Array') if is_array else self._builtin('list')}[{annotation}]"
            arguments += ["repeated=True", "array=True"] if is_array else ["repeated=True"]
            if is_packable(field) and not is_packed(field):
                arguments.append("packed=False")
        elif presence := list(self._presence(field)):
            annotation = f"{annotation} | None"
            arguments += presence
        elif field.type is Type.ENUM:
            arguments.append(f"default_factory=lambda: {annotation}(0)")
        if isinstance(field.target, Message) and is_delimited(field):
            arguments.append("delimited=True")
        return annotation, arguments

    def _presence(self, field: Field) -> Iterator[str]:
        """Yield the arguments of a singular field with explicit presence, and nothing for one without."""
        presence = feature(field, "field_presence")
        if presence == "IMPLICIT" and not (field.oneof or field.extended or isinstance(field.target, Message)):
            return
        yield "optional=True"
        if field.label is Label.REQUIRED or presence == "LEGACY_REQUIRED":
            yield "required=True"
        if field.oneof and not field.proto3_optional:
            yield f'group="{field.oneof.name}"'
        if field.default is not None:
            yield f"default={self._default(field, field.default)}"

    def _default(self, field: Field, text: bytes) -> str:
        if isinstance(field.target, Enum):
            return str(next(value.number for value in field.target.values if value.name == text.decode()))
        match SCALARS[field.type]:
            case "str":
                return literal(text.decode("utf-8", "surrogateescape"))
            case "bytes":
                return literal(string_value(f'"{text.decode()}"'))
            case "bool":
                return str(text == b"true")
            case "int":
                return str(int(text))
            case _:
                number = single_precision(float(text)) if field.type is Type.FLOAT else float(text)
                return repr(number) if math.isfinite(number) else f'{self._builtin("float")}("{number}")'

    def _type(self, field: Field) -> str:
        """Return the Python type of one value."""
        if field.target is None:
            return self._builtin(SCALARS[field.type])
        name = field.target.full_name
        if name in WRAPPERS:
            return self._builtin(WRAPPERS[name])
        if name in _TIMES:
            return f"{self._names.use('datetime')}.{_TIMES[name]}"
        return self._names.reference(self._symbols[field.target])

    def _unwrap(self, keyword: str, field: Field) -> list[str]:
        target = field.target
        if target is None or not (target.full_name in WRAPPERS or target.full_name in _TIMES):
            return []
        return [f"{keyword}=lambda: {self._names.reference(self._symbols[target])}"]

    def _builtin(self, name: str) -> str:
        return self._names.builtin(name, self._attributes)
