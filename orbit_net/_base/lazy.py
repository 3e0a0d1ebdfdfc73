"""Lazy exports (PEP 562): the module that defines a public name is imported on first access."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping


def lazy_exports(
    package: str, modules: Mapping[str, Iterable[str]], *, submodules: Collection[str] = ()
) -> tuple[Callable[[str], Any], Callable[[], list[str]]]:
    """Return a package's ``__getattr__`` and ``__dir__``, given the names that each of ``modules`` exports.

    ``submodules`` are imported on first access too.
    Type checkers need the same names as ordinary imports, and must not see this call::

        if TYPE_CHECKING:
            from greeter.colours import Blue
        else:
            __getattr__, __dir__ = lazy_exports(__name__, {"greeter.colours": ["Blue"]})
    """
    sources = {name: module for module, names in modules.items() for name in names}
    namespace = vars(sys.modules[package])

    def find(name: str) -> Any:
        if name in submodules:
            return import_module(f"{package}.{name}")
        if name not in sources:
            raise AttributeError(f"module {package!r} has no attribute {name!r}", name=name, obj=sys.modules[package])
        value = namespace[name] = getattr(import_module(sources[name]), name)
        return value

    def names() -> list[str]:
        return sorted({*namespace, *sources, *submodules})

    return find, names
