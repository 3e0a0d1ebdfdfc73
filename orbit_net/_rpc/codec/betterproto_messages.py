"""Falls back on the code of betterproto and betterproto2 for messages that the compiled codec cannot handle.

The compiled encoders are strict, and betterproto2 is not: it skips ``None`` in any field, writes several members of a
oneof, and checks few types and ranges. Programs may rely on that leniency. So when a compiled encoder rejects a
betterproto message, betterproto's own code serializes it instead. Classes that orbit_net has generated get no such
fallback, and valid messages never need it.

JSON has two fallbacks:

- If a compiled JSON writer rejects a message, the message's own class serializes it to bytes, which are then parsed
  back. That round trip yields a valid message: for example, a field that held ``None`` now has its default. The
  compiled writer then converts this valid copy.
- If a class cannot be compiled at all, the class's own ``to_json`` converts the message.

Before ``to_json`` is called, the message makes the same round trip to bytes and back. Without the round trip,
``to_json`` could write a different or invalid value. For example, ``None`` in an int64 field would become ``"None"``.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from orbit_net._base.strict_json import read_json
from orbit_net.errors import EncodeError


def is_betterproto(cls: Any) -> bool:
    """Return whether ``cls`` is a message class of betterproto, betterproto2 or a fork of them."""
    return _library(cls) is not None


def is_strict(cls: type) -> bool:
    """Return whether ``cls`` derives from :class:`orbit_net.message.Message`, which this layer cannot import."""
    return any(base.__module__ == "orbit_net.message" for base in cls.__mro__)


def own_bytes(message: Any) -> bytes | None:
    """Return the bytes that its own class gives a message which a compiled encoder has rejected, or None."""
    if is_strict(type(message)):
        return None
    try:
        # The first attempt may have consumed an iterator, and its elements would be missing without an error.
        return None if _has_iterator(message) else bytes(message.SerializeToString())
    except Exception:  # noqa: BLE001 - the caller's error is better: it names the field
        return None


def own_to_dict(message: Any, *, defaults: bool, proto_names: bool) -> Any:
    """Return the JSON of a message that cannot be compiled, as Python values. Raises :class:`EncodeError`."""
    cls = type(message)
    casings = _library(cls).Casing
    casing = casings.SNAKE if proto_names else casings.CAMEL
    try:
        as_received = cls.FromString(message.SerializeToString())
        return read_json(as_received.to_json(casing=casing, include_default_values=defaults))
    except Exception as error:
        raise EncodeError(f"{cls.__name__} cannot be encoded as JSON: {error}") from error


def own_from_dict(cls: Any, value: Any, *, ignore_unknown: bool) -> Any:
    """Return the message of a class that cannot be compiled for parsed JSON. Raises whatever the class raises."""
    if hasattr(_library(cls), "MessagePool"):  # betterproto2; its predecessor always ignores unknown fields
        message = cls.from_dict(value, ignore_unknown_fields=ignore_unknown)
    else:
        message = cls().from_dict(value)
    # from_dict checks few types: without this, a handler could get a list in a string field.
    return cls.FromString(message.SerializeToString())


def own_field_name(cls: Any, key: str) -> str:
    """Return the attribute that the class's own ``from_dict`` sets for a JSON key."""
    return str(_library(cls).safe_snake_case(key))


def _library(cls: Any) -> Any:
    """Return the module of the base class ``Message``, or None for another kind of class."""
    for base in reversed(getattr(cls, "__mro__", ())):
        if "_betterproto" in vars(base) or "_aristaproto" in vars(base):
            return sys.modules.get(base.__module__)
    return None


def _has_iterator(value: Any) -> bool:
    if isinstance(value, Mapping):
        return any(map(_has_iterator, value.values()))
    if isinstance(value, (list, tuple)):
        return any(map(_has_iterator, value))
    if dataclasses.is_dataclass(value):
        return any(_has_iterator(getattr(value, field.name)) for field in dataclasses.fields(value))
    return isinstance(value, Iterator)
