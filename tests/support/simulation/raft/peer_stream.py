"""A simulated stream between Raft nodes, which authenticates the sender before it delivers messages."""

from __future__ import annotations

from grpclib.exceptions import GRPCError

from orbit_net.net import Peer

__all__ = ["PeerStream"]


class PeerStream:
    """A stream from one node to another, until it is rejected. ``metadata`` is fixed when it opens.

    It has the call attributes that :class:`orbit_net._transports.raft.peer_auth.PeerAuthenticator` reads.
    """

    def __init__(self, metadata=None):
        self.metadata = metadata or {}
        self.peer = Peer(None)
        self._trusted_by = None

    def hear(self, message, node):
        """Deliver a message to ``node`` as its service would; return whether the stream stays open."""
        if self._trusted_by is not node:
            try:
                vain = node.recognition.check(self, message)
            except GRPCError:
                return False
            if vain is None:
                self._trusted_by = node
            message = vain or message
        node.receive(message)
        return True
