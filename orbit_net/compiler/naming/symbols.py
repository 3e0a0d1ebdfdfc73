"""Maps each protobuf message and enum to its generated Python class.

There is one module per proto package. Nested types are flattened into it, and names are in PascalCase.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, NamedTuple

from orbit_net.compiler.frontend.orbit_protos import ROOT_PACKAGE
from orbit_net.compiler.frontend.tree import Message
from orbit_net.compiler.naming.casing import pascal_case
from orbit_net.compiler.naming.fallback import assign_names
from orbit_net.compiler.naming.members import field_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net.compiler.frontend.tree import Enum, File, Node

__all__ = ["POOL_MODULE", "ClassName", "Symbols", "children", "declarations", "local_name"]

POOL_MODULE = "message_pool"
"""The module beside the top packages in which messages are registered."""
_USED_BY_MESSAGES = "DeprecationWarning"
"""The one builtin in PascalCase that modules of messages use."""


class ClassName(NamedTuple):
    """A generated class; ``package`` is its Python package within the output, empty for the top.

    ``root`` is the absolute name of another output that has the class, and empty for the current one.
    """

    package: str
    name: str
    root: str = ""


def declarations(scope: File | Message) -> Iterator[Message | Enum]:
    """Yield every message and enum, however nested, except the entries of maps, which become dictionaries."""
    yield from scope.enums
    for message in scope.messages:
        if not message.is_map_entry:
            yield message
            yield from declarations(message)


class Symbols(dict["Node", ClassName]):
    """The classes of a set of files by declaration, and the Python names of their packages and stub modules.

    Args:
        files: The files, with their imports.
        present: The paths of the modules that other runs have generated into the same folder.
    """

    def __init__(self, files: Sequence[File], present: Iterable[str] = ()) -> None:
        self.packages = _package_names(file.full_name for file in files)
        """The Python package of each proto package."""
        self.present = children(path.rpartition("/")[0].replace("/", ".") for path in present)
        """The packages of other runs, by their parent."""
        self._subpackages = children(self.packages.values())
        scopes: dict[str, dict[str, Node]] = defaultdict(dict)
        for file in files:
            nodes: dict[str, Node] = {local_name(node): node for node in declarations(file)}
            if file.installed:  # none of these has a fallback name
                for name, node in nodes.items():
                    self[node] = ClassName(file.full_name, pascal_case(name), ROOT_PACKAGE)
            else:
                scopes[self.packages[file.full_name]] |= nodes
        for package, nodes in scopes.items():
            self._add_classes(package, nodes)

    def module(self, package: str, usual: str) -> str:
        """Return the name of a module in a Python package. A subpackage of the same name would shadow it."""
        below = self._below(package)
        return assign_names({usual: usual}, below.__contains__)[usual] if usual in below else usual

    def _below(self, package: str) -> set[str]:
        return self._subpackages[package] | self.present[package]

    def _add_classes(self, package: str, nodes: dict[str, Node]) -> None:
        usual = {name: pascal_case(name) for name in nodes}
        reserved = {_USED_BY_MESSAGES, *self._below(package)}
        names = assign_names(usual, reserved.__contains__)
        if names != usual:
            # Only a fallback can be spelled like a field, which would hide the class from type checkers.
            reserved.update(name for node in nodes.values() if isinstance(node, Message) for name in field_names(node))
            names = assign_names(usual, reserved.__contains__)
        self.update({node: ClassName(package, names[name]) for name, node in nodes.items()})


def local_name(node: Node) -> str:
    """Return the dotted name of a declaration within its package."""
    return node.full_name.removeprefix(f"{node.file.full_name}.")


def children(modules: Iterable[str]) -> dict[str, set[str]]:
    """Return the names directly below each package around the dotted ``modules``; an empty set for any other."""
    found: dict[str, set[str]] = defaultdict(set)
    for module in modules:
        while module:
            module, _, name = module.rpartition(".")
            found[module].add(name)
    return found


def _package_names(packages: Iterable[str]) -> dict[str, str]:
    found = {"": ""}
    for parent, parts in sorted(children(packages).items()):
        reserved = () if parent else (POOL_MODULE,)
        for part, name in assign_names({part: part for part in parts}, reserved.__contains__).items():
            found[f"{parent}.{part}".lstrip(".")] = f"{found[parent]}.{name}".lstrip(".")
    return found
