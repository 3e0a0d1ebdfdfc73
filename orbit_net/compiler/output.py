"""Writes, checks and prunes the protobuf compiler's files in an output directory, leaving other files alone."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.grpcio_style.names import module_path
from orbit_net.compiler.marker import GRPCIO_MARK, PLAIN_PACKAGE, is_from_grpcio_tools, is_generated, sources_of
from orbit_net.compiler.sources.inputs import files_below

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

__all__ = ["changed_files", "files_losing_messages", "stale_files", "write"]

_PACKAGE = "__init__.py"
_POOL = "message_pool.py"
"""Beside it, or above, stands all that was generated in one run."""


def changed_files(files: Mapping[str, str], directory: Path, *, prune: bool = False) -> list[str]:
    """Return the sorted names of the generated files that :func:`write` would create, change or remove.

    Raises CompileError if a name leads outside ``directory``, directly or through a symbolic link, or if a hand-written
    file would be overwritten. Raises NotADirectoryError if a file is in the way of a directory.
    """
    above = next(path for path in (directory, *directory.parents) if path.exists())
    if not above.is_dir():
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(above))
    for name in files:
        # Of a file that is not there yet as well, and of a link to where there is nothing.
        if not Path(os.path.realpath(directory / name)).is_relative_to(os.path.realpath(directory)):
            raise CompileError(f"{name!r} would be written outside {directory}")
    found = {name: _text(directory / name) for name in files}
    changed = {name for name, text in found.items() if text != files[name] and not _serves(text, files[name])}
    lost = [name for name in sorted(changed) if not _is_replaceable(name, found[name], files[name])]
    if lost:
        text = "is not generated and would be overwritten; move it, or choose another folder for the output"
        raise CompileError(*(Mistake(text, str(directory / name)) for name in lost))
    return sorted(changed.union(stale_files(files, directory) if prune else ()))


def stale_files(files: Mapping[str, str], directory: Path) -> list[str]:
    """Return the sorted names of the generated files in ``directory`` that are not among ``files``.

    They come from deleted protos or from another run. Hand-written files and nested output directories are ignored.
    """
    is_grpcio_style = any(text.startswith(GRPCIO_MARK) for text in files.values())
    found = (
        _generated_in_grpcio_style(directory) if is_grpcio_style else _generated(directory, directory, _is_generated)
    )
    return sorted(name for name in found if name not in files)


def files_losing_messages(files: Mapping[str, str], directory: Path) -> dict[str, list[str]]:
    """Find the generated modules in ``directory`` that would lose message classes if ``files`` were written there.

    Return each module's name with the ``.proto`` files that it was generated from but that are now missing, because
    they were deleted or not passed to this compiler run. Google's own protos are ignored.
    """
    kept = {name: sources_of(text) for name, text in files.items()}
    found = {name: sources_of(_text(directory / name) or "") for name in files if name.endswith(_PACKAGE)}
    lost = {
        name: [each for each in sources if each not in kept[name] and not each.startswith("google/")]
        for name, sources in found.items()
    }
    return {name: sources for name, sources in lost.items() if sources}


def write(files: Mapping[str, str], directory: Path, *, prune: bool = False) -> list[str]:
    """Write the generated files that have changed, and return their names. Unchanged files keep their timestamps.

    ``prune`` also removes the :func:`stale_files`. The checks of :func:`changed_files` run before anything is written.
    Raises OSError if writing fails.
    """
    # What is the same is not written: a file with a new time is compiled again by all that depends on it.
    changed = changed_files(files, directory, prune=prune)
    for name in changed:
        path = directory / name
        if name in files:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(files[name], encoding="utf-8", newline="\n")
        else:
            path.unlink()
            _remove_empty(path.parent, directory)
    return changed


def generated_modules(directory: Path) -> list[str]:
    """Return the paths of the generated modules in ``directory``, also those below a hand-written package."""
    return list(_generated(directory, directory, os.path.isfile))


def generated_text(path: Path) -> str:
    """Return the text of a generated file; an empty one for a file that is missing or hand-written."""
    text = _text(path) or ""
    return text if is_generated(text) else ""


def _is_replaceable(name: str, found: str | None, wanted: str) -> bool:
    return not found or is_generated(found) or (wanted.startswith(GRPCIO_MARK) and is_from_grpcio_tools(name, found))


def _serves(found: str | None, wanted: str) -> bool:
    """Whether somebody's own ``__init__.py``, which makes a package as well, stands where we want an empty one."""
    return found is not None and wanted == PLAIN_PACKAGE and not is_generated(found)


def _text(path: Path) -> str | None:
    # With git's autocrlf, a checkout has CRLF line ends.
    return path.read_bytes().decode("utf-8", "replace").replace("\r\n", "\n") if path.is_file() else None


def _generated(folder: Path, top: Path, is_package: Callable[[Path], bool]) -> Iterator[str]:
    """Yield the generated files of a folder and of the folders below it whose ``__init__.py`` ``is_package``."""
    for path in sorted(folder.iterdir()) if folder.is_dir() else ():
        if path.is_symlink():
            continue
        if path.is_dir():
            if is_package(path / _PACKAGE) and not (path / _POOL).exists():
                yield from _generated(path, top, is_package)
        elif path.suffix == ".py" and _is_generated(path):
            yield path.relative_to(top).as_posix()


def _is_generated(path: Path) -> bool:
    text = _text(path) or ""
    return is_generated(text) and not text.startswith(GRPCIO_MARK)


def _generated_in_grpcio_style(top: Path) -> Iterator[str]:
    """Yield the files in that style that lie where a run with the output folder ``top`` puts them."""
    for path in files_below(top, ("_pb2.py", "_pb2.pyi", "_pb2_grpc.py")):
        name, text = path.relative_to(top).as_posix(), "" if path.is_symlink() else _text(path) or ""
        proto = text.removeprefix(GRPCIO_MARK).partition("\n")[0]
        if text.startswith(GRPCIO_MARK) and name.removeprefix(module_path(proto)) in (".py", ".pyi", "_grpc.py"):
            yield name


def _remove_empty(folder: Path, top: Path) -> None:
    """Remove a folder that has nothing but byte code and the mark of typed packages: Python would still import it."""
    while folder != top and {path.name for path in folder.iterdir()} <= {"__pycache__", "py.typed"}:
        shutil.rmtree(folder)
        folder = folder.parent
