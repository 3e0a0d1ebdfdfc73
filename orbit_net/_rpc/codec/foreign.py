"""Finds the type names of messages from Google's ``protobuf`` and Buf's ``protobuf-py``, and converts them to JSON.

orbit_net depends on neither library.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Any

from orbit_net._base.strict_json import read_json
from orbit_net.errors import EncodeError


def foreign_name(cls: Any) -> str | None:
    """Return the full protobuf name of a message class of those libraries, and None for any other class."""
    if hasattr(cls, "DESCRIPTOR"):
        return str(cls.DESCRIPTOR.full_name)
    return str(cls.desc().type_name) if hasattr(cls, "from_binary") and hasattr(cls, "desc") else None


def google_class(name: str) -> Any:
    """Return the class of that name from the ``_pb2`` modules that the program has imported, or None."""
    pools = sys.modules.get("google.protobuf.descriptor_pool")
    if pools is None or not name.isascii():
        return None
    try:
        descriptor = pools.Default().FindMessageTypeByName(name)
    except KeyError:
        return None
    return import_module("google.protobuf.message_factory").GetMessageClass(descriptor)


@cache
def google_json_format() -> Any:
    """Return ``google.protobuf.json_format``.

    It ignores the JSON names of enum values until the module of their option is imported, and generated code does not
    import that.
    """
    with suppress(ImportError):  # before protobuf 7.36
        import_module("google.protobuf.json_enumvalue_options_pb2")
    return import_module("google.protobuf.json_format")


def foreign_to_dict(message: Any, *, defaults: bool = False, proto_names: bool = False) -> Any:
    """Return a message's ProtoJSON as Python values. Raises :class:`EncodeError`."""
    try:
        if hasattr(message, "DESCRIPTOR"):
            # By position: protobuf 5 has renamed the second parameter.
            return google_json_format().MessageToDict(message, defaults, proto_names)
        return read_json(message.to_json(always_emit_implicit=defaults, use_proto_field_name=proto_names))
    except Exception as error:
        raise EncodeError(f"{type(message).__name__} cannot be encoded as JSON: {error}") from error
