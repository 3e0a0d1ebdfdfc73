"""Finds the modules of a buf project, from ``buf.yaml`` (v1beta1, v1 or v2) or ``buf.work.yaml``.

In a buf project, ``gen`` finds the buf modules by reading ``buf.yaml`` (v1 or v2) and ``buf.work.yaml``, and respects
their ``includes`` and ``excludes``. To generate only one buf module and its imports, give that module's folder as the
input.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from orbit_net._base.extras import install_command
from orbit_net.compiler.errors import CompileError, Mistake

__all__ = ["Module", "config_in", "modules_for"]

_WORKSPACE: Final = "buf.work.yaml"
_MODULE: Final = "buf.yaml"


@dataclass(frozen=True, slots=True)
class Module:
    """A buf module: the folder from which its imports start, and its dependencies in buf's registry."""

    root: Path
    includes: tuple[Path, ...] = ()
    excludes: tuple[Path, ...] = ()
    dependencies: tuple[str, ...] = ()
    name: str = ""

    def has(self, file: Path) -> bool:
        """Return whether a file below the root belongs to the module."""
        is_included = not self.includes or any(_is_below(file, folder) for folder in self.includes)
        return is_included and not any(_is_below(file, folder) for folder in self.excludes)

    def is_below(self, folder: Path) -> bool:
        """Return whether the module is ``folder`` or lies in it."""
        return _is_below(self.root, folder)


def config_in(folder: Path) -> Path | None:
    """Return the buf configuration file of a folder, if it has one."""
    return next((folder / name for name in (_WORKSPACE, _MODULE) if os.path.isfile(folder / name)), None)


def modules_for(path: Path) -> list[Module]:
    """Return all modules of the workspace of a configuration file, or of a folder with modules; else none."""
    folder, own = (path, config_in(path)) if path.is_dir() else (path.parent, path)
    config = own and _Config(own)
    if not (config and config.is_workspace):
        for depth in range(1, len(Path(os.path.abspath(folder)).parts)):
            found = config_in(Path(os.path.normpath(folder.joinpath(*[".."] * depth))))
            if found and (outer := _Config(found)).is_workspace:
                modules = outer.modules()
                if any(module.is_below(folder) for module in modules):
                    return modules
                break
    return config.modules() if config else []


def _is_below(path: Path, folder: Path) -> bool:
    return Path(os.path.abspath(path)).is_relative_to(os.path.abspath(folder))


class _Config:
    """One configuration file. All paths in it start from its folder."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._top = self._mapping(_read_yaml(path), "the file")
        version = self._top.get("version", "v1beta1")
        if version not in ("v1beta1", "v1", "v2"):
            raise self._error("version must be v1beta1, v1 or v2")
        self.is_workspace = version == "v2" or "directories" in self._top or path.name == _WORKSPACE
        for key in ("build", "directories", "excludes") if version == "v2" else ("modules", "excludes"):
            if key in self._top:
                raise self._error(f"version {version} has no top-level key {key}")
        if "managed" in self._top or "inputs" in self._top or path.name.startswith("buf.gen."):
            raise self._error(f"configures buf generate; pass {_MODULE} instead")

    def modules(self) -> list[Module]:
        top, here = self._top, self._path.parent
        dependencies = self._texts(top, "deps")
        if top.get("version") == "v2":
            modules = [self._entry(one, dependencies) for one in self._list(top, "modules") or [{"path": "."}]]
        elif self.is_workspace:
            modules = [module for folder in self._folders(top, "directories") for module in self._member(folder)]
            if not modules:
                raise self._error("directories is missing or empty")
        else:
            build = self._mapping(top.get("build"), "build", "roots", "excludes")
            excludes, name = self._folders(build, "excludes"), self._text(top, "name")
            modules = [Module(one, (), excludes, dependencies, name) for one in self._folders(build, "roots") or [here]]
        for module in modules:
            if not module.root.is_dir():
                raise self._error(f"the module {module.root} is no folder")
        return modules

    def _entry(self, value: object, dependencies: tuple[str, ...]) -> Module:
        entry = self._mapping(value, "a module", "path", "name", "includes", "excludes", "lint", "breaking")
        root = self._folder(self._text(entry, "path"))
        includes, excludes = self._folders(entry, "includes"), self._folders(entry, "excludes")
        for folder in (*includes, *excludes):
            if not _is_below(folder, root):
                raise self._error(f"{folder} is not in the module {root}; paths start from the folder of this file")
        return Module(root, includes, excludes, dependencies, self._text(entry, "name"))

    def _member(self, folder: Path) -> list[Module]:
        if not (folder / _MODULE).is_file():
            return [Module(folder)]
        config = _Config(folder / _MODULE)
        if config.is_workspace:
            raise self._error(f"{folder / _MODULE} is a workspace itself")
        return config.modules()

    def _mapping(self, value: object, what: str, *keys: str) -> dict[str, Any]:
        if value is not None and not isinstance(value, dict):
            raise self._error(f"{what} must be a mapping")
        for key in value or {}:
            if keys and key not in keys:
                raise self._error(f"{what} has the unknown key {key}")
        return value or {}

    def _list(self, owner: dict[str, Any], key: str) -> list[Any]:
        value = owner.get(key) or []
        if not isinstance(value, list):
            raise self._error(f"{key} must be a list")
        return value

    def _text(self, owner: dict[str, Any], key: str) -> str:
        value = owner.get(key, "")
        if not isinstance(value, str | int):
            raise self._error(f"{key} has a value that is not a string")
        return str(value)

    def _texts(self, owner: dict[str, Any], key: str) -> tuple[str, ...]:
        return tuple(self._text({key: one}, key) for one in self._list(owner, key))

    def _folders(self, owner: dict[str, Any], key: str) -> tuple[Path, ...]:
        return tuple(map(self._folder, self._texts(owner, key)))

    def _folder(self, text: str) -> Path:
        relative = Path(os.path.normpath(text.replace("\\", "/")))
        if relative.anchor or ".." in relative.parts:
            raise self._error(f"the path {text} must be relative, and inside the folder of this file")
        return self._path.parent / relative

    def _error(self, text: str) -> CompileError:
        return CompileError(Mistake(text, str(self._path)))


def _read_yaml(path: Path) -> object:
    try:
        from ruamel.yaml import YAML  # noqa: PLC0415 - only buf projects need it
        from ruamel.yaml.error import YAMLError  # noqa: PLC0415
    except ModuleNotFoundError as error:
        raise CompileError(
            Mistake(f"reading it needs ruamel.yaml: {install_command('compiler')}", str(path))
        ) from error
    try:
        return YAML(typ="safe", pure=True).load(path.read_bytes())
    except OSError as error:
        raise CompileError(Mistake(f"cannot be read: {error.strerror}", str(path))) from error
    except (YAMLError, ValueError, RecursionError) as error:
        mark = getattr(error, "problem_mark", None)
        position = (mark.line + 1, mark.column + 1) if mark else (0, 0)
        raise CompileError(
            Mistake(f"invalid YAML: {getattr(error, 'problem', error)}", str(path), *position)
        ) from error
