"""Exports the ``Peer`` type under grpclib's module name, for annotations."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from grpclib.protocol import Peer
else:
    from orbit_net.net import Peer

__all__ = ["Peer"]
