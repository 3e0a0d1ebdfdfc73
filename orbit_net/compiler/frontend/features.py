"""Resolves Protobuf Editions features, such as closed enums and packed encoding, for ``.proto`` declarations."""

from __future__ import annotations

from typing import Final

from orbit_net.compiler.frontend.tree import Edition, Enum, Field, Label, Node, Type

__all__ = ["feature", "is_closed", "is_delimited", "is_packable", "is_packed", "own_feature"]

_FEATURES: Final = {
    # The names of the values from 1 on, and the defaults of proto2, proto3, 2023, 2024 and 2026.
    "field_presence": (("EXPLICIT", "IMPLICIT", "LEGACY_REQUIRED"), (1, 2, 1, 1, 1)),
    "enum_type": (("OPEN", "CLOSED"), (2, 1, 1, 1, 1)),
    "repeated_field_encoding": (("PACKED", "EXPANDED"), (2, 1, 1, 1, 1)),
    "utf8_validation": (("", "VERIFY", "NONE"), (3, 2, 2, 2, 2)),
    "message_encoding": (("LENGTH_PREFIXED", "DELIMITED"), (1, 1, 1, 1, 1)),
    "json_format": (("ALLOW", "LEGACY_BEST_EFFORT"), (2, 1, 1, 1, 1)),
    "enforce_naming_style": (("STYLE2024", "STYLE_LEGACY", "STYLE2026"), (2, 2, 2, 1, 3)),
    "default_symbol_visibility": (("EXPORT_ALL", "EXPORT_TOP_LEVEL", "LOCAL_ALL", "STRICT"), (1, 1, 1, 2, 4)),
    "enforce_proto_limits": (("LEGACY_NO_EXPLICIT_LIMITS", "PROTO_LIMITS2026"), (1, 1, 1, 1, 2)),
}


def own_feature(node: Node, name: str) -> str | None:
    """Return the value of a feature if the declaration itself sets it."""
    features = node.options.last("features")
    number = None if features is None else features.last(name)
    return dict(enumerate(_FEATURES[name][0], 1)).get(number) if number else None


def feature(node: Node, name: str) -> str:
    """Return the value of a feature that a declaration sets or inherits."""
    current: Node | None = node
    while current is not None:
        if current.options and (found := own_feature(current, name)):
            return found
        current = current.oneof if isinstance(current, Field) and current.oneof else current.parent
    names, defaults = _FEATURES[name]
    return names[defaults[node.file.edition - Edition.PROTO2] - 1]


def is_closed(target: Node | None) -> bool:
    """Return whether a type is a closed enum."""
    return isinstance(target, Enum) and feature(target, "enum_type") == "CLOSED"


def is_packable(field: Field) -> bool:
    """Return whether a field is a list of numbers, booleans or enum values."""
    return field.label is Label.REPEATED and field.type not in (Type.STRING, Type.BYTES, Type.MESSAGE, Type.GROUP)


def is_packed(field: Field) -> bool:
    """Return whether a field is written in the packed encoding."""
    option = field.options.last("packed")
    return is_packable(field) and (feature(field, "repeated_field_encoding") == "PACKED" if option is None else option)


def is_delimited(field: Field) -> bool:
    """Return whether a field is written as a group."""
    in_map = field.is_map or getattr(field.parent, "is_map_entry", False)
    delimited = field.type is Type.MESSAGE and not in_map and feature(field, "message_encoding") == "DELIMITED"
    return delimited or field.type is Type.GROUP
