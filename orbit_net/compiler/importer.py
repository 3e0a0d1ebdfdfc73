"""Loads ``.proto`` files at run time: the generated modules are imported from memory."""

from __future__ import annotations

import hashlib
import importlib
import os
import sys
from importlib.abc import MetaPathFinder, SourceLoader
from importlib.util import spec_from_loader
from pathlib import Path
from typing import TYPE_CHECKING, Any

from orbit_net._base.fork import fork_safe_lock, notice_fork
from orbit_net.compiler.build import compile_protos

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from importlib.machinery import ModuleSpec
    from types import ModuleType

__all__ = ["import_sources", "load_protos"]

_lock = fork_safe_lock()


def load_protos(
    files: str | os.PathLike[str] | Iterable[str | os.PathLike[str]],
    proto_paths: str | os.PathLike[str] | Iterable[str | os.PathLike[str]] = (),
    *,
    module: str = "services",
    arrays: str | Iterable[str] = (),
) -> ModuleType:
    """Compile ``.proto`` files and return the package that ``orbit-net gen`` would write, without writing anything.

    Its modules are attributes: ``protos.greeter.Hello``, ``protos.greeter.services.GreeterStub``. The name of the
    package is a hash of the generated code. So loading the same files again returns the same classes, and changed files
    give a new package while the old one keeps working. A process that has loaded the same files can unpickle messages.

    Args:
        files: ``.proto`` files, folders and patterns, or one of them.
        proto_paths: The folders in which imports are looked up, as for ``-I``.
        module: The name of the module of stubs in each package.
        arrays: The full names of the fields that become an ``array.array``, or patterns with ``*``.

    Raises:
        CompileError: A file is missing or invalid.
    """
    generated = compile_protos(_paths(files), list(map(Path, _paths(proto_paths))), module=module, arrays=arrays)
    package = f"orbit_net_protos_{hashlib.sha256(repr(generated).encode()).hexdigest()[:16]}"
    import_sources({f"{package}/{path}": text for path, text in generated.items() if path.endswith(".py")})
    return sys.modules[package]


def import_sources(sources: Mapping[str, str], modules: Iterable[str] | None = None) -> list[ModuleType]:
    """Import ``modules``, by default all of ``sources``. A module that no other finder has is taken from there."""
    importer = _Importer(sources)
    notice_fork()
    with _lock:
        sys.meta_path.append(importer)
        try:
            return [importlib.import_module(name) for name in modules or importer.paths]
        finally:
            sys.meta_path.remove(importer)


def _paths(given: str | os.PathLike[str] | Iterable[str | os.PathLike[str]]) -> list[str]:
    return [os.fspath(given)] if isinstance(given, str | os.PathLike) else [os.fspath(one) for one in given]


class _Importer(MetaPathFinder, SourceLoader):  # type: ignore[misc]  # typeshed's bases of SourceLoader conflict
    """Imports modules from their texts by path, and gives tracebacks and ``inspect`` their source."""

    def __init__(self, sources: Mapping[str, str]) -> None:
        self._sources = sources
        self.paths = {path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): path for path in sources}

    def find_spec(self, fullname: str, *_: Any, **__: Any) -> ModuleSpec | None:
        return spec_from_loader(fullname, self) if fullname in self.paths else None

    def get_filename(self, fullname: str) -> str:
        return self.paths[fullname]

    def get_data(self, path: str) -> bytes:
        if path not in self._sources:
            raise FileNotFoundError(path)
        return self._sources[path].encode()
