"""Converts the classes of betterproto and betterproto2 that cannot be compiled, with their own JSON methods.

Before ``to_json`` is called, the message makes a round trip to bytes and back. Without it, ``to_json`` could write a
different or invalid value. For example, ``None`` in an int64 field would become ``"None"``. The messages of betterproto
1 are written by :mod:`.betterproto1`.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from inspect import signature
from typing import Any

from orbit_net._base.strict_json import read_json
from orbit_net._rpc.codec.betterproto_messages import betterproto_library, is_betterproto2, is_strict
from orbit_net._rpc.codec.fields import Field, fields_of
from orbit_net._rpc.codec.json.betterproto1 import Betterproto1Writer
from orbit_net.errors import EncodeError


def own_to_dict(message: Any, *, defaults: bool, proto_names: bool) -> Any:
    """Return the JSON of a message that cannot be compiled, as Python values. Raises :class:`EncodeError`."""
    cls = type(message)
    library = betterproto_library(cls)
    casing = library.Casing.SNAKE if proto_names else library.Casing.CAMEL
    try:
        as_received = cls.FromString(message.SerializeToString())
        if _is_version_1(library):
            return Betterproto1Writer(library, defaults, proto_names).write(as_received)
        return read_json(as_received.to_json(casing=casing, include_default_values=defaults))
    except Exception as error:
        raise EncodeError(f"{cls.__name__} cannot be encoded as JSON: {error}") from error


def own_from_dict(cls: Any, value: Any, *, ignore_unknown: bool) -> Any:
    """Return the message of a class that cannot be compiled for parsed JSON. Raises whatever the class raises."""
    if hasattr(betterproto_library(cls), "MessagePool"):  # betterproto2; its predecessor always ignores unknown fields
        if is_betterproto2(cls):
            value = _with_attribute_names(cls, value)
        message = cls.from_dict(value, ignore_unknown_fields=ignore_unknown)
    else:
        message = cls().from_dict(value)
    # from_dict checks few types: without this, a handler could get a list in a string field.
    return cls.FromString(message.SerializeToString())


def _with_attribute_names(cls: Any, value: Any) -> Any:
    """Return parsed JSON in which betterproto2 finds every field.

    It derives the attribute from the key, and so takes ``xYZ``, the JSON name of ``x_y_z``, for an unknown field.
    """
    if not isinstance(value, Mapping) or is_strict(cls) or cls.__module__.endswith("google.protobuf"):
        return value
    fields, renamed = _fields_by_key(cls), {}
    for key, inner in value.items():
        if (field := fields.get(key)) is None:
            renamed[key] = inner
        elif own_field_name(cls, key) == field.name:  # the class's own from_dict may look for this key
            renamed[key] = _field_with_attribute_names(field, inner)
        elif own_field_name(cls, field.name) != field.name:
            raise ValueError(f"betterproto2 cannot read the field {field.name} from JSON; use 'orbit-net gen'")
        else:
            renamed[field.name] = _field_with_attribute_names(field, inner)
    return renamed


def _field_with_attribute_names(field: Field, value: Any) -> Any:
    if field.kind.type != "message" or field.kind.wrapper:
        return value
    if field.key is not None and isinstance(value, Mapping):
        return {key: _with_attribute_names(field.kind.cls, one) for key, one in value.items()}
    if field.repeated and isinstance(value, list):
        return [_with_attribute_names(field.kind.cls, one) for one in value]
    return _with_attribute_names(field.kind.cls, value)


@lru_cache(maxsize=4_096)
def _fields_by_key(cls: Any) -> dict[str, Field]:
    return {key: field for field in fields_of(cls) for key in (field.json_name, field.name)}


@lru_cache(maxsize=8)
def _is_version_1(library: Any) -> bool:
    return "casing" not in signature(library.Message.to_json).parameters


def own_field_name(cls: Any, key: str) -> str:
    """Return the attribute that the class's own ``from_dict`` sets for a JSON key."""
    return str(betterproto_library(cls).safe_snake_case(key))
