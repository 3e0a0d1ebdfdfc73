"""Chooses the repeated fields that are generated as ``array.array``."""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Final

from orbit_net.compiler.errors import CompileError
from orbit_net.compiler.frontend.tree import Label, Message, Type
from orbit_net.compiler.naming.symbols import declarations

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net.compiler.frontend.tree import Field, File

__all__ = ["array_fields"]

_FIXED: Final = (Type.FLOAT, Type.DOUBLE, Type.FIXED32, Type.FIXED64, Type.SFIXED32, Type.SFIXED64)


def array_fields(
    files: Iterable[File], inputs: Collection[str], patterns: Iterable[str], before: Collection[str]
) -> set[Field]:
    """Return the fields whose full names match ``patterns``. Raises CompileError for a pattern that matches none.

    ``before`` are the arrays of earlier runs. They stay, except in ``inputs``, the files that this run was given.
    """
    possible = {
        field: file.name
        for file in files
        if not file.installed
        for message in declarations(file)
        if isinstance(message, Message)
        for field in message.fields
        if field.label is Label.REPEATED and field.type in _FIXED
    }
    chosen = {field for field, file in possible.items() if file not in inputs and field.full_name in before}
    for pattern in patterns:
        if not (found := {field for field in possible if fnmatchcase(field.full_name, pattern)}):
            known = sorted(field.full_name for field in possible)
            raise CompileError(
                f"arrays: {pattern!r} matches no repeated field of the types "
                f"{', '.join(kind.name.lower() for kind in _FIXED)}; "
                + (f"there are {', '.join(known[:5])}{', …' * (len(known) > 5)}" if known else "the protos have none")
            )
        chosen |= found
    return chosen
