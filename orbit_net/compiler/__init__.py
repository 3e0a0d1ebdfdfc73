"""The protobuf compiler: generates Python messages, stubs and service base classes from ``.proto`` files.

Needs the extra ``compiler``. The generated code needs only orbit_net itself.

- ``orbit-net gen`` writes the files that :func:`compile_protos` returns;
- :func:`load_protos` imports them from memory instead;
- ``protoc-gen-orbit_net`` (:mod:`orbit_net.compiler.plugin`) generates them under protoc or buf.

The module ``build`` runs the stages of the compiler, each of which is a subpackage:

1. ``sources`` finds the input files.
2. ``frontend`` turns those files, or protoc's descriptors, into a tree of declarations.
3. ``naming`` gives each declaration its Python name.
4. ``emitters`` generates the Python source.

Two more modules handle the output folder: ``sharing`` preserves what other runs have generated there, and ``output``
writes the files.
"""

from orbit_net._base.extras import install_command as _install_command

try:
    from orbit_net.compiler.build import compile_protos
    from orbit_net.compiler.errors import CompileError
    from orbit_net.compiler.importer import load_protos
    from orbit_net.compiler.output import (
        changed_files,
        files_losing_messages,
        stale_files,
        write,
    )
    from orbit_net.compiler.plugin import generate
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(f"{error.name} is missing: {_install_command('compiler')}", name=error.name) from None

__all__ = [
    "CompileError",
    "changed_files",
    "compile_protos",
    "files_losing_messages",
    "generate",
    "load_protos",
    "stale_files",
    "write",
]
