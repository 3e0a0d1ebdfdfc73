"""The client side of the handshake by which cluster nodes prove their shared secret on each new connection."""

from __future__ import annotations

from secrets import token_bytes
from typing import TYPE_CHECKING, Final

from orbit_net._cluster.auth.membership_service import NONCE
from orbit_net._rpc.client.response import outcome_of
from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net.codec import Codec
from orbit_net.errors import ConnectError, DecodeError
from orbit_net.proto.orbit.shared import ProofProto
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._cluster.auth.cluster_secret import ClusterSecret
    from orbit_net.model import NodeId
    from orbit_net.net import Connection, Stream


_PATH: Final = b"/orbit.shared.MembershipService/Prove"
_REQUEST: Final = HeaderTemplate(
    [
        (b":method", b"POST"),
        (b":scheme", b"http"),
        (b":path", _PATH),
        (b":authority", b"orbit"),
        (b"te", b"trailers"),
        (b"content-type", b"application/grpc+proto"),
    ]
)


class Prover:
    """Authenticates this node as ``node_id`` on a connection, and verifies that the server knows the secret too.

    A failure raises :class:`ConnectError`. With ``tolerant``, a server without the service, such as Orbit-RS, is
    accepted.
    """

    def __init__(self, node_id: NodeId, secret: ClusterSecret, *, tolerant: bool) -> None:
        self._node = str(node_id)
        self._secret = secret
        self._tolerant = tolerant
        self._codec = Codec()

    async def __call__(self, connection: Connection) -> None:
        """Run the handshake."""
        stream = connection.open_stream(_REQUEST)
        try:
            question = await self._receive(stream)
            if question is None:
                if self._tolerant and outcome_of(stream.trailers, stream.headers).status is Status.UNIMPLEMENTED:
                    return
                raise self._refusal(connection, stream)
            own = token_bytes(NONCE)
            code = self._secret.prove(question.nonce, own, self._node)
            stream.send(self._codec.encode(ProofProto(nonce=own, node=self._node, code=code), ProofProto), end=True)
            answer = await self._receive(stream)
            if answer is None:
                raise self._refusal(connection, stream)
            if not self._secret.confirms(answer.code, question.nonce, own, self._node):
                raise ConnectError(f"{connection.peer} does not know the secret of the cluster")
        finally:
            stream.release()

    async def _receive(self, stream: Stream) -> ProofProto | None:
        data = await stream.receive()
        try:
            return None if data is None else self._codec.decode(data, ProofProto)
        except DecodeError as error:
            raise ConnectError(f"malformed response in the cluster secret handshake: {error}") from error

    @staticmethod
    def _refusal(connection: Connection, stream: Stream) -> ConnectError:
        if stream.failure is not None:
            return ConnectError(f"the cluster secret handshake with {connection.peer} failed: {stream.failure.message}")
        outcome = outcome_of(stream.trailers, stream.headers)
        if outcome.status is Status.UNIMPLEMENTED:
            text = "does not check the secret of the cluster: its server needs security.service among its services"
            return ConnectError(f"{connection.peer} {text}")
        return ConnectError(f"{connection.peer} rejected this node: {outcome.message}")
