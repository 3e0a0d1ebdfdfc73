"""Checks whether this node can connect to one peer, and fetches that peer's report on the opposite direction.

A node regularly calls ``GetConnectionInfo`` on the peer, over a connection that it keeps for this purpose.

A node also opens and closes a new TCP connection to each peer, in two cases:

- Every 20 s. This detects a firewall that blocks only new connections, which the calls over the established connection
  cannot show. This interval, a lease and the timeouts add up to less than a minute.
- After a ``GetConnectionInfo`` call has got no response. If the TCP connection fails too, the peer's address is
  unreachable. If TCP connects, the peer's process may just be slow.
"""

from __future__ import annotations

import errno
import ssl
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._orbit_node.node.reach.evidence import Failure, Fault
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net._rpc.client.dialer import Connectors
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net._rpc.transport.sockets.proxy import ENVIRONMENT
from orbit_net._transports.common.auth.cluster_secret import SecretMismatch
from orbit_net._transports.common.directory.call_channels import CallChannels
from orbit_net.client import BackoffPolicy, Connectivity
from orbit_net.errors import ConnectError, DeadlineExceeded, OrbitError
from orbit_net.model import NodeIdConverter
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio.abc import ByteStream

    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.shared import ConnectionInfoResponseProto, ReachQueryProto, ReachReportProto

_TIMEOUT: Final = 2.5
"""Seconds for a TCP connection or a response. That covers one lost SYN, which is sent again after 1 s."""
_HANDSHAKE_TIMEOUT: Final = 5.0
"""Seconds for a whole gRPC connection, with TLS and authentication: the default of a link."""
_BACKOFF: Final = BackoffPolicy(initial=0.5, maximum=2.0)
"""Delays between failed handshakes. They are short, because a call reports the last failure meanwhile."""
_PORT_INTERVAL: Final = 20.0
"""Seconds between new connections to a healthy peer. A firewall may block only those, and keep the established ones."""
_LOCAL_ERRORS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EADDRNOTAVAIL})
"""Errors that show only that this machine is out of resources."""


def _is_about_credentials(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, SecretMismatch | ssl.SSLCertVerificationError):
        error = error.__cause__
    return error is not None


class Dialing:
    """The connections that the probes of a node share. Open ``channels`` first."""

    def __init__(self, parts: NodeParts) -> None:
        links = parts.actors.settings
        settings = replace(links.channel_settings(), connect_timeout=_HANDSHAKE_TIMEOUT, backoff=_BACKOFF)
        self._factory = ChannelFactory(tls=parts.actor_parts.channels.loaded, settings=settings)
        self.channels = CallChannels(self._factory)
        # Not a plain socket: it must take the same proxy as a channel, and outlast a DNS outage as a channel does.
        tcp_settings = replace(settings, connect_timeout=_TIMEOUT)
        self._tcp = Connectors(tcp_settings, None, connector=None, dial=None, proxy=ENVIRONMENT)

    async def check_port(self, target: str) -> None:
        """Open and close a TCP connection. Raises :class:`OrbitError` if that fails."""
        address = parse_address(target)
        credentials = self._factory.credentials(target)
        stream: ByteStream | None = None
        with anyio.move_on_after(_TIMEOUT):
            stream = await self._tcp.connector(address)()
        if stream is None:
            raise ConnectError(f"cannot connect to {target}: timed out after {_TIMEOUT:g} s")
        connected = stream

        async def reuse() -> ByteStream:
            return connected

        try:
            if credentials is not None:  # or the peer would log a failed handshake
                with anyio.move_on_after(_TIMEOUT), suppress(OrbitError):
                    stream = await credentials.connect(reuse, address.server_name, target)
        finally:
            await anyio.aclose_forcefully(stream)


class Probe:
    """The checks of the node ``peer`` at ``target``, of which one runs at a time."""

    def __init__(self, own: NodeId, peer: NodeId, target: str, dialing: Dialing) -> None:
        self.peer = peer
        self.target = target
        self.due = -inf
        """The start time of the next check, or infinity while a check runs."""
        self.responds = False
        """Whether the last query got a response, over a new or an established connection."""
        self.report: ReachReportProto | None = None
        """The report in that response. Orbit-RS sends none."""
        self._own = own
        self._dialing = dialing
        self._port_due = -inf

    def disconnect(self) -> None:
        """Close the connection, so that the next check starts with a new one."""
        self._dialing.channels.drop(self.target)
        self._port_due = -inf

    async def check(self, query: ReachQueryProto, is_node: Callable[[NodeId], bool]) -> Failure | None:
        """Return why connecting failed, or None if the peer is reachable, however slow.

        Raises :class:`OSError` if this machine lacks the resources for the check.
        """
        started = anyio.current_time()
        is_connected = self.responds and self._dialing.channels.get(self.target).state is Connectivity.READY
        failure = None
        if not is_connected or started >= self._port_due:
            failure = await self._check_port(started)
        if failure is not None and not is_connected:
            self.responds = False
            self.report = None
            self.disconnect()
            return failure
        timeout = _TIMEOUT if is_connected else _HANDSHAKE_TIMEOUT + _TIMEOUT
        query_failure = await self._query(query, is_node, started, timeout)
        return failure or query_failure

    async def tell(self, query: ReachQueryProto) -> None:
        """Send a query if the peer is connected, and ignore the outcome."""
        with suppress(OrbitError):
            if self.report is not None:
                await self._send(query, _TIMEOUT)

    async def _send(self, query: ReachQueryProto, timeout: float) -> ConnectionInfoResponseProto:
        request = ConnectionInfoRequestProto(source=NodeIdConverter.to_proto(self._own), reach=query)
        stub = ConnectionServiceStub(self._dialing.channels.get(self.target))
        return await stub.get_connection_info(request, timeout=timeout)

    async def _check_port(self, started: float) -> Failure | None:
        self._port_due = -inf
        try:
            await self._dialing.check_port(self.target)
        except OrbitError as error:
            if isinstance(error.__cause__, OSError) and error.__cause__.errno in _LOCAL_ERRORS:
                raise error.__cause__ from None
            return Failure(Fault.ADDRESS, str(error), started)
        self._port_due = started + _PORT_INTERVAL
        return None

    async def _query(
        self, query: ReachQueryProto, is_node: Callable[[NodeId], bool], started: float, timeout: float
    ) -> Failure | None:
        try:
            response = await self._send(query, timeout)
            responder = self.peer if response.node_id is None else NodeIdConverter.from_proto(response.node_id)
        except OrbitError as error:
            is_unconnected = isinstance(error.__cause__, ConnectError)
            is_silent = isinstance(error, DeadlineExceeded)
            self.responds = not (is_unconnected or is_silent)
            self.report = None
            if is_silent:
                self.disconnect()
            elif is_unconnected:  # the channel may report an attempt that started before this call
                earliest = started - _HANDSHAKE_TIMEOUT - _BACKOFF.maximum
                fault = Fault.CREDENTIALS if _is_about_credentials(error) else Fault.HANDSHAKE
                return Failure(fault, str(error.__cause__), earliest)
            return None
        # Only a known node counts as another one: Orbit-RS may respond with a name of its own choice.
        if responder != self.peer and is_node(responder):
            self.responds = False
            self.report = None
            return Failure(Fault.ADDRESS, f"{self.target} is the address of {responder}", started)
        self.responds = True
        self.report = response.reach
        return None
