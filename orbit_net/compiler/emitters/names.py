"""Allocates collision-free names and imports within a Python module that is generated from ``.proto`` files.

A ``.proto`` file may name a message ``Status`` or an RPC ``float``, although the generated code needs those names too.
When two things need the same name, the one that is higher in the following list keeps it, and the other is imported
under an alias:

1. The classes and methods that the module itself defines.
2. The message classes, which the module imports.
3. The imports and builtins that the generated code itself needs.

So stubs and messages keep the names that their users expect. For example, an RPC named ``float`` becomes a method
``float``, which would hide the built-in type in its class's annotations. The module therefore imports that type as
``_float``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net.compiler.emitters.layout import LINE_LENGTH, collection
from orbit_net.compiler.naming.casing import identifier, pascal_case
from orbit_net.compiler.naming.reserved_names import free_name

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net.compiler.naming.symbols import ClassName

__all__ = ["Names", "relative_module"]


class Names:
    """The names of one generated module of a package."""

    def __init__(self, package: str, defined: Collection[str]) -> None:
        self._package = package
        self._taken = set(defined)
        self._messages: dict[ClassName, str] = {}
        self._imports: dict[tuple[str, str], str] = {}

    def add_messages(self, messages: Iterable[ClassName]) -> None:
        """Import these message classes: plainly where the name is free, else under one that tells their package."""
        # The package's own messages first: of two called Status, its users know that one by the plain name. Sorted, so
        # that the same protos give the same text whatever the order in which protoc lists them.
        own_first = sorted(set(messages), key=lambda message: (message.package != self._package, message))
        for message in own_first:
            qualified = identifier(f"{pascal_case(message.package)}{message.name}")
            local = self._take(message.name, f"{message.name}Message" if qualified == message.name else qualified)
            self._messages[message] = local
            if message.root:
                module = f"{message.root}.{message.package}"
            else:
                module = relative_module(self._package, message.package)
            self._imports[module, message.name] = local

    def message(self, message: ClassName) -> str:
        """Return what the module calls a message class that was added."""
        return self._messages[message]

    def use(self, module: str, name: str) -> str:
        """Import a name for ourselves and return what the module calls it."""
        key = (module, name)
        if key not in self._imports:
            self._imports[key] = self._take(name, f"_{name}")
        return self._imports[key]

    def builtin(self, name: str) -> str:
        """Return what the module calls a builtin: its name, unless that is taken."""
        # An rpc called ``float`` is a method of the class in which the annotation stands, and would be meant by it.
        if name in self._taken:
            return self.use("builtins", name)
        return name

    def import_lines(self) -> list[str]:
        """Return the import statements: standard library, third parties, relative ones; a blank line in between."""
        lines: list[str] = []
        for group in (_is_standard, _is_third_party, _is_ours, _is_relative):
            found = sorted({module for module, _ in self._imports if group(module)}, key=_import_order)
            if found and lines:
                lines.append("")
            lines += [self._import_line(module) for module in found]
        return lines

    def _import_line(self, module: str) -> str:
        names = sorted((name, local) for (found, name), local in self._imports.items() if found == module)
        items = [name if name == local else f"{name} as {local}" for name, local in names]
        line = f"from {module} import {', '.join(items)}"
        return line if len(line) <= LINE_LENGTH else collection(f"from {module} import (", items, ")")

    def _take(self, name: str, otherwise: str) -> str:
        if name in self._taken:
            name = free_name(otherwise, frozenset())
        while name in self._taken:
            name += "_"
        self._taken.add(name)
        return name


def relative_module(importer: str, package: str) -> str:
    """Return the name of ``package`` in a relative import by a module in the package ``importer``."""
    here, there = _parts(importer), _parts(package)
    shared = 0
    while shared < min(len(here), len(there)) and here[shared] == there[shared]:
        shared += 1
    return "." * (len(here) - shared + 1) + ".".join(there[shared:])


def _parts(package: str) -> list[str]:
    return package.split(".") if package else []


def _is_relative(module: str) -> bool:
    return module.startswith(".")


def _is_third_party(module: str) -> bool:
    return module.split(".")[0] == "grpclib"


def _is_ours(module: str) -> bool:
    return module.split(".")[0] == "orbit_net"


def _is_standard(module: str) -> bool:
    return not (_is_relative(module) or _is_third_party(module) or _is_ours(module))


def _import_order(module: str) -> tuple[int, str]:
    path = module.lstrip(".")
    return (len(path) - len(module), path)  # farthest package first
