"""Calls of the peers' claim services.

They are rare, so each has a connection of its own. In a pool, a peer that has yet to start would leave an open circuit
or a backoff to the program's first transactions.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, TypeVar

import anyio

from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net._transports.transactions.claims.claim import claim_to_proto
from orbit_net.client import ChannelSettings
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.embedded import Route
from orbit_net.proto.orbit.embedded.services import ClaimServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from orbit_net._transports.transactions.claims.claim import Claim
    from orbit_net._transports.transactions.claims.peers import Peers
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.embedded import NodeDescription
    from orbit_net.security import ClusterSecurity

Response = TypeVar("Response")

TIMEOUT: Final = 2.0
"""Seconds for a call before the node listens: the most that a silent peer delays a start."""
LONG_TIMEOUT: Final = 15.0
"""Seconds for a later call. The peer may have to connect to its database, and sync a write."""

_log: Final = logging.getLogger("orbit_net.node")


def channels_for(own: NodeId, security: ClusterSecurity | None) -> ChannelFactory:
    """Return the channels for the client of a node that has no connection pool."""
    settings = noticing_silence(ChannelSettings(), PeerKind.NODE)
    if security is not None:
        settings = security.introduced(own, settings)
    return ChannelFactory(settings=settings, tls=None if security is None else security.tls)


class ClaimClient:
    """Calls a node's peers. Methods raise :class:`OrbitError`, and return None for another kind of node."""

    def __init__(self, peers: Peers, channels: ChannelFactory) -> None:
        self._peers = peers
        self.channels = channels
        self._waits: dict[tuple[NodeId, str, Status | None], LogRateLimiter] = {}

    async def check_claim(self, peer: NodeId, claim: Claim, timeout: float) -> str | None:
        """Return a peer's objection, which is empty if it has none."""
        request = claim_to_proto(claim, str(peer))
        response = await self._call(peer, lambda stub: stub.check_claim(request, timeout=timeout, retry=False))
        return None if response is None else response.objection

    async def describe(self, peer: NodeId, actor_types: Sequence[str] = ()) -> NodeDescription | None:
        """Return what a peer runs, and on which nodes it knows states of ``actor_types``."""
        route = Route(caller=str(self._peers.own), callee=str(peer), actor_types=list(actor_types))
        return await self._call(peer, lambda stub: stub.describe(route, timeout=LONG_TIMEOUT))

    async def _call(self, peer: NodeId, call: Callable[[ClaimServiceStub], Awaitable[Response]]) -> Response | None:
        async with self.channels.make(await self._peers.target_of(peer)) as channel:
            try:
                return await call(ClaimServiceStub(channel))
            except RpcError as error:
                if error.status is not Status.UNIMPLEMENTED:
                    raise
        return None

    def report_wait(self, consequence: str, peer: NodeId, error: Exception) -> None:
        """Log now and then that this node waits for a peer, and soon if the cause has changed."""
        status = error.status if isinstance(error, RpcError) else None
        limiter = self._waits.setdefault((peer, consequence, status), LogRateLimiter.for_connections())
        if limiter.count(anyio.current_time()):
            text = "%s %s until %s responds at %s. Start that node, and check the peers and security of both: %s"
            _log.warning(text, self._peers.own, consequence, peer, self._peers.addresses.get(peer), error)
