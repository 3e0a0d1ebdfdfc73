"""Generates the module of blocking stubs, for :mod:`orbit_net.sync`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net.compiler.emitters.source import module_text, names_for
from orbit_net.compiler.emitters.stub import BLOCKING, stub_class

if TYPE_CHECKING:
    from orbit_net.compiler.emitters.model import Module

__all__ = ["sync_name", "sync_source"]


def sync_name(module: str) -> str:
    """Return what the module of blocking stubs beside a module of stubs is called."""
    return f"{module}_sync"


def sync_source(module: Module) -> str:
    """Return the module as formatted Python source; its classes have the names of those that are awaited."""
    defined = [service.stub for service in module.services]
    names = names_for(module, defined)
    classes = [stub_class(service, names, BLOCKING) for service in module.services]
    title = "Stubs of {} whose methods block, for channels of orbit_net.sync."
    return module_text(module, title, names, defined, classes)
