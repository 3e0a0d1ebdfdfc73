"""Finds Orbit's own ``.proto`` files, which are installed beside their classes in ``orbit_net.proto``.

Several ``.proto`` files come with the compiler, so that a project can import them. Normally the classes of such a file
are generated into the project's output folder. Orbit's files are the exception: the generated code refers to the
classes that are installed in ``orbit_net.proto``, because the converters and stubs of the cluster layer work with those
classes.

If the project or a descriptor set has its own copy of an Orbit file, that copy takes precedence, and is generated like
any other file.

When your proto imports one of Orbit's files, ``gen`` and ``load_protos`` normally use that file's classes from
``orbit_net.proto``. They generate a second set of classes instead if the Orbit file:

- is below one of your proto paths, or in a buf module;
- is named as an input, as in ``orbit-net gen --out generated orbit/shared/node.proto``;
- arrives already compiled: in a descriptor set, from ``--reflect``, or from protoc or buf to the plugin;
- imports a file to which one of these cases applies.

With a second set of classes, each message of the Orbit file has one class in ``orbit_net.proto``, and another in your
generated code. Convert from one to the other with ``Other.parse(bytes(message))``.

Generated code embeds the descriptors of its imports. So when an upgrade of orbit_net has changed Orbit's files,
``gen --check`` reports that you must generate your code again.
"""

from __future__ import annotations

from importlib.resources import files
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.codec.pool import ORBIT_PACKAGES

if TYPE_CHECKING:
    from importlib.resources.abc import Traversable

__all__ = ["ROOT_PACKAGE", "find_orbit_proto"]

ROOT_PACKAGE: Final = "orbit_net.proto"


def find_orbit_proto(name: str) -> Traversable | None:
    """Return the installed file for an import such as ``orbit/shared/node.proto``, or None."""
    package = name.rpartition("/")[0].replace("/", ".")
    if package not in ORBIT_PACKAGES or not name.endswith(".proto"):
        return None
    path = files("orbit_net") / "proto" / name
    return path if path.is_file() else None
