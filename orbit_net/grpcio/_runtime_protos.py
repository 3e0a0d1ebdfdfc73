"""Modules generated from ``.proto`` files at run time, by our compiler."""

from __future__ import annotations

import os
from importlib import import_module
from typing import TYPE_CHECKING

from orbit_net._base.extras import install_command

if TYPE_CHECKING:
    from types import ModuleType


def protos(protobuf_path: str) -> ModuleType:
    """Return the ``_pb2`` module of a ``.proto`` file. The file and its imports are looked up below ``sys.path``.

    Raises:
        ModuleNotFoundError: There is no such file.
        orbit_net.compiler.CompileError: A file is invalid.
        NotImplementedError: The extra ``compiler`` is missing, or ``GRPC_PYTHON_DISABLE_DYNAMIC_STUBS`` is set.
    """
    return _load(protobuf_path, "")


def services(protobuf_path: str) -> ModuleType:
    """Return the ``_pb2_grpc`` module of a ``.proto`` file. See :func:`protos`."""
    return _load(protobuf_path, "_grpc")


def protos_and_services(protobuf_path: str) -> tuple[ModuleType, ModuleType]:
    """Return the results of :func:`protos` and :func:`services`."""
    return protos(protobuf_path), services(protobuf_path)


def _load(path: str, suffix: str) -> ModuleType:
    if os.environ.get("GRPC_PYTHON_DISABLE_DYNAMIC_STUBS"):
        raise NotImplementedError(f"cannot load {path}: GRPC_PYTHON_DISABLE_DYNAMIC_STUBS is set")
    try:
        import_module("google.protobuf")  # the generated modules need it
        from orbit_net.compiler.grpcio_style.build import load_module  # noqa: PLC0415 - the compiler is an extra
    except ModuleNotFoundError as error:
        text = f"cannot load {path}: {error.name} is missing: {install_command('compiler')}"
        raise NotImplementedError(text) from error
    return load_module(os.fspath(path).replace(os.sep, "/"), suffix)
