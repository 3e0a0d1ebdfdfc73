"""The API of grpclib on top of orbit_net: call :func:`install`, or change the imports (docs/migration/grpclib.md).

Value types, such as ``Status``, are grpclib's own classes. Channels and servers are orbit_net's, under grpclib's names,
so they run on asyncio and on trio. Code that grpclib's plugin has generated still imports grpclib, and works with these
channels and servers unchanged.

The guide has the differences from grpclib that most programs can meet. The others follow.

With changed imports, the constructor of a channel rejects an invalid host, and ``open()`` needs a running event loop. A
server has the limits on connections. The handlers of a ``ChannelFor`` get the context variables with which it was
opened.

These hold after ``install()`` too:

- ``server.close()`` also closes the connections. If a handler calls it, its own connection stays open for up to 2 s, to
  deliver the reply. The other calls on it get UNAVAILABLE immediately. After ``install()``, clients without open calls
  get the same time to read their last replies. Their new calls get UNAVAILABLE until ``wait_closed()`` returns.
- Where grpclib's limits forbid a keepalive ping, a channel sends an empty SETTINGS frame, and a ping every 10 minutes.
  So it still detects a hung server.
- After the server has ended a call with OK, ``send_message`` drops the message instead of raising
  ``StreamTerminatedError``.
- Duplicate paths and invalid handlers raise ``ValueError`` when the server is created.
- The default codec accepts only protobuf. A custom codec is not checked against the content subtype.
- Spaces around a metadata value are trimmed.
- A handler's stream is not an instance of ``grpclib.server.Stream``.
- GOAWAY and unknown frame types do not fail open calls. ``te: trailers`` is optional, and an invalid ``grpc-timeout``
  gets INTERNAL.
- ``recv_initial_metadata()`` and ``cancel()`` may be repeated, and ``recv_trailing_metadata()`` may precede ``end()``.
- A health watch reports only changes of the resulting status.
- Logger names differ.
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
