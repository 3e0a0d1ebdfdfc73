"""The methods, messages and enums in file descriptors, as REST routes and OpenAPI need them."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.descriptor import (
    NO_SIDE_EFFECTS,
    FileDescriptor,
    MethodDescriptor,
    MethodOptions,
)
from orbit_net._rpc.codec.fields import SCALAR_NAMES, camel_case
from orbit_net._rpc.codec.pool import SPECIAL

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._rpc.codec.descriptor import EnumDescriptor, FieldDescriptor, MessageDescriptor

WELL_KNOWN: Final = "google.protobuf."

_TYPES: Final = {0: "", 10: "message", 11: "message", **SCALAR_NAMES}
"""The names of ``FieldDescriptorProto.Type``, by number. A group counts as a message."""
_BEHAVIORS: Final = (
    *("OPTIONAL", "REQUIRED", "OUTPUT_ONLY", "INPUT_ONLY", "IMMUTABLE", "UNORDERED_LIST", "NON_EMPTY_DEFAULT"),
    "IDENTIFIER",
)
"""The names of ``google.api.FieldBehavior``, from the number 1 on."""
_REQUIRED: Final = 2
_REPEATED: Final = 3
_STRUCTURED: Final = frozenset({"Any", "ListValue", "Struct", "Value"})

_parse: Final = lru_cache(maxsize=256)(FileDescriptor.parse)


@dataclass(frozen=True, slots=True)
class Field:
    """A field of a message.

    ``type`` is the name of a scalar type, "enum" or "message". For the last two, ``target`` is the type's full name.
    For a map they describe the values, and ``key_type`` the keys. ``oneof`` is the name of the field's oneof, or "".
    ``behaviors`` has the names of its ``google.api.field_behavior``.
    """

    name: str
    json_name: str
    number: int
    type: str
    target: str
    repeated: bool
    key_type: str
    required: bool
    oneof: str
    deprecated: bool
    behaviors: tuple[str, ...]

    @property
    def is_map(self) -> bool:
        """Whether the field is a map."""
        return bool(self.key_type)

    @property
    def is_mask(self) -> bool:
        """Whether the field is a single ``FieldMask``."""
        return special(self.target) == "FieldMask" and not self.repeated

    @property
    def has_fields(self) -> bool:
        """Whether the field's JSON is an object of fields, which a dotted path can name."""
        return self.type == "message" and not (self.repeated or special(self.target))

    @property
    def is_text(self) -> bool:
        """Whether the field's values can be written in a URL: each is a JSON string, number or boolean."""
        if self.is_map or self.type != "message":
            return not self.is_map
        return bool(name := special(self.target)) and name not in _STRUCTURED


@dataclass(frozen=True, slots=True)
class Method:
    """A method. ``request`` and ``reply`` are full names of messages, or "" if it has no descriptor."""

    path: str
    request: str
    reply: str
    client_streaming: bool
    server_streaming: bool
    options: MethodOptions

    @property
    def name(self) -> str:
        """The full name: ``package.Service.Method``."""
        return self.path[1:].replace("/", ".")

    @property
    def is_safe(self) -> bool:
        """Whether the method is declared free of side effects."""
        return self.options.idempotency_level == NO_SIDE_EFFECTS


class ApiSchema:
    """Messages, enums and the comments of declarations, each by full name."""

    def __init__(self) -> None:
        self.comments: dict[str, str] = {}
        self.enums: dict[str, list[str]] = {}
        """The names that JSON is written with."""
        self._enum_names: dict[str, set[str]] = {}
        self._messages: dict[str, MessageDescriptor] = {}
        self._fields: dict[str, dict[str, Field]] = {}

    def add(self, files: Iterable[bytes]) -> list[Method]:
        """Add serialized file descriptors, and return their methods. Raises :class:`ValueError` for an invalid one."""
        methods: list[Method] = []
        for data in dict.fromkeys(files):
            file = _parse(data)
            scope = f"{file.package}." if file.package else ""
            self._declare(scope, file.message_type, file.enum_type)
            methods += (_method(scope + service.name, each) for service in file.service for each in service.method)
        return methods

    def _declare(self, scope: str, messages: list[MessageDescriptor], enums: list[EnumDescriptor]) -> None:
        for enum in enums:
            self.enums[scope + enum.name] = list(dict.fromkeys(value.json_name for value in enum.value))
            self._enum_names[scope + enum.name] = {name for one in enum.value for name in (one.name, one.json_name)}
        for message in messages:
            self._messages[scope + message.name] = message
            self._declare(f"{scope}{message.name}.", message.nested_type, message.enum_type)

    def __contains__(self, name: str) -> bool:
        return name in self._messages or name in self.enums

    def has_enum_value(self, enum: str, name: str) -> bool:
        """Return whether ``name`` is the name or the JSON name of a value of an enum."""
        return name in self._enum_names.get(enum, ())

    def fields(self, message: str) -> list[Field]:
        """Return the fields of a message; none if it is unknown."""
        described = self._messages.get(message)
        return [] if described is None else [self._field(described, each) for each in described.field]

    def field(self, message: str, name: str) -> Field | None:
        """Return the field that has a proto or JSON name, or None. A type with a special JSON form has no fields."""
        if message not in self._fields:
            fields = () if special(message) else self.fields(message)
            self._fields[message] = {key: each for each in fields for key in (each.name, each.json_name)}
        return self._fields[message].get(name)

    def resolve(self, message: str, path: str) -> tuple[Field, ...] | None:
        """Return the fields along a dotted path of proto or JSON names, or None if there is no such field."""
        found: list[Field] = []
        for name in path.split("."):
            if found and not found[-1].has_fields:
                return None
            if (field := self.field(message, name)) is None:
                return None
            found.append(field)
            message = field.target
        return tuple(found)

    def _field(self, message: MessageDescriptor, field: FieldDescriptor) -> Field:
        entry = self._messages.get(field.type_name[1:])
        value = entry.field[1] if entry is not None and entry.options is not None and entry.options.map_entry else field
        in_oneof = field.oneof_index is not None and not field.proto3_optional
        behaviors = () if field.options is None else field.options.field_behavior
        return Field(
            name=field.name,
            json_name=field.json_name or camel_case(field.name),
            number=field.number,
            type=_TYPES[value.type],
            target=value.type_name[1:],
            repeated=field.label == _REPEATED,
            key_type="" if entry is None or value is field else _TYPES[entry.field[0].type],
            required=field.label == _REQUIRED,
            oneof=message.oneof_decl[field.oneof_index or 0].name if in_oneof else "",
            deprecated=field.options is not None and field.options.deprecated,
            behaviors=tuple(name for number, name in enumerate(_BEHAVIORS, 1) if number in behaviors),
        )


def special(message: str) -> str:
    """Return the short name of a well-known type that has a JSON form of its own, or ""."""
    name = message.removeprefix(WELL_KNOWN)
    return name if name != message and name in SPECIAL else ""


def _method(service: str, method: MethodDescriptor) -> Method:
    return Method(
        path=f"/{service}/{method.name}",
        request=method.input_type[1:],
        reply=method.output_type[1:],
        client_streaming=method.client_streaming,
        server_streaming=method.server_streaming,
        options=method.options or MethodOptions(),
    )
