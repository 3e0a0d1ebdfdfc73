"""The protobuf compiler: generates Python messages, stubs and service base classes from ``.proto`` files.

Needs the extra ``compiler``. The generated code needs only orbit_net itself.

- ``orbit-net gen`` writes the files that :func:`compile_protos` returns;
- :func:`load_protos` imports them from memory instead;
- ``protoc-gen-orbit_net`` (:mod:`orbit_net.compiler.plugin`) generates them under protoc or buf.

``build`` runs the stages, each of which has a folder. ``sources`` finds the files, and ``frontend`` turns them, or
protoc's descriptors, into a tree of declarations. ``naming`` gives each declaration its Python name, and ``emitters``
writes the source. Then ``sharing`` preserves what other runs have generated in the same output folder, and ``output``
writes the result.
"""

from orbit_net.compiler.build import compile_protos
from orbit_net.compiler.errors import CompileError
from orbit_net.compiler.importer import load_protos
from orbit_net.compiler.output import (
    changed_files,
    differences,
    files_losing_messages,
    leftovers,
    losses,
    stale_files,
    write,
)
from orbit_net.compiler.plugin import generate

__all__ = [
    "CompileError",
    "changed_files",
    "compile_protos",
    "differences",
    "files_losing_messages",
    "generate",
    "leftovers",
    "load_protos",
    "losses",
    "stale_files",
    "write",
]
