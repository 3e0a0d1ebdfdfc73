"""Tracks the global names and imports of a generated module of protobuf messages."""

from __future__ import annotations

import builtins
import keyword
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.emitters.names import relative_module
from orbit_net.compiler.naming.reserved_names import free_name
from orbit_net.compiler.naming.symbols import POOL_MODULE

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net.compiler.naming.symbols import ClassName

__all__ = ["Namespace"]

_RESERVED: Final = frozenset({*vars(builtins), *keyword.kwlist})


class Namespace:
    """Chooses names for imports that neither a field nor a submodule hides.

    Args:
        package: The proto package of the module.
        submodules: The modules directly below it. Importing one binds its name in this module.
        members: The names of its classes and of all their fields, which type checkers resolve before global names.
    """

    def __init__(self, package: str, submodules: Collection[str], members: Iterable[str]) -> None:
        self._package = package
        self._submodules = submodules
        self._taken = {*_RESERVED, *submodules, *members}
        self._names: dict[tuple[str, str], str] = {}
        self._packages: set[tuple[str, str]] = set()

    def take(self, name: str) -> str:
        """Reserve and return ``name``, with underscores after it if it is in use."""
        name = free_name(name, frozenset())
        while name in self._taken:
            name += "_"
        self._taken.add(name)
        return name

    def use(self, name: str, origin: str = "", alias: str = "") -> str:
        """Import the module ``name``, or ``name`` from the module ``origin``, and return its name here."""
        if (origin, name) not in self._names:
            self._names[origin, name] = self.take(alias or name)
        return self._names[origin, name]

    def runtime(self, name: str) -> str:
        """Return the expression for a name of :mod:`orbit_net.message`."""
        return f"{self.use('message', 'orbit_net', '_pb')}.{name}"

    def pool(self) -> str:
        """Return the name of the message pool."""
        return self.use("default_message_pool", relative_module(self._package, POOL_MODULE))

    def builtin(self, name: str, fields: Collection[str] = ()) -> str:
        """Return the expression for a builtin in the body of a class with these fields."""
        return f"{self.use('builtins')}.{name}" if name in fields or name in self._submodules else name

    def reference(self, target: ClassName) -> str:
        """Return the expression for a generated class. It can be evaluated only after the module has run."""
        if target.root:
            parent, _, name = f"{target.root}.{target.package}".rpartition(".")
            return f"{self.use(name, parent, target.package.replace('.', '_'))}.{target.name}"
        if target.package == self._package:
            return target.name
        # The top package has no name that a relative import could use, so its classes are imported one by one.
        parent, _, name = (target.package or target.name).rpartition(".")
        key = relative_module(self._package, parent), name
        self._packages.add(key)
        alias = self.use(name, key[0], target.package.replace(".", "_"))
        return f"{alias}.{target.name}" if target.package else alias

    def imports(self) -> list[str]:
        """Return the blocks of imports for the top of the module."""
        blocks: list[list[str]] = [[], [], []]
        for origin, name in sorted(self._names.keys() - self._packages):
            top = (origin or name).partition(".")[0]
            block = 2 if origin.startswith(".") else 1 if top in ("betterproto2", "orbit_net") else 0
            blocks[block].append(self._statement(origin, name))
        return ["\n".join(block) for block in blocks if block]

    def late_imports(self) -> str:
        """Return the imports of other generated packages. They follow the classes, since packages can form a cycle."""
        return "\n".join(self._statement(*key) for key in sorted(self._packages))

    def _statement(self, origin: str, name: str) -> str:
        alias = self._names[origin, name]
        statement = f"import {name}" if alias == name else f"import {name} as {alias}"
        return f"from {origin} {statement}" if origin else statement
