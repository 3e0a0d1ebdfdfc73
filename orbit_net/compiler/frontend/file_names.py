"""Checks the names of ``.proto`` files, which are used as paths and appear in the comments of generated code."""

from __future__ import annotations

import re
from typing import Final

from orbit_net._base.log.escape import printable
from orbit_net.compiler.errors import CompileError

__all__ = ["check_name", "is_canonical"]

_NOT_CANONICAL: Final = re.compile(r"\\|\0|(^|/)\.{0,2}(/|$)|^[A-Za-z]:")


def is_canonical(name: str) -> bool:
    """Return whether a name is a relative path with ``/``, without ``.`` or ``..``."""
    return not _NOT_CANONICAL.search(name)


def check_name(name: str) -> None:
    """Raise CompileError for a file name that could end a Python comment, so that its rest would be code."""
    if printable(name) != name:
        raise CompileError(f"the name {name!r} has a character that cannot be printed; rename the file")
    if re.search("coding[:=]", name):  # PEP 263; in some encodings, printable characters spell a line break
        raise CompileError(f"Python would read the name {name!r} as an encoding declaration; rename the file")
