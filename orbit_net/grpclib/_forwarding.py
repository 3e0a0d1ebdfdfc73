"""Gives a module the remaining names of grpclib's module, such as the type aliases that annotations import."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["other_names"]


def other_names(module: str) -> Callable[[str], Any]:
    """Return the ``__getattr__`` for ``module``, which is the full name of one of ours."""

    def find(name: str) -> Any:
        if name.startswith("__"):  # such as __path__, which the import system would follow
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        return getattr(import_module(module.removeprefix("orbit_net.")), name)

    return find
