"""Checks the rules of ``.proto`` files that use Protobuf Editions: features, names, limits and visibility."""

from __future__ import annotations

import re
from collections import Counter
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.frontend.features import feature, is_closed, is_packable, own_feature
from orbit_net.compiler.frontend.tree import (
    Edition,
    Enum,
    EnumValue,
    Field,
    File,
    Label,
    Message,
    Method,
    Oneof,
    Service,
    Type,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net.compiler.frontend.symbols import Symbols
    from orbit_net.compiler.frontend.tree import Node

__all__ = ["check_edition_rules", "check_visibility", "lifetime_problem"]

_TITLE: Final = "TitleCase", re.compile(r"[A-Z][A-Za-z0-9]*")
_LOWER: Final = "lower_snake_case", re.compile(r"[a-z](?:[a-z0-9.]|_(?=[a-z]))*")
_UPPER: Final = "UPPER_SNAKE_CASE", re.compile(r"[A-Z](?:[A-Z0-9]|_(?=[A-Z]))*")
_STYLES: Final[dict[type, tuple[str, re.Pattern[str]]]] = {
    **dict.fromkeys((Message, Enum, Service, Method), _TITLE),
    **dict.fromkeys((File, Field, Oneof), _LOWER),
    EnumValue: _UPPER,
}
_ACCESSOR_PREFIXES: Final = ("has_", "get_", "set_", "clear_")
_ACCESSOR_SUFFIX: Final = "_value"

_MAX_FIELDS: Final = 1_500
_MAX_ONEOFS: Final = 1_000
_MAX_ONEOF_FIELDS: Final = 1_200
_MAX_ENUM_VALUES: Final = 1_700
"""The limits of ``PROTO_LIMITS2026``."""


def check_edition_rules(node: Node, symbols: Symbols) -> None:
    """Record the errors of one declaration."""
    for problem in _problems(node):
        node.error(problem)
    if node.file.edition < Edition.E2026:
        return
    if isinstance(node, Field | Oneof) and feature(node, "enforce_naming_style") == "STYLE2026":
        _check_accessor_names(node, symbols)
    elif isinstance(node, Enum):
        _check_limit(node, len(node.values), _MAX_ENUM_VALUES, "values")
    elif isinstance(node, Message):
        _check_limit(node, len(node.fields), _MAX_FIELDS, "fields")
        _check_limit(node, len(node.oneofs), _MAX_ONEOFS, "oneofs")
        for oneof, count in Counter(field.oneof for field in node.fields if field.oneof).items():
            _check_limit(oneof, count, _MAX_ONEOF_FIELDS, "fields")


def _check_accessor_names(node: Field | Oneof, symbols: Symbols) -> None:
    """Other languages' generators derive methods such as ``has_x`` from a field ``x``."""
    remedy = "rename it, or set features.enforce_naming_style = STYLE2024"
    if node.name == "descriptor":
        node.error(f"the name descriptor collides with generated code; {remedy}")
    message = node.extended if isinstance(node, Field) and node.extendee else node.parent
    if message is None:
        return
    stems = {node.name.removesuffix(_ACCESSOR_SUFFIX), *map(node.name.removeprefix, _ACCESSOR_PREFIXES)}
    for stem in sorted(stems - {node.name}):
        other = symbols.nodes.get(f"{message.full_name}.{stem}")
        if isinstance(other, Oneof) or (isinstance(other, Field) and other.extendee is None):
            node.error(f"the name {node.name} collides with generated code for the {other.KIND} {stem}; {remedy}")


def _check_limit(node: Node, count: int, limit: int, what: str) -> None:
    if count > limit and feature(node, "enforce_proto_limits") == "PROTO_LIMITS2026":
        remedy = "set features.enforce_proto_limits = LEGACY_NO_EXPLICIT_LIMITS to allow that"
        node.error(f"the {node.KIND} {node.name} has more than {limit} {what}; {remedy}")


def check_visibility(file: File) -> None:
    """Record where a file uses a type that is local to another one."""
    for node in file.walk():
        used = (node.target, node.extended) if isinstance(node, Field) else getattr(node, "targets", ())
        for target in used:
            if target is not None and target.file is not file and not _is_exported(target):
                node.error(f"{target.full_name} is local to {target.file.name}; mark it export there")


def lifetime_problem(node: Node) -> str | None:
    """Return what is wrong with the ``feature_support`` of a field or an enum value, if anything."""
    support = node.options.last("feature_support")
    if support is None:
        return None
    introduced, deprecated, removed = (
        support.last(f"edition_{name}") for name in ("introduced", "deprecated", "removed")
    )
    if (deprecated is None) != (support.last("deprecation_warning") is None):
        return "feature_support needs both edition_deprecated and deprecation_warning, or neither"
    if removed != introduced and (removed is None) != (support.last("removal_error") is None):
        return "feature_support needs both edition_removed and removal_error, or neither"
    given = [edition for edition in (introduced, deprecated, removed) if edition is not None]
    if given != sorted(given) or (deprecated is not None and deprecated == removed):
        return "the editions of feature_support must be in the order introduced, deprecated, removed"
    return None


def _is_exported(target: Message | Enum) -> bool:
    default = feature(target, "default_symbol_visibility")
    by_default = default == "EXPORT_ALL" or (default == "EXPORT_TOP_LEVEL" and isinstance(target.parent, File))
    return target.visibility == "export" if target.visibility else by_default


def _problems(node: Node) -> Iterator[str]:
    for field, [value, *_] in (node.options.last("features") or {}).items():
        if field.extendee is None and value == 0:
            yield f"the feature {field.name} must have a known value"
    name = node.full_name if isinstance(node, File) else node.name
    if name and node.span is not None and feature(node, "enforce_naming_style") != "STYLE_LEGACY":
        style, pattern = _STYLES[type(node)]
        if not pattern.fullmatch(name):
            yield f"the name {name} must be in {style}, or set features.enforce_naming_style = STYLE_LEGACY"
    if isinstance(node, File):
        if own_feature(node, "field_presence") == "LEGACY_REQUIRED":
            yield "LEGACY_REQUIRED cannot be the default of a file"
        if node.options.last("java_string_check_utf8") is not None:
            yield "the option java_string_check_utf8 is not allowed in editions"
    elif isinstance(node, Field) and node.type is not None:
        yield from _field_problems(node)
    elif isinstance(node, Message | Enum) and node.visibility == "export" and isinstance(node.parent, Message):
        strict = feature(node, "default_symbol_visibility") == "STRICT"
        if strict and not _is_namespace(node.parent, node):
            yield "with STRICT visibility a nested type cannot be exported"


def _is_namespace(message: Message, nested: Node) -> bool:
    """Return whether a message only serves as the scope of an enum: it is top-level, local and can have no field."""
    closed = any(one.first == 1 and one.to_max for one in message.reserved)
    return isinstance(nested, Enum) and isinstance(message.parent, File) and message.visibility != "export" and closed


def _field_problems(field: Field) -> Iterator[str]:
    if field.options.last("packed") is not None:
        yield "the option packed is not allowed in editions; use features.repeated_field_encoding"
    if field.options.last("ctype") is not None and field.file.edition >= Edition.E2024:
        yield "the option ctype is not allowed since edition 2024; use features.(pb.cpp).string_type"
    presence, repeated = feature(field, "field_presence"), field.label is Label.REPEATED
    is_message = isinstance(field.target, Message)
    if presence == "IMPLICIT" and not (repeated or is_message or field.oneof or field.extendee):
        if field.default is not None:
            yield "a field with implicit presence cannot have a default value"
        if is_closed(field.target):
            yield "a field with implicit presence cannot be of a closed enum"
    if presence == "LEGACY_REQUIRED" and field.extendee:
        yield "an extension cannot be required"
    if not field.options or getattr(field.parent, "is_map_entry", False):
        return
    if own_feature(field, "field_presence") and (field.oneof or repeated or field.extendee):
        yield "repeated fields, extensions and the fields of a oneof cannot set field_presence"
    if own_feature(field, "field_presence") == "IMPLICIT" and is_message:
        yield "a message field cannot have implicit presence"
    encoding = own_feature(field, "repeated_field_encoding")
    if encoding and not repeated:
        yield "only repeated fields can set repeated_field_encoding"
    elif encoding == "PACKED" and not is_packable(field):
        yield "only repeated numbers, booleans and enums can be packed"
    parts = field.target.fields if isinstance(field.target, Message) and field.is_map else [field]
    if own_feature(field, "utf8_validation") and all(part.type is not Type.STRING for part in parts):
        yield "only strings can set utf8_validation"
    if own_feature(field, "message_encoding") and (field.is_map or not is_message):
        yield "only message fields can set message_encoding"
