"""A ``.proto`` compiler in pure Python: from source files to the ``FileDescriptorProto`` that protoc writes.

``loader`` takes each file through the passes: ``tokens``, ``parser`` (which builds the ``tree``), ``symbols`` (name
resolution), ``options``, ``checks`` and ``edition_checks``, and ``writer``. ``descriptors`` builds the same tree
from the output of another compiler.
"""

from orbit_net.compiler.frontend.loader import read_files, read_protos

__all__ = ["read_files", "read_protos"]
