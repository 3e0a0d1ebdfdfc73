"""Generates each protobuf package's service modules: async stubs and bases, blocking stubs, and descriptors."""

from __future__ import annotations

from pathlib import PurePosixPath
from typing import TYPE_CHECKING

from orbit_net.compiler.emitters.descriptors import descriptors_name, descriptors_source
from orbit_net.compiler.emitters.source import source
from orbit_net.compiler.emitters.sync_stub import sync_name, sync_source

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net.compiler.emitters.model import Module
    from orbit_net.compiler.naming.symbols import Symbols

__all__ = ["generate_services", "module_names"]


def generate_services(modules: Iterable[Module], symbols: Symbols, name: str) -> dict[str, str]:
    """Return the text of the stub module ``name`` and of the two beside it for each package, by path."""
    generated = {}
    for module in modules:
        package = module.python_package
        stubs, descriptors, sync = (symbols.module(package, usual) for usual in module_names(name))
        generated[_path(package, stubs)] = source(module, descriptors)
        generated[_path(package, descriptors)] = descriptors_source(module)
        generated[_path(package, sync)] = sync_source(module)
    return generated


def module_names(name: str) -> tuple[str, str, str]:
    """Return the usual names of the modules of stubs, of descriptors and of blocking stubs."""
    return name, descriptors_name(name), sync_name(name)


def _path(package: str, module: str) -> str:
    return str(PurePosixPath(*package.split("."), f"{module}.py"))
