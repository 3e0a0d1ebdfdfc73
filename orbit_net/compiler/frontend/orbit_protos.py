"""Finds Orbit's own ``.proto`` files, which are installed beside their classes in ``orbit_net.proto``.

Other built-in imports are generated again in each output folder. Orbit's files are not, because the converters and
stubs of the cluster layer accept only the installed classes. Generated code refers to the installed classes instead. A
file of the project, or one in a descriptor set, takes precedence and is generated like any other.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from orbit_net._rpc.codec.pool import ORBIT_PACKAGES

__all__ = ["ROOT_PACKAGE", "find_orbit_proto"]

ROOT_PACKAGE: Final = "orbit_net.proto"
_ROOT: Final = Path(__file__).parents[2] / "proto"


def find_orbit_proto(name: str) -> Path | None:
    """Return the installed file for an import such as ``orbit/shared/node.proto``, or None."""
    package = name.rpartition("/")[0].replace("/", ".")
    if package not in ORBIT_PACKAGES or not name.endswith(".proto"):
        return None
    path = _ROOT / name
    return path if path.is_file() else None
