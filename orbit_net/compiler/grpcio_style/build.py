"""Compiles ``.proto`` files to grpcio-tools style ``_pb2`` modules, written to disk or imported from memory."""

from __future__ import annotations

import sys
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.frontend import read_files
from orbit_net.compiler.frontend.file_names import check_name
from orbit_net.compiler.grpcio_style.messages import messages_source
from orbit_net.compiler.grpcio_style.names import module_name, module_path
from orbit_net.compiler.grpcio_style.services import ADAPTER_IMPORT, EITHER_IMPORT, services_source
from orbit_net.compiler.grpcio_style.typing_stub import typing_source
from orbit_net.compiler.importer import import_sources
from orbit_net.compiler.sources.inputs import Inputs

if TYPE_CHECKING:
    from types import ModuleType

    from orbit_net.compiler.frontend.tree import File


def compile_inputs(inputs: Inputs, files: list[File]) -> dict[str, str]:
    """Return the ``_pb2.py``, ``_pb2.pyi`` and ``_pb2_grpc.py`` source of each given proto (not its imports), by path.

    Raises:
        CompileError: Two of the parsed ``files`` have the same module name.
    """
    parsed = {file.name: file for file in files}
    generated: dict[str, str] = {}
    owners: dict[str, str] = {}
    for name in inputs.names:
        path, file = module_path(name), parsed[name]
        if owners.setdefault(path, name) != name:
            raise CompileError(inputs.shown(Mistake(f"{owners[path]} also generates {path}.py; rename one", name)))
        generated[f"{path}.py"] = messages_source(file)
        generated[f"{path}.pyi"] = typing_source(file)
        generated[f"{path}_grpc.py"] = services_source(file, EITHER_IMPORT)
    return dict(sorted(generated.items()))


def load_module(proto: str, suffix: str) -> ModuleType:
    """Import the ``_pb2`` module of a file below ``sys.path``, or with the ``suffix`` ``_grpc`` its services.

    The modules that are not installed are generated in memory, also those of imports.

    Raises:
        ModuleNotFoundError: There is neither such a module nor such a file.
        CompileError: A file is invalid.
    """
    module = module_name(proto) + suffix
    sources: dict[str, str] = {}
    if module not in sys.modules:
        for file in read_files(Inputs((proto,), tuple(map(Path, sys.path)))):
            if file.serialized is None:  # google.protobuf has the modules of its own files
                check_name(file.name)
                path = module_path(file.name)
                sources |= {f"{folder}/__init__.py": "" for folder in PurePosixPath(path).parents[:-1]}
                sources[f"{path}.py"] = messages_source(file)
                sources[f"{path}_grpc.py"] = services_source(file, ADAPTER_IMPORT)
    return import_sources(sources, [module])[0]
