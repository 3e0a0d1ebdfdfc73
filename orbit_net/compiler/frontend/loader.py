"""Finds and reads ``.proto`` files and their imports, and runs the compiler's passes on each."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.frontend.canonical import Canonicalizer
from orbit_net.compiler.frontend.checks import check
from orbit_net.compiler.frontend.common_protos import find_common, missing_hint, validation_rules
from orbit_net.compiler.frontend.descriptor_checks import check_descriptor
from orbit_net.compiler.frontend.descriptors import read_descriptor
from orbit_net.compiler.frontend.edition_checks import check_visibility
from orbit_net.compiler.frontend.file_names import is_canonical
from orbit_net.compiler.frontend.options import interpret_options
from orbit_net.compiler.frontend.orbit_protos import find_orbit_proto
from orbit_net.compiler.frontend.parser import parse
from orbit_net.compiler.frontend.symbols import Scope, Symbols
from orbit_net.compiler.frontend.tokens import Tokens
from orbit_net.compiler.frontend.tree import File
from orbit_net.compiler.frontend.well_known import well_known_file
from orbit_net.compiler.frontend.writer import serialize

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from importlib.resources.abc import Traversable

    from orbit_net.compiler.frontend.tree import Import
    from orbit_net.compiler.sources.inputs import Inputs

__all__ = ["Loader", "read_files", "read_protos"]

_MAX_SIZE: Final = 32 * 1_048_576
"""Bytes of one file."""
_MAX_ERRORS: Final = 100
"""Errors that are shown of one file: what has more is probably not a ``.proto`` file."""


def read_protos(inputs: Inputs) -> list[bytes]:
    """Return the serialized descriptors, with comments, of files and of all they import, each after its imports.

    Raises :class:`CompileError` with all errors of all files.
    """
    return list(map(serialize, read_files(inputs)))


def read_files(inputs: Inputs) -> list[File]:
    """Return the linked and checked files that :func:`read_protos` serializes."""
    return Loader(inputs).read()


class Loader:
    """Compiles the files of one run."""

    def __init__(self, inputs: Inputs) -> None:
        self._inputs = inputs
        self._symbols = Symbols()
        self._canonicalizer = Canonicalizer()
        self._done: dict[str, File] = {}
        self._invalid: set[File] = set()

    @property
    def files(self) -> list[File]:
        """The valid files so far, each after its imports."""
        return [file for file in self._done.values() if file not in self._invalid]

    def read(self) -> list[File]:
        """Compile the inputs and return them with their imports. Raises CompileError with all errors."""
        for name in self._inputs.names:
            self._load(name)
        mistakes = [self._inputs.shown(mistake) for file in self._done.values() for mistake in _mistakes(file)]
        if mistakes:
            raise CompileError(*self._case_mismatches(), *mistakes)
        return self.files

    def _case_mismatches(self) -> Iterator[Mistake]:
        """Yield a mistake for each file that was read twice, because its file system ignores letter case."""
        names: dict[str, str] = {}
        for name in self._done:
            if (first := names.setdefault(name.casefold(), name)) != name:
                one, other = self._inputs.path_of(first), self._inputs.path_of(name)
                if one and other and one.samefile(other):
                    yield Mistake(f'"{first}" and "{name}" are one file: use the same letter case everywhere')

    def add(self, name: str, is_wanted: Callable[[str], bool]) -> bool:
        """Compile one more file if its package ``is_wanted``. Return whether it was found, wanted and valid."""
        file = self._done.get(name) or (self._read(name) if is_canonical(name) else None)
        if file is None or file.installed or not is_wanted(file.full_name):
            return False
        self._load(name)
        return self._done[name] not in self._invalid

    def _load(self, name: str) -> None:
        """Compile a file after its imports. The stack is explicit, so a chain of imports may have any length."""
        first = None if name in self._done else self._read(name)
        stack = {name: (first, iter(first.imports))} if first else {}
        while stack:
            file, imports = next(reversed(stack.values()))
            statement = next(imports, None)
            if statement is None:
                self._compile(file)
                if file.errors or self._invalid.intersection(file.imported.values()):
                    self._invalid.add(file)
                self._done[stack.popitem()[0]] = file
            elif statement.name in stack:
                cycle = [*stack, statement.name][[*stack].index(statement.name) :]
                file.error(f"the imports form a cycle: {' -> '.join(cycle)}", statement.at)
            elif statement.name not in self._done:
                found = self._import(file, statement)
                if found is not None:
                    stack[found.name] = found, iter(found.imports)

    def _import(self, importer: File, statement: Import) -> File | None:
        name = statement.name
        if not is_canonical(name):
            importer.error(f'the import "{name}" must be a relative path with "/", without "." or ".."', statement.at)
            return None
        found = self._read(name)
        if found is None:
            root = self._inputs.root_for(name, self._inputs.path_of(importer.name) or Path())
            roots = ", ".join(map(str, self._inputs.roots))
            hint = missing_hint(name) or self._inputs.hint if root is None else f"add -I {root}"
            text = f'the import "{name}" ' + (f"is below no proto path ({roots})" if roots else "is not in the inputs")
            importer.error(f"{text}; {hint}" if hint else text, statement.at)
        return found

    def _read(self, name: str) -> File | None:
        if name in self._inputs.descriptors:
            # Each compiler has its own version of the well-known files; ours keeps the output the same for all.
            built_in = well_known_file(name)
            if built_in and name not in self._inputs.names:
                return built_in
            file = read_descriptor(self._inputs.descriptors[name])
            if file.name != name:
                raise CompileError(Mistake("invalid file descriptor: it has two names", name))
            return file
        return self._read_source(name)

    def _read_source(self, name: str) -> File | None:
        try:
            path: Traversable | None = self._inputs.path_of(name)
            if path is None and (built_in := well_known_file(name)):
                return built_in
            path = path or find_common(name)
            if path is None and (rules := validation_rules(name)):
                return read_descriptor(rules)
            if path is None and (orbit_path := find_orbit_proto(name)):
                orbit_file = parse(name, _text(orbit_path))
                orbit_file.installed = name not in self._inputs.names
                return orbit_file
            file = None if path is None else parse(name, _text(path))
        except (OSError, UnicodeError) as error:
            reason = error.strerror if isinstance(error, OSError) and error.strerror else error
            file = File(name=name, tokens=Tokens(""), errors=[(-1, f"cannot be read: {reason}")])
        if file is not None:
            file.incomplete = bool(file.errors)
        return file

    def _compile(self, file: File) -> None:
        if file.incomplete:
            return
        file.imported = {one.name: self._done[one.name] for one in file.imports if one.name in self._done}
        file.incomplete = bool(file.errors) or any(one.incomplete for one in file.imported.values())
        if file.installed:
            # The installed classes do not accept those of the project's copy of an import.
            file.installed = all(one.installed for one in file.imported.values() if find_orbit_proto(one.name))
        self._symbols.declare(file)
        Scope(self._symbols, file).link()
        if self._inputs.descriptors:
            self._canonicalizer.add_extensions(file)
        if file.serialized is None:
            interpret_options(file, Scope(self._symbols, file, for_options=True))
            check(file, self._symbols)
            check_visibility(file)
        elif file.serialized is self._inputs.descriptors.get(file.name) and not (file.errors or file.incomplete):
            check_descriptor(file)
            file.serialized = self._canonicalizer.descriptor(file.serialized)


def _text(path: Traversable) -> str:
    """Return the text of a file in UTF-8. Bytes that are not UTF-8 are kept, as surrogates."""
    with path.open("rb") as file:
        # In pieces: read() allocates all that it is asked for, which Windows does not do lazily.
        data = bytearray()
        while len(data) <= _MAX_SIZE and (piece := file.read(65_536)):
            data += piece
    if len(data) > _MAX_SIZE:
        raise OSError(f"the file is larger than {_MAX_SIZE // 1_048_576} MiB")
    if b"\0" in data:
        raise UnicodeError("it has NUL bytes, as a file in UTF-16 does; save it as UTF-8")
    text = data.decode("utf-8-sig", "surrogateescape")
    # A lone CR ends lines only in a file that has no LF; elsewhere it is white space, as for protoc.
    return text.replace("\r\n", "\n") if "\n" in text else text.replace("\r", "\n")


def _mistakes(file: File) -> list[Mistake]:
    errors = sorted(dict.fromkeys(file.errors), key=lambda error: error[0])
    found = []
    for at, text in errors[:_MAX_ERRORS]:
        line, column = (-1, -1) if at < 0 or file.serialized else file.tokens.position(at)
        found.append(Mistake(text, file.name, line + 1, column + 1))
    if len(errors) > _MAX_ERRORS:
        found.append(Mistake(f"and {len(errors) - _MAX_ERRORS} more errors", file.name))
    return found
