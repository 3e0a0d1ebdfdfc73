"""The API of grpclib on top of orbit_net: call :func:`install`, or change the imports (docs/migration/grpclib.md).

Value types, such as ``Status``, are grpclib's own classes. Channels and servers are orbit_net's, under grpclib's names,
so they run on asyncio and on trio. Code that grpclib's plugin has generated still imports grpclib, and works with these
channels and servers unchanged.
"""

from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

from grpclib import GRPCError, Status

from orbit_net.grpclib._install import install

__all__ = ["GRPCError", "Status", "install"]

if not TYPE_CHECKING:  # type checkers would accept any name

    def __getattr__(name: str) -> object:
        """Import a module on first use. Programs rely on ``import grpclib.client`` to load most of the others."""
        if name == "__version__":
            return import_module("grpclib").__version__
        if not name.isidentifier() or name.startswith("__") or find_spec(f"{__name__}.{name}") is None:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(f"{__name__}.{name}")
