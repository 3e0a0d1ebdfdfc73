"""Generates each protobuf package's service modules: async stubs and bases, blocking stubs, and descriptors."""

from __future__ import annotations

from pathlib import PurePosixPath
from typing import TYPE_CHECKING

from .descriptors import descriptors_name, descriptors_source
from .errors import CompileError
from .inputs import check_name
from .model import modules
from .source import source
from .sync_stub import sync_name, sync_source

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

    from .frontend.tree import File
    from .model import Module
    from .symbols import Symbols

__all__ = ["generate_services"]


def generate_services(files: Sequence[File], wanted: Collection[str], symbols: Symbols, name: str) -> dict[str, str]:
    """Return the text of a module called ``name`` for each package with services in ``wanted``, by its path.

    ``files`` are those and all that they import. Raises CompileError for what cannot be called so in Python.
    """
    for file in files:
        check_name(file.name)
    descriptors, sync = descriptors_name(name), sync_name(name)
    found = modules(files, wanted, symbols)
    packages = {file.full_name for file in files}
    _refuse_clashes(found, packages, name)
    _refuse_clashes(found, packages, descriptors)
    _refuse_clashes(found, packages, sync)
    return {
        _path(module.package, of): content
        for module in found
        for of, content in (
            (name, source(module, descriptors)),
            (descriptors, descriptors_source(module)),
            (sync, sync_source(module)),
        )
    }


def _path(package: str, module: str) -> str:
    return str(PurePosixPath(*package.split("."), f"{module}.py"))


def _refuse_clashes(found: Iterable[Module], packages: Iterable[str], name: str) -> None:
    """Python prefers a package to a module of the same name, so the module could not be imported."""
    for module in found:
        clash = f"{module.package}.{name}".removeprefix(".")
        if any(f"{package}.".startswith(f"{clash}.") for package in packages):
            raise CompileError(
                f"the generated stub module would be shadowed by the package {clash}; choose another module=NAME"
            )
