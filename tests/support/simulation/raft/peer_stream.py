"""What stands between two nodes in place of a call: who speaks is found out before anything is heard."""

from __future__ import annotations

from grpclib.exceptions import GRPCError

from orbit_net.net import Peer

__all__ = ["Conversation"]


class Conversation:
    """All that one node says to another, until it is refused. ``metadata`` is what it knew of its cluster then.

    It has what :class:`orbit_net._cluster.raft.peer_auth.PeerAuthenticator` looks at of a call.
    """

    def __init__(self, metadata=None):
        self.metadata = metadata or {}
        self.peer = Peer(None)
        self._trusted_by = None

    def hear(self, message, consensus):
        """Let ``consensus`` have a message as its service would; return whether the conversation goes on."""
        if self._trusted_by is not consensus:
            try:
                vain = consensus.recognition.check(self, message)
            except GRPCError:
                return False
            if vain is None:
                self._trusted_by = consensus
            message = vain or message
        consensus.receive(message)
        return True
