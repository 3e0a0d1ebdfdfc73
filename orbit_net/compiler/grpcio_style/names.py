"""Derives the names of generated ``_pb2`` modules by protoc's rules, and the Python code that refers to them."""

from __future__ import annotations

import keyword
from typing import TYPE_CHECKING

from orbit_net.compiler.marker import GRPCIO_MARK

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net.compiler.frontend.tree import File


def module_name(proto: str) -> str:
    """Return the module of messages for the name of a ``.proto`` file."""
    return proto.removesuffix(".proto").replace("-", "_").replace("/", ".") + "_pb2"


def module_path(proto: str) -> str:
    """Return the path of that module, without a suffix."""
    return module_name(proto).replace(".", "/")


def header(file: File) -> str:
    """Return the comment lines that start each generated file."""
    return f"{GRPCIO_MARK}{file.name}"


def is_importable(dotted: str) -> bool:
    """Whether a dotted name can be written in Python source."""
    return all(part.isascii() and part.isidentifier() and not keyword.iskeyword(part) for part in dotted.split("."))


def alias(proto: str) -> str:
    """Return the name under which a module of messages is imported. Different modules get different names."""
    escaped = module_name(proto).replace("_", "__").replace(".", "_dot_")
    name = "".join(
        each if each.isascii() and (each.isalnum() or each == "_") else f"_x{ord(each)}_" for each in escaped
    )
    return f"_{name}" if name[0].isdigit() else name


def import_lines(protos: Iterable[str]) -> list[str]:
    """Return the statements that import the modules of these files."""
    lines = []
    for proto in dict.fromkeys(protos):
        module = module_name(proto)
        package, _, last = module.rpartition(".")
        if not is_importable(module):
            lines += ["import importlib as _importlib", f"{alias(proto)} = _importlib.import_module({module!r})"]
        else:
            lines.append(f"{f'from {package} ' if package else ''}import {last} as {alias(proto)}")
    return lines
