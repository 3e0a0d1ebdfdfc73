"""The one rule by which the cluster layer's connections notice a peer that vanished without closing them.

The problem
-----------

A host that loses power closes none of its connections. A connection to it still seems open, so calls keep using it and
time out, even after the peer has returned at another address.

The idea
--------

Every connection of the cluster layer is closed when its peer goes silent. When the connection is next needed, the
peer's name is resolved again, and a new connection is opened.

Three settings of a ``TransportConfig`` define silence. The *interval* is ``keep_alive_interval``, but at least 10 s.
The *timeout* is ``keep_alive_timeout``. And ``tcp_keepalive`` configures TCP's keepalive probes. A peer is silent in
each of these cases:

- Data is in flight, and the peer's host acknowledges none of it for the timeout (TCP_USER_TIMEOUT, on Linux).
- Nothing arrives for the interval, so a PING is sent, and then nothing arrives for the timeout.
- The peer's host does not acknowledge TCP's keepalive probes.

A slow transfer does not count as silence, as long as it advances.

PINGs must not be too frequent. A server has a minimum time between PINGs, and ends the connection at the third PING
that comes too early (gRFC A8). That minimum applies only while the server sends no data. So there are two cases:

- If the server has sent data since the last PING, the next PING cannot be too early. It is sent after the interval.
- Otherwise the next PING is delayed to 1.5 times the server's minimum, if that is longer than the interval. The minimum
  is assumed to be the default of that kind of server (:class:`PeerKind`).

An example
----------

The interval and the timeout are both set to 10 s. The peer is a node, which may require 20 s between PINGs::

    t = 0     The last data arrives.
    t = 10    The first PING is sent, and is acknowledged.
    t = 39    The peer's host loses power.
    t = 40    The second PING is sent, 1.5 * 20 s after the first.
    t = 50    Nothing has arrived, so the connection is closed.

The connections
---------------

tests/orbit_node/node/test_silence.py keeps this list complete.

Below, "etcd" means any server of etcd's API, including a node's key space. An ``OrbitNode`` configures all of its
connections from ``[transport]``. Other components take the settings that are named here.

- Actor links:
  - Used for: invocations between nodes.
  - Peer: node.
  - Settings outside a node: ``LinkSettings.channel``.
- Requests beside the links:
  - Used for: status announcements, handovers of actors, and deadlock detection.
  - Peer: node.
  - Settings outside a node: ``LinkSettings.channel``.
- ``connect()``:
  - Used for: a client's invocations.
  - Peer: node.
  - Settings outside a node: ``LinkSettings.channel``.
- Probes:
  - Used for: checking a peer's status and reachability.
  - Peer: node.
- Claims:
  - Used for: a node's checks of its folder, with a new connection for each call.
  - Peer: node.
- Raft:
  - Used for: Raft messages.
  - Peer: node.
  - Settings outside a node: ``config`` of ``GrpcRaftTransport``.
- Transactions:
  - Used for: two-phase commit.
  - Peer: node.
  - Settings outside a node: ``transport`` of ``TransactionNode``. If you pass a ``pool`` instead, that pool keeps its
    own settings.
- Homes:
  - Used for: tracking and moving the shards of two-phase commit.
  - Peer: node.
- Directory:
  - Used for: leases and actor locations.
  - Peer: etcd.
  - Settings outside a node: ``EtcdSettings.channel``.
- State in etcd or the key space:
  - Used for: the state of durable actors.
  - Peer: etcd.
- Key space forwarding:
  - Used for: requests from a follower to the leader, also the changes of an ``EmbeddedNode`` group.
  - Peer: etcd.
  - Settings outside a node: ``transport`` of ``KeyspaceServer``.
- State in PostgreSQL:
  - Used for: the state of durable actors.
  - Peer: PostgreSQL.
- ``status`` and ``top``:
  - Used for: the command line.
  - Peer: node.
  - Settings outside a node: always the defaults.
- Commands that take a list of members, such as ``kv watch``:
  - Used for: the command line.
  - Peer: etcd.
  - Settings outside a node: always the defaults.

If you pass channel settings without a ``keepalive``, the connection uses the defaults of ``[transport]``: a ping after
30 s, with a timeout of 10 s. To turn the pings off, pass ``KeepaliveSettings(time=math.inf)``.
``keep_alive_interval = false`` turns off the first two checks of silence, which leaves only TCP keepalive.

Some commands send no pings: ``orbit-net invoke``, ``orbit-net tx``, and the commands that work with any gRPC server,
such as ``orbit-net call``.

TCP keepalive gives up after four probes. A node is pinged at most every 30 s while no data arrives. A server of etcd's
API is pinged at most every 450 s, and only while a call is open.

- A node cannot answer pings while an actor blocks its event loop, but its machine still acknowledges TCP data. As long
  as those acknowledgements arrive, an actor link (the stream that carries invocations) to that node gets extra time.
  The link stays open until all invocations that were in flight at the time of the ping have timed out.
- PostgreSQL has no pings. TCP keepalive probes start after ``keep_alive_interval``, and four of them are spread over
  ``keep_alive_timeout``. The PostgreSQL URL can set other times. When a request exceeds ``state.timeout``, the node
  closes that request's connection and all idle connections.
- With the defaults, a connection attempt whose packets are lost ends within 5 s. The next starts at most 6 s later.
"""

from __future__ import annotations

from dataclasses import replace
from enum import Enum
from math import ceil
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.client.pool.config import TransportConfig
from orbit_net._rpc.http2.keepalive import LEAST_TIME_OF_PINGS, KeepaliveSettings, PacedKeepalive

if TYPE_CHECKING:
    from orbit_net._rpc.client.settings import ChannelSettings

_MARGIN: Final = 1.5
"""The factor on a server's minimum interval, so that a PING after a delayed one is not early."""
_UNSET: Final = KeepaliveSettings()
_PROBES: Final = 4
"""TCP keepalive probes that PostgreSQL may miss, so that a few lost packets close nothing."""
_MAX_PROBE_TIME: Final = 32_767
"""The most seconds that Linux accepts for the times of TCP keepalive."""


class PeerKind(Enum):
    """The kinds of gRPC servers. The value is the minimum interval between PINGs that they enforce by default."""

    NODE = 20.0
    """A server of any of Orbit's services, up to release 0.7. Later ones allow more, and Orbit-RS has no minimum."""
    ETCD = LEAST_TIME_OF_PINGS
    """A server of etcd's API, which may be a plain ``Server``. Neither it nor etcd permits PINGs without a call."""


def keepalive_for(peer: PeerKind, transport: TransportConfig | None = None) -> KeepaliveSettings:
    """Return the keepalive of connections to ``peer``."""
    configured = (transport or TransportConfig()).channel_settings().keepalive
    return _paced(replace(configured, permit_without_calls=peer is PeerKind.NODE), peer)


def noticing_silence(
    settings: ChannelSettings, peer: PeerKind, transport: TransportConfig | None = None
) -> ChannelSettings:
    """Return ``settings`` under the rule. A keepalive that they already have keeps its times, and is only paced."""
    given = settings.keepalive
    keepalive = keepalive_for(peer, transport) if given == _UNSET else _paced(given, peer)
    return replace(settings, keepalive=keepalive)


def _paced(given: KeepaliveSettings, peer: PeerKind) -> PacedKeepalive:
    return PacedKeepalive(
        time=given.time,
        timeout=given.timeout,
        permit_without_calls=given.permit_without_calls and peer is PeerKind.NODE,
        tcp_time=given.tcp_time,
        time_without_data=peer.value * _MARGIN,
    )


def libpq_keepalive(transport: TransportConfig) -> dict[str, str]:
    """Return the rule as libpq's parameters. PostgreSQL has no PING, so TCP's probes stand in for it.

    There is no ``tcp_user_timeout``: every request has a timeout, and Linux would also drop a server that reads slowly.
    """
    keepalive = keepalive_for(PeerKind.NODE, transport)
    if keepalive.time is None:
        return {}
    return {
        "keepalives_idle": str(min(ceil(keepalive.time), _MAX_PROBE_TIME)),
        "keepalives_interval": str(min(ceil(keepalive.timeout / _PROBES), _MAX_PROBE_TIME)),
        "keepalives_count": str(_PROBES),
    }
