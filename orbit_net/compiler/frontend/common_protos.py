"""Finds the ``.proto`` files in installed packages: ``google/api``, ``google/rpc``, ``google/type`` and more."""

from __future__ import annotations

import zipfile
from importlib import import_module
from importlib.metadata import PackageNotFoundError, distribution
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from importlib.resources.abc import Traversable

__all__ = ["find_common", "missing_hint", "validation_rules"]

_VALIDATE = "buf/validate/validate.proto"
_JSON_OPTIONS = ("google/protobuf/json_enumvalue_options.proto", "google/protobuf/json_options.proto")
_PACKAGE = "googleapis-common-protos"
_FOLDERS = ("google/api/", "google/cloud/", "google/logging/", "google/longrunning/", "google/rpc/", "google/type/")
_RENAMED = {"google/longrunning/operations.proto": "google/longrunning/operations_proto.proto"}
"""Files that the package has under another name than the one they are imported by."""


def find_common(name: str) -> Traversable | None:
    """Return the file of an import from ``google/``, if an installed package has it."""
    if name.startswith("google/protobuf/"):
        # The features of other languages, such as cpp_features.proto: the package protobuf has no descriptors of them.
        return _installed("grpcio-tools", f"grpc_tools/_proto/{name}")
    if name.startswith("google/"):
        return _installed(_PACKAGE, name) or _installed(_PACKAGE, _RENAMED.get(name, name))
    return None


def validation_rules(name: str) -> bytes | None:
    """Return the serialized descriptor of ``name`` if it is protovalidate's file, and that package is installed."""
    if name != _VALIDATE:
        return None
    try:
        return bytes(import_module("protovalidate").ViolationsPb.desc().file.proto.to_binary())
    except (ImportError, AttributeError):  # before version 2, it has no descriptor
        return None


def missing_hint(name: str) -> str:
    """Return where to get an import that was not found, or an empty text."""
    if name == _VALIDATE:
        return "install protovalidate, or run buf export buf.build/bufbuild/protovalidate --output deps and add -I deps"
    if name in _JSON_OPTIONS:
        return "it needs version 7.36 or later of the package protobuf"
    if name.startswith("google/protobuf/") and name.endswith("_features.proto"):
        return "it comes with protoc: add -I with protoc's include folder"
    return (
        f"install {_PACKAGE}" if name.startswith(_FOLDERS) and not _installed(_PACKAGE, "google/api/http.proto") else ""
    )


def _installed(package: str, name: str) -> Traversable | None:
    try:
        located: object = distribution(package).locate_file(name)
    except PackageNotFoundError:
        return None
    path = located if isinstance(located, zipfile.Path) else Path(str(located))
    return path if path.is_file() else None
