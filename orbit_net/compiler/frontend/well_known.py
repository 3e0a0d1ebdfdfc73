"""Provides the well-known ``google/protobuf/*.proto`` files, from the descriptors in the ``protobuf`` package."""

from __future__ import annotations

import re
from functools import cache
from importlib import import_module

from orbit_net.compiler.frontend.descriptors import read_descriptor
from orbit_net.compiler.frontend.symbols import Scope, Symbols
from orbit_net.compiler.frontend.tree import File, Message

__all__ = ["descriptor_message", "well_known_file"]


def well_known_file(name: str) -> File | None:
    """Return a file that comes with protobuf, not yet linked; None if it has no such file."""
    if not re.fullmatch(r"google/protobuf/(compiler/)?\w+\.proto", name, re.ASCII):
        return None
    try:
        data = import_module(name.removesuffix(".proto").replace("/", ".") + "_pb2").DESCRIPTOR.serialized_pb
    except ModuleNotFoundError:
        return None
    return read_descriptor(data)


def descriptor_message(name: str) -> Message:
    """Return a message of descriptor.proto. Options use it whether or not a file imports that."""
    message = _descriptor_symbols().nodes[f"google.protobuf.{name}"]
    assert isinstance(message, Message)
    return message


@cache
def _descriptor_symbols() -> Symbols:
    file, symbols = well_known_file("google/protobuf/descriptor.proto"), Symbols()
    assert file is not None
    symbols.declare(file)
    Scope(symbols, file).link()
    return symbols
