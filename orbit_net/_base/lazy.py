"""The public names of a package that most programs do not use: their modules are loaded when somebody asks for them."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping


def lazy_exports(
    package: str, modules: Mapping[str, Iterable[str]]
) -> tuple[Callable[[str], Any], Callable[[], list[str]]]:
    """Return ``__getattr__`` and ``__dir__`` of a package (PEP 562) whose ``modules`` have the names given for each.

    Type checkers and readers find the same names in a block of imports for types, and must not see this::

        if TYPE_CHECKING:
            from greeter.colours import Blue
        else:
            __getattr__, __dir__ = lazy_exports(__name__, {"greeter.colours": ["Blue"]})
    """
    places = {name: module for module, names in modules.items() for name in names}
    namespace = vars(sys.modules[package])

    def find(name: str) -> Any:
        if name not in places:
            raise AttributeError(f"module {package!r} has no attribute {name!r}", name=name, obj=sys.modules[package])
        value = namespace[name] = getattr(import_module(places[name]), name)
        return value

    def names() -> list[str]:
        return sorted({*namespace, *places})

    return find, names
