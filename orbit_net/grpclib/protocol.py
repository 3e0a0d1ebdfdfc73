"""Exports the ``Peer`` type under grpclib's module name, for annotations."""

from typing import TYPE_CHECKING

from orbit_net.grpclib._forwarding import other_names

if TYPE_CHECKING:
    from grpclib.protocol import Peer
else:
    from orbit_net.net import Peer

__all__ = ["Peer"]
__getattr__ = other_names(__name__)
