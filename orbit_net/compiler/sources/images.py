"""Reads descriptor sets and buf images as inputs of the compiler."""

from __future__ import annotations

import gzip
import zlib
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.frontend.common_protos import find_common
from orbit_net.compiler.frontend.file_names import check_name, is_canonical
from orbit_net.compiler.frontend.raw import packed_varints, submessages, without_field
from orbit_net.compiler.frontend.well_known import well_known_file

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

__all__ = ["by_name", "imports_of", "is_built_in", "is_image", "read_image"]

_SUFFIXES: Final = {".bin", ".binpb", ".desc", ".gz", ".json", ".pb", ".protoset", ".txtpb", ".zst"}
_BUF_EXTENSION: Final = 8042
"""The field that a buf image adds to each file. Its field 1 is ``is_import``."""
_MAX_SIZE: Final = 256 * 1_048_576
"""Bytes, after decompression."""


def is_built_in(name: str) -> bool:
    """Return whether an import of this name needs no proto path."""
    return is_canonical(name) and name.endswith(".proto") and bool(well_known_file(name) or find_common(name))


def is_image(path: Path) -> bool:
    """Return whether a file is meant as a descriptor set: by its suffix, or else by its content."""
    if path.suffix == ".proto" or path.suffix in _SUFFIXES:
        return path.suffix != ".proto"
    try:
        read_image(path)
    except CompileError:
        return False
    return True


def read_image(path: Path) -> tuple[dict[str, bytes], list[str]]:
    """Return the descriptors in a file by name, and the names of those that are not just imports."""
    try:
        with gzip.open(path) if path.suffix == ".gz" else path.open("rb") as file:
            data = file.read(_MAX_SIZE + 1)
        if len(data) > _MAX_SIZE:
            raise CompileError(Mistake(f"is larger than {_MAX_SIZE // 1_048_576} MiB", str(path)))
        files = by_name(submessages(data, 1)) if data.startswith(b"\n") else {}
        imported = {name for one in files.values() for name in imports_of(one)}
        names = [name for name, one in files.items() if not _is_import(name, one, name in imported)]
    except (OSError, EOFError, zlib.error) as error:
        raise CompileError(Mistake(f"cannot be read: {error}", str(path))) from error
    except (ValueError, IndexError):
        files, names = {}, []
    if not names:
        text = "is not a binary descriptor set; create one with buf build -o FILE.binpb or protoc --descriptor_set_out"
        raise CompileError(Mistake(text, str(path)))
    return {name: without_field(one, _BUF_EXTENSION) for name, one in files.items()}, names


def _is_import(name: str, descriptor: bytes, is_imported: bool) -> bool:
    extension = b"".join(submessages(descriptor, _BUF_EXTENSION))
    return any(packed_varints(extension, 1)) if extension else is_imported and is_built_in(name)


def by_name(descriptors: Iterable[bytes]) -> dict[str, bytes]:
    """Return serialized file descriptors by their names. Raises CompileError for an invalid name."""
    return {(_file_names(data, 1) or [_checked("")])[-1]: data for data in descriptors}


def imports_of(descriptor: bytes) -> list[str]:
    """Return the names that a serialized file descriptor imports. Raises CompileError for an invalid name."""
    return _file_names(descriptor, 3)


def _file_names(descriptor: bytes, field: int) -> list[str]:
    try:
        return [_checked(name.decode()) for name in submessages(descriptor, field)]
    except (ValueError, IndexError) as error:
        raise CompileError(f"invalid file descriptor: {error}") from error


def _checked(name: str) -> str:
    check_name(name)
    if not is_canonical(name):
        raise CompileError(f'the file name {name!r} in a descriptor must be a relative path without "." or ".."')
    return name
