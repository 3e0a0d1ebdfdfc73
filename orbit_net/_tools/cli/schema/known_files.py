"""Descriptors of Google's common protos, as a fallback for servers whose reflection omits them."""

from __future__ import annotations

from importlib import import_module
from typing import Final

_HOMES: Final = {
    "google.protobuf": ("any", "duration", "empty", "field_mask", "struct", "timestamp", "wrappers", "type", "api"),
    "google.rpc": ("error_details", "status", "code", "http"),
}
"""The files of each package."""


def known_file(name: str) -> bytes | None:
    """Return the serialized FileDescriptorProto with this import path, or None."""
    if not name.startswith("google/"):
        return None
    try:
        module = import_module(f"{name.removesuffix('.proto').replace('/', '.')}_pb2")
    except ImportError:
        return None
    data: bytes = module.DESCRIPTOR.serialized_pb
    return data


def known_file_of(symbol: str) -> bytes | None:
    """Return the serialized file that declares a message, or None."""
    package, _, name = symbol.rpartition(".")
    for home in _HOMES.get(package, ()):
        module = import_module(f"{package}.{home}_pb2")
        if name in module.DESCRIPTOR.message_types_by_name:
            return known_file(module.DESCRIPTOR.name)
    return None
