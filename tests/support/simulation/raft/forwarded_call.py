"""A forwarded request on the simulated network, which loses, delays and repeats it and its response."""

from __future__ import annotations

from functools import partial

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from support.simulation.raft.peer_stream import PeerStream

__all__ = ["ForwardedCall"]


class ForwardedCall(PeerStream):
    """Carries a request from the member ``sender`` to the member ``leader``, and the outcome back to ``caller``."""

    def __init__(self, metadata, sender, leader, caller):
        super().__init__(metadata)
        self._sender, self._leader, self._caller = sender, leader, caller
        self._life = sender.host.lives

    def hear(self, message, node):
        """Deliver the request as the leader's service would, or the outcome as the sender's transport would."""
        if callable(message):
            if self._sender.host.lives == self._life:
                message()
        else:
            self.serve(message, node)
        return True

    def serve(self, message, node):
        try:
            node.recognition.check(self, message)
        except GRPCError as error:
            is_refusal = error.status is Status.PERMISSION_DENIED
            self._respond(self._caller.link_failed, message.term, error.message, is_refusal=is_refusal)
        else:
            node.receive_forwarded(message, partial(self._respond, self._caller.receive))

    def _respond(self, report, *args, **kwargs):
        network = self._leader.cluster.world.network
        network.send(self._leader.host, self._sender.host.name, (self, partial(report, *args, **kwargs)))
