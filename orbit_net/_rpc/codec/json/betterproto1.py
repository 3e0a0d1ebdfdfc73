"""Writes the messages of betterproto 1 as ProtoJSON.

That library's ``to_dict`` is not used. It takes the number of an enum value for its position, and so writes wrong names
for an enum with gaps. It also drops a member of a oneof that has its default, and fails on a list of times.
"""

from __future__ import annotations

import dataclasses
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Any, get_args, get_type_hints

from orbit_net._rpc.codec.fields import camel_case
from orbit_net._rpc.codec.json.values import write_duration, write_key, write_scalar, write_timestamp
from orbit_net._rpc.codec.times import duration_parts, timestamp_parts


@dataclasses.dataclass(frozen=True, slots=True)
class Betterproto1Writer:
    """Converts the messages of the module ``library``, with ProtoJSON's options."""

    library: Any
    defaults: bool
    proto_names: bool

    def write(self, message: Any) -> dict[str, Any]:
        """Return the JSON of a message that has been parsed from bytes, as Python values."""
        kind: Any = type(message)
        written = {}
        for attribute, meta, cls in _fields(kind):
            value = getattr(message, attribute)
            if self._is_written(message, attribute, meta, value):
                name = attribute.rstrip("_")
                written[name if self.proto_names else camel_case(name)] = self._field(meta, cls, value)
        return written

    def _is_written(self, message: Any, attribute: str, meta: Any, value: Any) -> bool:
        if meta.group:
            return bool(self.library.which_one_of(message, meta.group)[0] == attribute)
        if meta.proto_type != "message" or isinstance(value, list):
            return self.defaults or bool(value)
        if isinstance(value, self.library.Message):
            return bool(self.library.serialized_on_wire(value))
        # The library represents a time that is not set as zero, and a wrapper as None.
        return value is not None and value not in (self.library.DATETIME_ZERO, timedelta(0))

    def _field(self, meta: Any, cls: Any, value: Any) -> Any:
        if meta.map_types:
            key_type, value_type = meta.map_types
            return {write_key(key_type, key): self._value(value_type, cls, one) for key, one in value.items()}
        kind = meta.wraps or meta.proto_type
        if isinstance(value, list):
            return [self._value(kind, cls, one) for one in value]
        return self._value(kind, cls, value)

    def _value(self, kind: str, cls: Any, value: Any) -> Any:
        if kind == "enum":
            return _enum_names(cls).get(value, int(value))
        if kind != "message":
            return write_scalar(kind, value)
        if isinstance(value, datetime):
            return write_timestamp(*timestamp_parts(value))
        if isinstance(value, timedelta):
            return write_duration(*duration_parts(value))
        return self.write(value)


@lru_cache(maxsize=4_096)
def _fields(cls: Any) -> list[tuple[str, Any, Any]]:
    """Return the attribute and the metadata of each field, and the class of one of its values."""
    hints, found = get_type_hints(cls, None, {}), []
    for field in dataclasses.fields(cls):
        classes = get_args(hints[field.name]) or (hints[field.name],)
        found.append((field.name, field.metadata["betterproto"], classes[-1]))
    return found


@lru_cache(maxsize=4_096)
def _enum_names(cls: Any) -> dict[int, str]:
    return {member.value: member.name for member in cls}
