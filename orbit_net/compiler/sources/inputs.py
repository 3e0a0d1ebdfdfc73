"""Expands the compiler's arguments (files, folders, patterns, buf projects, images), and determines import roots."""

from __future__ import annotations

import glob
import os
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_net.compiler.errors import CompileError, Mistake
from orbit_net.compiler.frontend.common_protos import validation_rules
from orbit_net.compiler.frontend.file_names import check_name
from orbit_net.compiler.frontend.orbit_protos import find_orbit_proto
from orbit_net.compiler.frontend.raw import SOURCE_CODE_INFO, without_field
from orbit_net.compiler.sources import buf
from orbit_net.compiler.sources.images import is_built_in, is_image, read_image

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

__all__ = ["Inputs", "files_below", "find_inputs"]


@dataclass(frozen=True, slots=True)
class Inputs:
    """Files, by the names that protos import them by, and the folders from which these names start, best first."""

    names: tuple[str, ...]
    roots: tuple[Path, ...]
    module_files: Mapping[str, Path] = field(default_factory=dict)
    """The files of buf modules. Their folders are no roots, because an excluded file cannot be imported."""
    descriptors: Mapping[str, bytes] = field(default_factory=dict)
    """The files that are compiled already."""
    hint: str = ""
    """The remedy for an import that is not found."""

    def with_descriptors(self, descriptors: Mapping[str, bytes]) -> Inputs:
        """Return the inputs with more compiled files. Raises CompileError if one differs from another of its name."""
        for name in sorted(descriptors.keys() & self.descriptors.keys()):
            versions = {without_field(each[name], SOURCE_CODE_INFO) for each in (descriptors, self.descriptors)}
            if len(versions) > 1 and not is_built_in(name):
                raise CompileError(f"two inputs have different files called {name}; generate them in separate runs")
        return replace(self, descriptors={**descriptors, **self.descriptors})

    def path_of(self, name: str) -> Path | None:
        """Return the file that an import finds, as the user would write it; None if it is in no root."""
        found = (root / name for root in self.roots if (root / name).is_file())
        return self.module_files.get(name) or next(found, None)

    def shown(self, mistake: Mistake) -> Mistake:
        """Return a mistake with the path of its file as the user would write it, instead of a name or a full path."""
        name = _name(Path(mistake.file), self.roots) if os.path.isabs(mistake.file) else mistake.file
        path = self.path_of(name) if name else None
        return mistake if path is None else replace(mistake, file=str(path))

    def root_for(self, name: str, importer: Path) -> Path | None:
        """Return the folder above an importing file from which an import would be found, if there is one."""
        return next((folder for folder in importer.parents if (folder / name).is_file()), None)


def find_inputs(given: Iterable[str], proto_paths: Sequence[Path]) -> Inputs:
    """Return what files, folders (all ``.proto`` files below them) and patterns (``protos/**/*.proto``) stand for.

    An argument may also be a buf configuration, a folder with buf modules, a descriptor set or a built-in file.
    A folder that is below none of ``proto_paths`` is one itself. Without any, files are named from the working
    directory. Raises CompileError with a mistake for each that leads nowhere.
    """
    mistakes = [Mistake(f"the proto path {str(path)!r} is no folder") for path in proto_paths if not path.is_dir()]
    files: dict[Path, None] = {}
    folders: list[Path] = []
    modules: dict[buf.Module, bool] = {}
    built_in: list[str] = []
    for each in given:
        path = Path(each)
        if each and (workspace := _workspace(path, proto_paths)):
            folder = path if path.is_dir() else path.parent
            modules |= {module: modules.get(module) or module.is_below(folder) for module in workspace}
        elif found := list(_expand(each, proto_paths, folders)):
            files |= dict.fromkeys(found)
        elif is_built_in(each) or find_orbit_proto(each) or validation_rules(each):
            built_in.append(each)
        else:
            mistakes.append(Mistake(f"{each!r} {_reason(each)}"))
    if mistakes:
        raise CompileError(*mistakes)
    module_files, names = _module_files(modules)
    images = {path: read_image(path) for path in files if is_image(path)}
    sources = [path for path in files if path not in images]
    roots = _roots(sources, folders, proto_paths)
    names += [*_names(sources, roots, module_files), *built_in, *(name for _, own in images.values() for name in own)]
    hint = _export_hint(modules) or ("add -I, or make the descriptor set with --include_imports" if images else "")
    inputs = Inputs(tuple(dict.fromkeys(names)), roots, module_files, hint=hint)
    for descriptors, _ in images.values():
        inputs = inputs.with_descriptors(descriptors)
    return inputs


def _workspace(path: Path, proto_paths: Sequence[Path]) -> list[buf.Module]:
    if path.is_dir():
        # A proto path above the folder says where imports start, whatever buf's configuration says.
        return buf.modules_for(path) if _name(path, proto_paths) in (None, ".") else []
    return buf.modules_for(path) if path.suffix in (".yaml", ".yml") and path.is_file() else []


def _module_files(modules: Mapping[buf.Module, bool]) -> tuple[dict[str, Path], list[str]]:
    """Return the files of all modules by name, and the names in those modules that are marked as wanted."""
    files: dict[str, Path] = {}
    names: list[str] = []
    for module, is_wanted in modules.items():
        found = list(filter(module.has, files_below(module.root, (".proto",), follow_links=True)))
        if is_wanted and not found:
            raise CompileError(f"the buf module {str(module.root)!r} has no .proto file")
        for file in found:
            name = file.relative_to(module.root).as_posix()
            check_name(name)
            if os.path.realpath(files.setdefault(name, file)) != os.path.realpath(file):
                raise CompileError(Mistake(f"{files[name]} is also imported as {name!r}; exclude one", str(file)))
            if is_wanted:
                names.append(name)
    return files, names


def _export_hint(modules: Collection[buf.Module]) -> str:
    local = {module.name for module in modules}
    remote = sorted({one for module in modules for one in module.dependencies if one.partition(":")[0] not in local})
    commands = " and ".join(f"'buf export {one} --output deps'" for one in remote)
    return commands and f"dependencies from buf's registry are not downloaded: run {commands}, then add -I deps"


def _expand(given: str, proto_paths: Sequence[Path], folders: list[Path]) -> Iterator[Path]:
    """Yield the files that an argument stands for, and note the folders."""
    path = Path(given)
    if not given:  # which would be the working directory: mostly, some variable was not set
        return
    if path.is_dir():
        folders.append(path)
        yield from files_below(path, (".proto", ".Proto", ".PROTO"))
    elif path.is_file():
        yield path
    elif below := next((root / path for root in proto_paths if (root / path).exists()), None):
        yield from _expand(str(below), (), folders)
    else:
        # Quoted, or on Windows, where no shell does it.
        for match in _matches(given) if glob.has_magic(given) else ():
            yield from _expand(match, (), folders)


def _matches(pattern: str) -> list[str]:
    """Expand a pattern. If nothing matches, its brackets are taken literally, as in ``shop [2]/*.proto``."""
    return sorted(glob.glob(pattern, recursive=True) or glob.glob(pattern.replace("[", "[[]"), recursive=True))


def _reason(given: str) -> str:
    if given and Path(given).is_dir():
        return "has no .proto file below it"
    return "matches no .proto file" if glob.has_magic(given) else "is no file, neither here nor below a proto path"


def files_below(folder: Path, suffixes: tuple[str, ...], *, follow_links: bool = False) -> Iterator[Path]:
    """Yield the project's own files below a folder that have one of the suffixes."""
    for directory, names, files in os.walk(folder, followlinks=follow_links):
        here = Path(directory)
        if here.is_symlink() and any(here.samefile(folder / one) for one in here.relative_to(folder).parents):
            names.clear()  # a cycle
            continue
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


def _names(files: Iterable[Path], roots: Sequence[Path], module_files: Mapping[str, Path]) -> Iterator[str]:
    for file in files:
        name = _name(file, roots)
        if name is None:
            shown = ", ".join(map(str, roots))
            raise CompileError(Mistake(f"is below no proto path ({shown}); add -I {file.parent}", str(file)))
        check_name(name)
        first = module_files.get(name) or next(root / name for root in roots if (root / name).is_file())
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
