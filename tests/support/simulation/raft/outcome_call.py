"""A query about the outcome of an entry on the simulated network, which loses, delays and repeats it."""

from __future__ import annotations

from functools import partial

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from support.simulation.raft.forwarded_call import ForwardedCall

__all__ = ["OutcomeCall"]


class OutcomeCall(ForwardedCall):
    """Carries a query from one member to another, and the report back to the sender's ``OutcomeExchange``."""

    def serve(self, query, node):
        try:
            node.recognition.check(self, query)
        except GRPCError as error:
            self._respond(self._caller.link_failed, query, is_refusal=error.status is Status.PERMISSION_DENIED)
        else:
            node.receive_query(query, partial(self._respond, self._caller.receive))
