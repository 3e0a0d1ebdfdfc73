"""Rewrites the imports of generated protobuf packages so that they are top-level: ``import greeter``.

Normally the output folder is itself a package, and the generated modules in it use relative imports. With
``orbit-net gen --on-path``, the output folder is on Python's import path instead, so each package in it is a top-level
package. Imports from one of those packages to another must then become absolute. Imports within one top-level package
stay relative.
"""

from __future__ import annotations

import re
import sys
from pathlib import PurePosixPath
from typing import TYPE_CHECKING

from orbit_net.compiler.errors import CompileError
from orbit_net.compiler.frontend.locations import mistake
from orbit_net.compiler.marker import PLAIN_PACKAGE
from orbit_net.compiler.naming.fallback import assign_names

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net.compiler.frontend.tree import File

__all__ = ["on_path", "refuse_without_package", "top_names"]

# What generated code runs on, and google and grpc, which others have: a package of that name would hide theirs.
_TAKEN = frozenset({*sys.stdlib_module_names, "anyio", "betterproto2", "dateutil", "google", "grpc", "grpclib"})
_TAKEN |= {"h2", "hpack", "hyperframe", "idna", "multidict", "orbit_net", "six", "typing_extensions"}
_TAKEN |= {"attr", "attrs", "outcome", "sniffio", "sortedcontainers", "trio"}


def refuse_without_package(files: Iterable[File]) -> None:
    """Raise CompileError for a file without a package: there would be no module to import its messages from."""
    text = "without a package, no module on the path has its messages; add a line such as 'package greeter;'"
    mistakes = [mistake(file, text) for file in files if not file.full_name]
    if mistakes:
        raise CompileError(*mistakes)


def on_path(files: Mapping[str, str]) -> dict[str, str]:
    """Return the files of a package as those of a folder on the path.

    A package at the top that would hide one of Python, of Google or of what orbit_net runs on gets an underscore behind
    its name: ``google_.protobuf``.
    """
    tops = {PurePosixPath(name).parts[0] for name in files if "/" in name}
    names = top_names(tops)
    placed = {f"{name}/py.typed": "" for name in names.values()}
    for name, text in files.items():
        top, _, below = name.partition("/")
        if below:
            placed[f"{names[top]}/{below}"] = _absolute(text, len(PurePosixPath(name).parts), names)
        elif name.endswith(".py") and text != PLAIN_PACKAGE:
            placed[name] = text
    return placed


def top_names(tops: Iterable[str]) -> dict[str, str]:
    """Return the name on the path of each top-level package."""
    return assign_names({top: top for top in tops}, _TAKEN.__contains__)


def _absolute(text: str, level: int, names: Mapping[str, str]) -> str:
    """Return a module whose relative imports of ``level``, which lead out of its top package, name others instead."""

    def replace(found: re.Match[str]) -> str:
        if found["top"]:
            return f"from {names.get(found['top'], found['top'])}"
        return f"import {names[found['package']]} as {found['alias'] or found['package']}"

    # Comments of protos cannot match: they are indented.
    pattern = rf"^from \.{{{level}}}(?:(?P<top>\w+)| import (?P<package>\w+)(?: as (?P<alias>\w+))?)"
    return re.sub(pattern, replace, text, flags=re.MULTILINE)
