"""Lazy exports (PEP 562): the module that defines a public name is imported on first access."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

_exporters: dict[str, tuple[Collection[str], Callable[[str], Any]]] = {}
"""The lazy names and the ``__getattr__`` of each package."""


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
        source = import_module(sources[name])
        # A test may have patched the name in another lazy module, and that mock must not outlive its patch here.
        its_sources, its_find = _exporters.get(sources[name], ((), None))
        value = its_find(name) if its_find is not None and name in its_sources else getattr(source, name)
        namespace.setdefault(name, value)
        publish_loaded()
        return value

    def publish_loaded() -> None:
        """Add the names of the private modules that are loaded. pydantic looks up a field's type in the namespace."""
        for module, exported in modules.items():
            if "._" in module and (loaded := sys.modules.get(module)) is not None:
                for name in filter(vars(loaded).__contains__, exported):  # its import may still be running
                    namespace.setdefault(name, vars(loaded)[name])

    def names() -> list[str]:
        return sorted({*namespace, *sources, *submodules})

    _exporters[package] = sources, find
    return find, names
