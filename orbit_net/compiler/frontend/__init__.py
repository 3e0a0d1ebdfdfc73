"""A ``.proto`` compiler in pure Python: from source files to the ``FileDescriptorProto`` that protoc writes.

The module ``loader`` takes each file through these passes, each of which is a module too:

1. ``tokens`` splits the text into tokens.
2. ``parser`` builds the syntax tree, whose classes are in ``tree``.
3. ``symbols`` resolves names.
4. ``options`` interprets the options.
5. ``checks`` and ``edition_checks`` check the semantic rules.
6. ``writer`` serializes the descriptor.

For a file that another compiler has already compiled, ``descriptors`` builds the same tree from that file's descriptor.
"""

from orbit_net.compiler.frontend.loader import read_files, read_protos

__all__ = ["read_files", "read_protos"]
