"""Chooses the repeated fields that are generated as ``array.array``.

You can assign an array, such as a NumPy array, to a repeated field of numbers. Encoding is fastest if the array's
elements have the field's own fixed-width type, such as ``float32`` for a ``float`` field: the encoder then copies the
array's memory in one step. Any other array is converted number by number.

Encoding raises ``EncodeError`` if a number does not fit the field. It also raises ``EncodeError`` if the field holds
raw bytes, such as ``memoryview(b"…")``, instead of an array of numbers.

Decoding a field as an array does not change the encoding, the JSON or the equality of messages.

Such a field has the annotation ``orbit_net.message.Array[float]``, and differs from a list in these ways:

- Type checkers accept a NumPy array only for a field with this annotation.
- Libraries that read annotations, such as pydantic, do not know the type.
- The array cannot grow while a NumPy array wraps it.
"""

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
