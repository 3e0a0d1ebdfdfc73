"""Generates into a folder that has the output of other runs, without breaking that output.

All ``.proto`` files of one proto package are generated into one Python module. So two runs of the compiler with
different ``.proto`` files may write the same module, and the second must not drop the classes of the first.

To preserve the classes of earlier runs, the header of each module lists the ``.proto`` files that it was generated
from.

If a header lists files that the current run was not given, the compiler finds those files as it would find imports. It
then generates the module from both sets of files. So the module's text does not depend on which run wrote it last, and
the folder needs no record besides these headers.

If two runs each have a file with the same package and the same import name, ``gen`` treats the two as versions of one
file. The later run's file replaces the earlier run's, and ``gen`` lists the classes that disappear as a result.

``--check --prune`` reports the code of other runs without removing it.

``gen`` never overwrites an ``__init__.py`` that you wrote yourself. If the matching proto package has no messages,
``gen`` keeps your file and continues. If it has messages, their classes would have to go into that file, so ``gen``
stops with an error.
"""

from __future__ import annotations

import re
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.build import generate_files
from orbit_net.compiler.emitters.arrays import array_fields
from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.frontend.loader import Loader
from orbit_net.compiler.marker import PLAIN_PACKAGE, arrays_of, sources_of
from orbit_net.compiler.output import generated_modules, generated_text, stale_files
from orbit_net.compiler.sources.images import is_built_in

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping
    from pathlib import Path

    from orbit_net.compiler.build import Generated
    from orbit_net.compiler.parameters import Parameters
    from orbit_net.compiler.sources.inputs import Inputs

__all__ = ["generate_into", "obsolete_stubs", "orphans", "removed_arrays", "removed_types"]

_USED_BUILTINS: Final = {"DeprecationWarning", "bool", "bytes", "dict", "float", "int", "list", "str", "super"}
_CLASS: Final = re.compile(r"^class (\w+)\(", re.MULTILINE)
_TYPE: Final = re.compile(
    r'^class (\w+)\((?:[^)]*\bname=|.*\n(?:(?: .*)?\n)*?    __proto_name__ = )"([\w.]+)"', re.MULTILINE
)
"""A class of a message or an enum, and its proto name."""


def generate_into(
    inputs: Inputs, parameters: Parameters, directory: Path | None, loader: Loader | None = None
) -> Generated:
    """Return the files to write to ``directory``. With None, earlier output is not considered.

    ``loader`` is one for ``inputs`` that may have compiled them already.
    Raises CompileError for invalid protos, and if classes would be lost because their proto is not found.
    """
    loader = loader or Loader(inputs)
    files = loader.read()
    try:
        if directory is None:
            return generate_files(files, inputs.names, parameters)
        return _Folder(directory, loader, inputs.names).generate(parameters)
    except CompileError as error:
        raise CompileError(*map(inputs.shown, error.mistakes)) from error


def orphans(files: Mapping[str, str], inputs: Inputs, directory: Path) -> list[str]:
    """Return the stale files, except those that evidently belong to another run because their protos still exist."""
    stale = {path: sources_of(generated_text(directory / path)) for path in stale_files(files, directory)}
    others = {name for names in stale.values() for name in names}.difference(inputs.names)
    existing = {name for name in others if inputs.path_of(name) or is_built_in(name)}
    alive = {path for path, names in stale.items() if existing.intersection(names)}
    packages = {str(folder / "__init__.py") for path in alive for folder in PurePosixPath(path).parents}
    return [path for path, names in stale.items() if path not in (alive if names else packages)]


def obsolete_stubs(files: Mapping[str, str], inputs: Inputs, directory: Path, module: str) -> list[str]:
    """Return the stub modules of this run's packages whose protos it has read, and which define no service any more."""
    paths = [
        f"{package.removesuffix('__init__.py')}{module}{suffix}.py"
        for package in files
        if package.endswith("__init__.py") and sources_of(files[package])
        for suffix in ("", "_descriptors", "_sync")
    ]
    sources = {path: sources_of(generated_text(directory / path)) for path in paths if path not in files}
    return [path for path, names in sources.items() if names and set(names) <= set(inputs.names)]


def removed_types(files: Mapping[str, str], directory: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield each module that ``files`` would replace, with the messages and enums that it would lose.

    Either their proto was edited, or another run had a different file of the same name.
    """
    for path, new in files.items():
        if (old := generated_text(directory / path)) and old != new and set(sources_of(old)) <= set(sources_of(new)):
            before, after = ({proto for _, proto in _TYPE.findall(text)} for text in (old, new))
            if before - after:
                yield path, sorted(before - after)


def removed_arrays(files: Mapping[str, str], directory: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield each module that ``files`` would replace, with the fields that would no longer be arrays."""
    for path, new in files.items():
        if gone := set(arrays_of(generated_text(directory / path))).difference(arrays_of(new)):
            yield path, sorted(gone)


class _Folder:
    """Adds the protos of other runs to the current one until the output is consistent."""

    def __init__(self, directory: Path, loader: Loader, names: Collection[str]) -> None:
        self._directory = directory
        self._loader = loader
        self._present = generated_modules(directory)
        self._inputs, self._with_stubs = set(names), set(names)
        self._with_messages: set[str] = set()

    def generate(self, parameters: Parameters) -> Generated:
        before = {name for path in self._present if path.endswith("__init__.py") for name in arrays_of(self._old(path))}
        while True:
            arrays = array_fields(self._loader.files, self._inputs, parameters.arrays, before)
            generated = generate_files(
                self._loader.files, self._with_stubs, parameters, self._with_messages, self._present, arrays
            )
            files = generated.files
            # The parent of a package of this run may have the messages of another.
            for path in [path for path in files if files[path] == PLAIN_PACKAGE and sources_of(self._old(path))]:
                del files[path]
            count = len(self._with_stubs) + len(self._with_messages)
            affected = sorted({*files, *self._users_of_renamed_classes(files), *self._hidden_by_new_packages(files)})
            mistakes = [mistake for path in affected for mistake in self._adopt(path, files.get(path, ""))]
            if count == len(self._with_stubs) + len(self._with_messages):
                if mistakes:
                    raise CompileError(*mistakes)
                return generated

    def _old(self, path: str) -> str:
        return generated_text(self._directory / path)

    def _adopt(self, path: str, new: str) -> Iterator[Mistake]:
        """Add the protos of a module that its ``new`` text lacks. Yield an error if that fails and loses classes."""
        old, missing = self._old(path), []
        *folders, module = path.split("/")
        for name in sorted(set(sources_of(old)).difference(sources_of(new))):
            if self._loader.add(name, lambda package: _bare(package.split(".")) == _bare(folders)):
                (self._with_messages if module == "__init__.py" else self._with_stubs).add(name)
            else:
                missing.append(name)
        if missing and (_declared(old) - _declared(new)):
            yield Mistake(
                f"has classes from {', '.join(missing)}, which this run cannot find or compile. To keep them, add "
                "those protos to the inputs or to -I; to drop them, delete this file or use gen --prune",
                str(self._directory / path),
            )

    def _users_of_renamed_classes(self, files: Mapping[str, str]) -> Iterator[str]:
        """Yield the modules that may refer to a class which has lost its name in a new collision."""
        changed = {path: old for path in files if (old := self._old(path)) != files[path]}
        before = {proto: (path, name) for path, old in changed.items() for name, proto in _TYPE.findall(old)}
        after = {proto: (path, name) for path in changed for name, proto in _TYPE.findall(files[path])}
        if renamed := {place[1] for proto, place in before.items() if after.get(proto, place) != place}:
            yield from (path for path in self._present if renamed.intersection(re.findall(r"\w+", self._old(path))))

    def _hidden_by_new_packages(self, files: Iterable[str]) -> Iterator[str]:
        """Yield the modules that a new package would shadow, or in which importing it would rebind a name."""
        for folder in {folder for path in files for folder in PurePosixPath(path).parents[:-1]}:
            if not (self._directory / folder).is_dir():
                yield f"{folder}.py"
                parent, binding = str(folder.parent / "__init__.py"), rf"^(class|import|from)\b.* {folder.name}(\(|$)"
                if folder.name in _USED_BUILTINS or re.search(binding, self._old(parent), re.MULTILINE):
                    yield parent


def _declared(text: str) -> set[str]:
    return {*_CLASS.findall(text), *(proto for _, proto in _TYPE.findall(text))}


def _bare(parts: Iterable[str]) -> str:
    """Return the name of a package without the underscores that the fallback rule may change."""
    return ".".join(part.strip("_") for part in parts)
