"""Queries another node's ID, status and actors through the RPC ``ConnectionService.GetConnectionInfo``.

Orbit-RS reports only its ID: it ignores the fields that this library adds to the request.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._rpc.client.interceptors import contained
from orbit_net.errors import OrbitError, OrbitTimeout
from orbit_net.model import NodeIdConverter
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub

if TYPE_CHECKING:
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._transports.common.directory.lookup import Lookup
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, ConnectionInfoResponseProto


_log: Final = logging.getLogger("orbit_net.messaging")


class PeerInfo:
    """Sends requests as the node ``node_id``, each on a new connection so that no reconnect backoff hides a peer."""

    def __init__(self, node_id: NodeId, directory: Lookup, channels: ChannelFactory) -> None:
        self._node_id = node_id
        self._directory = directory
        self._channels = channels

    async def request(
        self, peer: NodeId, request: ConnectionInfoRequestProto, timeout: float
    ) -> ConnectionInfoResponseProto | OrbitError:
        """Return the response of ``peer``, or the error if there is none within ``timeout`` seconds."""
        request.source = NodeIdConverter.to_proto(self._node_id)
        result: ConnectionInfoResponseProto | OrbitError = OrbitTimeout(f"no response within {timeout:g} s")
        with anyio.move_on_after(timeout):
            try:
                async with self._channels.make(await self._directory.resolve_node(peer)) as channel:
                    result = await ConnectionServiceStub(channel).get_connection_info(request)
            except BaseException as error:  # noqa: BLE001 - an interceptor may raise anything
                return contained(error, peer, _log).with_traceback(None)
        return result
