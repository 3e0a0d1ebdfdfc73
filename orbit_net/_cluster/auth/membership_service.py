"""``orbit.shared.MembershipService``: where a node without a certificate proves who it is."""

from __future__ import annotations

from secrets import token_bytes
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._cluster.auth.refusal_log import RefusalLog
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.shared import ProofProto
from orbit_net.proto.orbit.shared.services import MembershipServiceBase

if TYPE_CHECKING:
    from orbit_net._cluster.auth.cluster_secret import ClusterSecret
    from orbit_net.server import ServerStream


NONCE: Final = 32
"""Bytes of a nonce: as many as the code has, so that none comes twice."""
_TIME: Final = 10.0
"""Seconds that the other end has for its proof."""


class MembershipService(MembershipServiceBase):
    """Makes a connection that of a node which knows the ``secret``; nobody does where there is none.

    PERMISSION_DENIED for everybody else, with one text for whatever was wrong, and a line in the log once a minute and
    host.
    """

    def __init__(self, secret: ClusterSecret | None) -> None:
        self._secret = secret
        self._refusals = RefusalLog()

    async def prove(self, stream: ServerStream[ProofProto, ProofProto]) -> None:
        """Ask, check the answer, and answer in turn."""
        asked = token_bytes(NONCE)
        await stream.send_message(ProofProto(nonce=asked))
        proof = None
        with anyio.move_on_after(_TIME):
            proof = await stream.recv_message()
        answer = None if proof is None else self._answer(proof, asked)
        if answer is None:
            self._refusals.note(stream.peer, "it has not proved that it belongs to the cluster")
            raise GRPCError(Status.PERMISSION_DENIED, "the proof is not that of a node of this cluster")
        node_id, code = answer
        stream.identify_peer(node_id)
        await stream.send_message(ProofProto(code=code))

    def _answer(self, proof: ProofProto, asked: bytes) -> tuple[NodeId, bytes] | None:
        """Return the node that has proved itself, and what this side answers; or None."""
        # Without a nonce of the node's own, this side's answer would be as old as its question.
        if self._secret is None or len(proof.nonce) != NONCE:
            return None
        code = self._secret.answer(proof.code, asked, proof.nonce, proof.node)
        try:
            return None if code is None else (NodeId.parse(proof.node), code)
        except ConfigurationError:
            return None
