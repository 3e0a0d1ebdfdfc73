"""A ``.proto`` compiler in pure Python: from source files to the ``FileDescriptorProto`` that protoc writes.

The module ``loader`` takes each file through these passes, each of which is a module too:

1. ``tokens`` splits the text into tokens.
2. ``parser`` builds the syntax tree, whose classes are in ``tree``.
3. ``symbols`` resolves names.
4. ``options`` interprets the options.
5. ``checks`` and ``edition_checks`` check the semantic rules.
6. ``writer`` serializes the descriptor.

For a file that another compiler has already compiled, ``descriptors`` builds the same tree from that file's descriptor.

Files may be in UTF-8 or UTF-16. The compiler differs from protoc 36 in these ways:

- It gives no warnings, and ``SourceCodeInfo`` covers only declarations, their names and comments.
- It rejects Unicode escapes above U+10FFFF, and a ``json_name`` that is not UTF-8.
- In an option whose value is a message literal (``{ … }``), it rejects ``#`` comments and reserved field names. It also
  rejects a boolean that is written as a number other than plain ``0`` or ``1``, such as ``0x1``.
- For a custom feature of editions, it checks only the feature's lifetime and its targets.
- It checks the names that ``STYLE2026`` forbids, such as ``has_x`` beside ``x``, only in edition 2026.

With an old protobuf, such as 6.31, the compiler rejects the options that this protobuf lacks, and accepts those that
the edition has removed. ``orbit-net call`` cannot use such descriptors.
"""

from orbit_net.compiler.frontend.loader import read_files, read_protos

__all__ = ["read_files", "read_protos"]
