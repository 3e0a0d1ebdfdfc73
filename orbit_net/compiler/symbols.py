"""Maps each protobuf message and enum to its generated Python class.

There is one module per proto package. Nested types are flattened into it, and names are in PascalCase.
"""

from __future__ import annotations

import keyword
from typing import TYPE_CHECKING, NamedTuple

from .casing import pascal_case
from .errors import CompileError
from .frontend.locations import mistake

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from .frontend.tree import Enum, File, Message, Node

__all__ = ["POOL_MODULE", "ClassName", "Symbols", "declarations"]

POOL_MODULE = "message_pool"
"""The module beside the top packages in which messages are registered."""
_USED_BY_MESSAGES = "DeprecationWarning"
"""The one builtin in PascalCase that modules of messages use."""


class ClassName(NamedTuple):
    """A generated class; ``package`` is that of the proto file, empty for none."""

    package: str
    name: str


def declarations(scope: File | Message) -> Iterator[Message | Enum]:
    """Yield every message and enum, however nested, except the entries of maps, which become dictionaries."""
    yield from scope.enums
    for message in scope.messages:
        if not message.is_map_entry:
            yield message
            yield from declarations(message)


class Symbols(dict["Node", ClassName]):
    """The classes of a set of files, by declaration.

    Raises CompileError if Python cannot have a package or a class by its name, or if two of them get one name.
    """

    def __init__(self, files: Iterable[File]) -> None:
        owners: dict[ClassName, Node] = {}
        for file in files:
            _check_package(file)
            for node in declarations(file):
                found = self[node] = ClassName(file.full_name, _class_name(file, node))
                other = owners.setdefault(found, node)
                if other is not node:
                    where = "" if other.file is file else f" of {other.file.name}"
                    both = f"{other.full_name}{where} and {node.full_name}"
                    raise CompileError(mistake(node, f"{both} both become the Python class {found.name}; rename one"))


def _class_name(file: File, node: Node) -> str:
    name = pascal_case(node.full_name.removeprefix(file.full_name))
    if keyword.iskeyword(name) or not name.isidentifier() or name == _USED_BY_MESSAGES:
        raise CompileError(mistake(node, f"{node.full_name} cannot become a Python class called {name!r}; rename it"))
    return name


def _check_package(file: File) -> None:
    package = file.full_name
    parts = package.split(".")
    for part in parts:
        if keyword.iskeyword(part):
            text = f"Python cannot import a package called {package}: {part} is a keyword; rename it"
            raise CompileError(mistake(file, text))
        # ``__init__``, ``__main__`` and ``__pycache__`` are among them.
        if part.startswith("__"):
            text = f"Python keeps names like {part} for itself; rename the package {package}"
            raise CompileError(mistake(file, text))
    if parts[0] == POOL_MODULE:
        text = f"the package {package} would hide the module {POOL_MODULE} of the messages; rename it"
        raise CompileError(mistake(file, text))
