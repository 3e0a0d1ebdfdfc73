"""Converts channels, servers and connections to channelz protobuf messages."""

from __future__ import annotations

import ipaddress
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from anyio.abc import SocketAttribute
from anyio.streams.tls import TLSAttribute

from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.subchannel import queue_of
from orbit_net._rpc.http2 import Counters
from orbit_net._rpc.transport.connection import Connection
from orbit_net._rpc.transport.sockets.address import TcpAddress, UnixAddress, parse_address
from orbit_net._rpc.transport.sockets.loss import attribute_of
from orbit_net.errors import ConfigurationError
from orbit_net.proto.grpc.channelz import v1

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from orbit_net._rpc.client.channel import Channel
    from orbit_net._rpc.client.stream import ClientConnection
    from orbit_net._rpc.client.subchannel import Subchannel
    from orbit_net._rpc.server.server import Server
    from orbit_net._rpc.services.channelz.entries import ChannelEntry, ServerEntry, SubchannelEntry
    from orbit_net._rpc.services.channelz.trace import Trace


_STATES: Final[Mapping[Connectivity, v1.ChannelConnectivityStateState]] = {
    state: v1.ChannelConnectivityStateState[state.name] for state in Connectivity
}
_MOST: Final = 2**32 - 1


def channel_message(entry: ChannelEntry, channel: Channel) -> v1.Channel:
    """Return the channelz message of a channel."""
    tally = entry.tally
    return v1.Channel(
        ref=v1.ChannelRef(channel_id=entry.id, name=channel.target),
        data=v1.ChannelData(
            state=_state(channel.state),
            target=channel.target,
            trace=_trace(entry.trace),
            calls_started=tally.started,
            calls_succeeded=tally.succeeded,
            calls_failed=tally.failed,
            last_call_started_timestamp=_time(tally.started_at),
        ),
        subchannel_ref=[_subchannel_ref(child) for child, _ in entry.subchannels],
    )


def subchannel_message(entry: SubchannelEntry, subchannel: Subchannel) -> v1.Subchannel:
    """Return the channelz message of a subchannel. Its calls are the attempts that reached a connection."""
    connections = entry.sockets.of(subchannel.connections)
    counters, active = _sum(subchannel.counters, (connection for _, connection in connections))
    return v1.Subchannel(
        ref=_subchannel_ref(entry),
        data=v1.ChannelData(
            state=_state(subchannel.state),
            target=subchannel.name,
            trace=_trace(entry.trace),
            calls_started=counters.opened,
            calls_succeeded=_succeeded(counters, active),
            calls_failed=counters.failed + counters.refused,
            last_call_started_timestamp=_time(counters.opened_at),
            max_connections_per_subchannel=queue_of(subchannel).max_connections,
        ),
        socket_ref=[socket_ref(id_, connection) for id_, connection in connections],
    )


def server_message(entry: ServerEntry, server: Server) -> v1.Server:
    """Return the channelz message of a server."""
    counters, active = _sum(server.counters, server.connections)
    return v1.Server(
        ref=v1.ServerRef(server_id=entry.id, name=", ".join(server.addresses)),
        data=v1.ServerData(
            trace=v1.ChannelTrace(creation_timestamp=_time(entry.added)),
            calls_started=counters.opened,
            calls_succeeded=_succeeded(counters, active),
            calls_failed=counters.failed + counters.refused,
            last_call_started_timestamp=_time(counters.opened_at),
        ),
        listen_socket=[v1.SocketRef(socket_id=id_, name=target) for id_, target in entry.listening],
    )


def socket_message(id_: int, connection: ClientConnection) -> v1.Socket:
    """Return the channelz message of a connection."""
    attributes = connection.attributes
    return v1.Socket(
        ref=socket_ref(id_, connection),
        data=_socket_data(connection),
        local=_address(attribute_of(attributes, SocketAttribute.local_address)),
        remote=_address(connection.peer.address),
        security=_security(attributes),
    )


def listening_message(id_: int, target: str) -> v1.Socket:
    """Return the channelz message of a listening socket."""
    local: Any = target
    try:
        match parse_address(target):
            case TcpAddress(host, port):
                local = (host, port)
            case UnixAddress(path):
                local = path
    except ConfigurationError:  # not a socket of ours
        local = None
    return v1.Socket(ref=v1.SocketRef(socket_id=id_, name=target), local=_address(local))


def socket_ref(id_: int, connection: ClientConnection) -> v1.SocketRef:
    """Return the id and the name of a connection: the address of the other end."""
    return v1.SocketRef(socket_id=id_, name=str(connection.peer))


def _subchannel_ref(entry: SubchannelEntry) -> v1.SubchannelRef:
    return v1.SubchannelRef(subchannel_id=entry.id, name=entry.name)


def _socket_data(connection: ClientConnection) -> v1.SocketData:
    counters, opened_at = connection.counters, _time(connection.counters.opened_at)
    wire = connection.wire if isinstance(connection, Connection) else None
    is_client = wire is None or wire.client
    return v1.SocketData(
        streams_started=counters.opened,
        streams_succeeded=counters.opened - counters.failed - _active(connection),
        streams_failed=counters.failed,
        messages_sent=counters.messages_sent,
        messages_received=counters.messages_received,
        keep_alives_sent=counters.keepalives,
        last_local_stream_created_timestamp=opened_at if is_client else None,
        last_remote_stream_created_timestamp=None if is_client else opened_at,
        last_message_sent_timestamp=_time(counters.sent_at),
        last_message_received_timestamp=_time(counters.received_at),
        local_flow_control_window=None if wire is None else wire.outbox.window,
        remote_flow_control_window=None if wire is None else wire.window.available,
        received_goaway_error=counters.goaway,
        peer_max_concurrent_streams=min(connection.capacity, _MOST),
    )


def _active(connection: ClientConnection) -> int:
    return connection.wire.open_streams if isinstance(connection, Connection) else connection.open_streams


def _sum(ended: Counters | None, connections: Iterable[ClientConnection]) -> tuple[Counters, int]:
    """Return the summed counters of closed and open connections, and the number of open calls."""
    counters, active = Counters(), 0
    if ended is not None:
        counters.add(ended)
    for connection in connections:
        counters.add(connection.counters)
        active += _active(connection)
    return counters, active


def _succeeded(counters: Counters, active: int) -> int:
    # An answer other than OK that is reset on its way is in both counts.
    return max(0, counters.opened - counters.failed - counters.refused - active)


def _trace(trace: Trace) -> v1.ChannelTrace:
    events = [
        v1.ChannelTraceEvent(
            description=event.text,
            severity=v1.ChannelTraceEventSeverity(event.severity),
            timestamp=_time(event.time),
            subchannel_ref=None if event.child is None else v1.SubchannelRef(*event.child),
        )
        for event in trace.events
    ]
    return v1.ChannelTrace(num_events_logged=trace.count, creation_timestamp=_time(trace.created), events=events)


def _state(state: Connectivity) -> v1.ChannelConnectivityState:
    return v1.ChannelConnectivityState(state=_STATES[state])


def _time(seconds: float) -> datetime | None:
    # 0 is "never", and must not be shown as 1970: an operator would look for a call of that age.
    return datetime.fromtimestamp(seconds, UTC) if seconds else None


def _address(address: Any) -> v1.Address | None:
    match address:
        case (str(host), int(port), *_):
            try:
                # A link-local address has its zone behind "%" (RFC 4007 §11), for which TcpIpAddress has no place.
                packed = ipaddress.ip_address(host.partition("%")[0]).packed
            except ValueError:
                return v1.Address(other_address=v1.AddressOtherAddress(name=f"{host}:{port}"))
            return v1.Address(tcpip_address=v1.AddressTcpIpAddress(ip_address=packed, port=port))
        case str(path) if path:
            return v1.Address(uds_address=v1.AddressUdsAddress(filename=path))
    return None


def _security(attributes: Any) -> v1.Security | None:
    cipher = attribute_of(attributes, TLSAttribute.cipher)
    if not cipher:
        return None
    name, version, _ = cipher
    certificate = attribute_of(attributes, TLSAttribute.peer_certificate_binary) or b""
    # OpenSSL has names of its own for the suites of TLS 1.2.
    named: dict[str, Any] = {"standard_name" if version == "TLSv1.3" else "other_name": name}
    return v1.Security(tls=v1.SecurityTls(remote_certificate=certificate, **named))
