"""Expands file, directory and glob arguments to ``.proto`` files, and determines their import roots."""

from __future__ import annotations

import glob
import os
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_net._base.log.escape import printable

from .errors import CompileError, Mistake

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

__all__ = ["Inputs", "check_name", "files_below", "find_inputs"]


@dataclass(frozen=True, slots=True)
class Inputs:
    """Files, by the names that protos import them by, and the folders from which these names start, best first."""

    names: tuple[str, ...]
    roots: tuple[Path, ...]

    def path_of(self, name: str) -> Path | None:
        """Return the file that an import finds, as the user would write it; None if it is in no root."""
        return next((root / name for root in self.roots if (root / name).is_file()), None)

    def shown(self, mistake: Mistake) -> Mistake:
        """Return a mistake with the path of its file as the user would write it, instead of a name or a full path."""
        name = _name(Path(mistake.file), self.roots) if os.path.isabs(mistake.file) else mistake.file
        path = self.path_of(name) if name else None
        return mistake if path is None else replace(mistake, file=str(path))

    def root_for(self, name: str, importer: Path) -> Path | None:
        """Return the folder above an importing file from which an import would be found, if there is one."""
        return next((folder for folder in importer.parents if (folder / name).is_file()), None)


def check_name(name: str) -> None:
    """Refuse the name of a file that is more than a name where it is written down, or shown."""
    # It stands in the comments of what is generated, and a second line would be code.
    if printable(name) != name:
        raise CompileError(f"the name {name!r} has a character that cannot be printed; rename the file")


def find_inputs(given: Iterable[str], proto_paths: Sequence[Path]) -> Inputs:
    """Return what files, folders (all ``.proto`` files below them) and patterns (``protos/**/*.proto``) stand for.

    A folder that is below none of ``proto_paths`` is one itself. Without any, files are named from the working
    directory. Raises CompileError with a mistake for each that leads nowhere.
    """
    mistakes = [Mistake(f"the proto path {str(path)!r} is no folder") for path in proto_paths if not path.is_dir()]
    files: dict[Path, None] = {}
    folders: list[Path] = []
    for each in given:
        found = list(_expand(each, proto_paths, folders))
        files |= dict.fromkeys(found)
        if not found:
            mistakes.append(Mistake(f"{each!r} {_reason(each)}"))
    if mistakes:
        raise CompileError(*mistakes)
    roots = _roots(files, folders, proto_paths)
    return Inputs(tuple(dict.fromkeys(_names(files, roots))), roots)


def _expand(given: str, proto_paths: Sequence[Path], folders: list[Path]) -> Iterator[Path]:
    """Yield the files that an argument stands for, and note the folders."""
    path = Path(given)
    if not given:  # which would be the working directory: mostly, some variable was not set
        return
    if path.is_dir():
        folders.append(path)
        yield from files_below(path, (".proto",))
    elif path.is_file():
        yield path
    elif below := next((root / path for root in proto_paths if (root / path).exists()), None):
        yield from _expand(str(below), (), folders)
    else:
        # Quoted, or on Windows, where no shell does it.
        for match in sorted(glob.glob(given, recursive=True)) if glob.has_magic(given) else ():
            yield from _expand(match, (), folders)


def _reason(given: str) -> str:
    if given and Path(given).is_dir():
        return "has no .proto file below it"
    return "matches no .proto file" if glob.has_magic(given) else "is no file, neither here nor below a proto path"


def files_below(folder: Path, suffixes: tuple[str, ...]) -> Iterator[Path]:
    """Yield the project's own files below a folder that have one of the suffixes."""
    for directory, names, files in os.walk(folder):
        # Neither .git, nor what package managers have installed beside one's own protos.
        names[:] = sorted(name for name in names if not _is_foreign(Path(directory, name)))
        yield from (Path(directory, file) for file in sorted(files) if file.endswith(suffixes))


def _is_foreign(folder: Path) -> bool:
    return folder.name.startswith(".") or folder.name == "node_modules" or (folder / "pyvenv.cfg").exists()


def _roots(files: Iterable[Path], folders: Iterable[Path], proto_paths: Sequence[Path]) -> tuple[Path, ...]:
    roots = list(proto_paths)
    # The outer one first: it names the files of those inside it, too.
    for folder in sorted(folders, key=lambda folder: len(Path(os.path.abspath(folder)).parts)):
        if _name(folder, roots) is None:
            roots.append(folder)
    if not proto_paths and any(_name(file, roots) is None for file in files):
        roots.append(Path())
    return tuple(roots)


def _names(files: Iterable[Path], roots: Sequence[Path]) -> Iterator[str]:
    for file in files:
        name = _name(file, roots)
        if name is None:
            shown = ", ".join(map(str, roots))
            raise CompileError(Mistake(f"is below no proto path ({shown}); add -I {file.parent}", str(file)))
        check_name(name)
        first = next(root / name for root in roots if (root / name).is_file())
        if not first.samefile(file):
            raise CompileError(Mistake(f"{first} hides it: both are imported as {name!r}; leave one out", str(file)))
        yield name


def _name(file: Path, roots: Iterable[Path]) -> str | None:
    """Return the path of a file from the innermost root that holds it, in the form of an import."""
    # Links first as they are written, then as what they lead to: either may be how the root was given.
    for form in (os.path.abspath, os.path.realpath):
        path = Path(form(file))
        found = [path.relative_to(form(root)).as_posix() for root in roots if path.is_relative_to(form(root))]
        if found:
            # Who names a root inside another one does so because imports start from there.
            return min(found, key=len)
    return None
