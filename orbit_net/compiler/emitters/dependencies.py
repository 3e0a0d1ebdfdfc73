"""Collects the files that a set of ``.proto`` files imports, directly or indirectly."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net.compiler.frontend.tree import Field, Message, Method
from orbit_net.compiler.naming.symbols import declarations

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

    from orbit_net.compiler.frontend.tree import File

__all__ = ["closure", "embedded_imports", "generated_extensions", "with_classes"]

_OPTIONS = "google/protobuf/descriptor.proto"


def closure(names: Collection[str], files: Sequence[File]) -> list[File]:
    """Return the files of these names and all that they import, each after its imports."""
    return _reached(names, files, _imports)


def with_classes(names: Collection[str], files: Sequence[File]) -> list[File]:
    """Return the files whose messages a program may need: :func:`closure` without those that only compilers read.

    Those declare options, as ``google/api/annotations.proto`` does. They are included if one of their types is used.
    Orbit's installed files have classes already, and are left out too.
    """
    for_compilers = {file.name for file in files if file.name == _OPTIONS or any(map(_is_option, _extensions(file)))}

    def needs(file: File) -> Iterator[str]:
        yield from (name for name in _imports(file) if name not in for_compilers)
        yield from (one.target.file.name for one in generated_extensions(file) if one.target)
        for node in file.walk():
            if isinstance(node, Field) and node.target and not node.extended:
                yield node.target.file.name
            elif isinstance(node, Method):
                yield from (target.file.name for target in node.targets)

    return _reached(names, [file for file in files if not file.installed], needs)


def embedded_imports(own: Sequence[File], files: Sequence[File]) -> list[File]:
    """Return the imports whose descriptors the module of the files ``own`` must contain.

    The type of a field is in a module that it imports, which has the descriptors of that file and of its imports.
    Orbit's installed modules are the exception: they register theirs in another pool.
    """
    fields = (node for file in own for node in file.walk() if isinstance(node, Field) and not node.extended)
    elsewhere = {field.target.file.name for field in fields if field.target and not field.target.file.installed}
    names = {file.name for file in own}
    reached = _reached(names, files, lambda file: (one.name for one in file.imports if one.name not in elsewhere))
    return [file for file in reached if file.name not in names]


def generated_extensions(file: File) -> Iterator[Field]:
    """Yield the extensions that generated code declares: all but options and the items of message sets."""
    for field in _extensions(file):
        if field.extended and not _is_option(field) and not field.extended.options.last("message_set_wire_format"):
            yield field


def _extensions(file: File) -> Iterator[Field]:
    yield from file.extensions
    yield from (field for node in declarations(file) if isinstance(node, Message) for field in node.extensions)


def _is_option(extension: Field) -> bool:
    return extension.extended is not None and extension.extended.full_name.startswith("google.protobuf.")


def _imports(file: File) -> list[str]:
    return [one.name for one in file.imports if one.kind != "option"]


def _reached(names: Collection[str], files: Sequence[File], needs: Callable[[File], Iterable[str]]) -> list[File]:
    by_name = {file.name: file for file in files}
    # Depth first from the sorted names: compilers and users list files in different orders.
    found: list[File] = []
    stack: list[tuple[File | None, Iterator[str]]] = [(None, iter(sorted(names)))]
    while stack:
        name = next(stack[-1][1], None)
        if name is None:
            found += filter(None, [stack.pop()[0]])
        elif file := by_name.pop(name, None):
            stack.append((file, iter(needs(file))))
    return found
