"""The gRPC service ``orbit.shared.MembershipService``: the server side of the shared-secret handshake."""

from __future__ import annotations

from secrets import token_bytes
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._rpc.server.small_requests import with_small_requests
from orbit_net._transports.common.auth.refusal_log import RefusalLog
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.shared import ProofProto
from orbit_net.proto.orbit.shared.services import MembershipServiceBase

if TYPE_CHECKING:
    from grpclib.const import Handler

    from orbit_net._transports.common.auth.cluster_secret import ClusterSecret
    from orbit_net.server import ServerStream


NONCE: Final = 32
"""The size of a nonce in bytes, equal to that of the HMAC."""
_TIME: Final = 10.0
"""Seconds to wait for the client's proof."""
_NO_TOKEN: Final = "the handshake lacks the header orbit-node-token, which a proxy must pass on"


class MembershipService(MembershipServiceBase):
    """Authenticates the calls of a node that proves that it knows ``secret``. Without a secret, all fail.

    Every wrong proof gets the same PERMISSION_DENIED error, and is logged once a minute per host.
    """

    def __init__(self, secret: ClusterSecret | None) -> None:
        self._secret = secret
        self._refusals = RefusalLog()

    def __mapping__(self) -> dict[str, Handler]:
        """Return the handlers. They accept only small requests, because they usually need no token."""
        return with_small_requests(super().__mapping__())

    async def prove(self, stream: ServerStream[ProofProto, ProofProto]) -> None:
        """Send a challenge, verify the client's proof, and return the server's proof."""
        asked = token_bytes(NONCE)
        await stream.send_message(ProofProto(nonce=asked))
        proof = None
        with anyio.move_on_after(_TIME):
            proof = await stream.recv_message()
        answer = None if proof is None else self._answer(proof, asked)
        if answer is None:
            self._refusals.note(stream.peer, "it failed the cluster secret handshake")
            raise GRPCError(Status.PERMISSION_DENIED, "invalid proof of the cluster secret")
        state = stream._call_state
        if not state.head.has_token:  # the identity would go to the whole connection, which a proxy's clients share
            self._refusals.note(stream.peer, _NO_TOKEN)
            raise GRPCError(Status.PERMISSION_DENIED, _NO_TOKEN)
        node_id, code = answer
        state.context.node_tokens.register(state.stream, node_id)
        await stream.send_message(ProofProto(code=code))

    def _answer(self, proof: ProofProto, asked: bytes) -> tuple[NodeId, bytes] | None:
        """Return the authenticated node and the server's proof, or None."""
        # Without the client's nonce, the server's proof could be replayed.
        if self._secret is None or len(proof.nonce) != NONCE:
            return None
        code = self._secret.answer(proof.code, asked, proof.nonce, proof.node)
        try:
            return None if code is None else (NodeId.parse(proof.node), code)
        except ConfigurationError:
            return None
