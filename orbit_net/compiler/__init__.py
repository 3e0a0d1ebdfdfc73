"""From ``.proto`` files to Python: messages by betterproto2's compiler, stubs and service bases by our protoc plugin.

Needs the extra ``compiler``. What it generates needs only orbit_net itself.

- ``protoc-gen-orbit_net`` (:mod:`orbit_net.compiler.plugin`) is the plugin, for those who run protoc themselves;
- ``orbit-net gen``, or :func:`compile_protos`, runs protoc and both generators in one go.

The modules, in the order in which a request passes through them: ``inputs`` (which files are meant), ``frontend``
(the compiler of ``.proto`` files), ``common_protos`` (those of Google that others import), ``parameters`` (what
follows ``--orbit_net_opt``), ``declarations`` and ``symbols`` (which Python class a proto type became),
``reserved_names`` (what generated classes have already), ``comments`` (proto comments to docstrings), ``dependencies``
(what files import), ``model`` (what a module of stubs says), ``names`` (who is called what inside it), ``stub``,
``base`` and ``source`` (its text), ``sync_stub`` (the one that blocks), ``descriptors`` (the module that describes it),
``layout`` (the line breaks), ``services`` (these modules together), ``features`` (what proto2 and editions say of a
field), ``members`` (the names of fields and enum values), ``messages``, ``annotations`` and ``shadows`` (for type
checkers), ``bindings`` (what the modules call things), ``placement`` (for a folder on the path), ``build`` (all of it),
``plugin`` (request to response), ``marks`` and ``output``; and around them ``errors``, ``places`` (where a mistake
stands in its file) and ``interpreter`` (how the tools are run).
"""

from .build import compile_protos
from .errors import CompileError
from .output import differences, leftovers, losses, write
from .plugin import generate

__all__ = ["CompileError", "compile_protos", "differences", "generate", "leftovers", "losses", "write"]
