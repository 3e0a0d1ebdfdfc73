"""Checks what the generator relies on in file descriptors, which may come from an untrusted server or image."""

from __future__ import annotations

import re
from typing import Final

from orbit_net.compiler.frontend.enum_json_names import check_enum_json_names
from orbit_net.compiler.frontend.tree import INTEGER_RANGES, MAX_FIELD_NUMBER, Enum, Field, File, Message, Range, Type

__all__ = ["check_descriptor", "check_identifiers"]

_IDENTIFIER: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_TARGETS: Final[dict[Type | None, type]] = {Type.MESSAGE: Message, Type.GROUP: Message, Type.ENUM: Enum}
_DEFAULTS: Final[dict[Type | None, bytes]] = {
    **dict.fromkeys(INTEGER_RANGES, rb"-?\d{1,20}"),
    **dict.fromkeys((Type.FLOAT, Type.DOUBLE), rb"(?i)[-+]?(inf(inity)?|nan|(\d+(\.\d*)?|\.\d+)(e[-+]?\d+)?)"),
    Type.BOOL: rb"true|false",
    Type.STRING: rb"(?s).*",
    Type.BYTES: rb"""([ -\[\]-~]|\\[0-7abfnrtv\\?'"]|\\x[0-9a-fA-F])*""",
}


def check_identifiers(file: File) -> None:
    """Raise ValueError if the package or a declaration has a name that a ``.proto`` file could not have."""
    names = [node.name for node in file.walk() if not isinstance(node, File | Range)]
    for name in (*names, *(file.full_name.split(".") if file.full_name else ())):
        if not _IDENTIFIER.fullmatch(name):
            raise ValueError(f"{name!r:.80} is not a protobuf identifier")


def check_descriptor(file: File) -> None:
    """Record the errors of a linked file."""
    for node in file.walk():
        if isinstance(node, Field):
            _check_field(node)
        elif isinstance(node, Enum) and not node.values:
            node.error(f"the enum {node.full_name} has no values")
        elif isinstance(node, Enum):
            check_enum_json_names(node)
        elif isinstance(node, Message):
            numbers = [field.number for field in node.fields]
            if len(set(numbers)) < len(numbers):
                node.error(f"{node.full_name} uses a field number twice")
            if node.is_map_entry and (numbers != [1, 2] or node.messages or node.enums):
                node.error(f"the map entry {node.full_name} must have only a key and a value")
    for method in (method for service in file.services for method in service.methods):
        if any(target.is_map_entry for target in method.targets):
            method.error(f"{method.full_name} cannot use a map entry")


def _check_field(field: Field) -> None:
    target = field.target
    if field.number < 1 or (field.number > MAX_FIELD_NUMBER and not field.extended):
        field.error(f"{field.full_name} has the invalid number {field.number}")
    is_entry = isinstance(target, Message) and target.is_map_entry
    if field.type is None or not isinstance(target, _TARGETS.get(field.type, type(None))) or is_entry != field.is_map:
        field.error(f"{field.full_name} has an invalid type")
    elif field.default is not None and not _is_default(field, field.default):
        field.error(f"{field.full_name} has an invalid default value")


def _is_default(field: Field, text: bytes) -> bool:
    if isinstance(field.target, Enum):
        return any(value.name.encode() == text for value in field.target.values)
    return field.type in _DEFAULTS and re.fullmatch(_DEFAULTS[field.type], text) is not None
