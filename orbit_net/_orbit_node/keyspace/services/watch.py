"""The etcd service ``etcdserverpb.Watch``, which streams key changes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._orbit_node.keyspace.services.guard import Guarded
from orbit_net._orbit_node.keyspace.watch_stream import WatchStream
from orbit_net._rpc.server.call import outside_stream_limit
from orbit_net.proto.etcdserverpb.services import WatchBase

if TYPE_CHECKING:
    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net._orbit_node.keyspace.core.watches import Watches
    from orbit_net._orbit_node.keyspace.forwarding import KeyspaceRoute
    from orbit_net._orbit_node.keyspace.leader_watch import LeaderWatch
    from orbit_net._orbit_node.keyspace.services.guard import Guard
    from orbit_net.proto.etcdserverpb import WatchRequest, WatchResponse
    from orbit_net.server import ServerStream


class WatchService(Guarded, WatchBase):
    """Streams the changes that this node applies.

    With ``hasleader`` in its metadata, a call fails when the node has no leader. Without it, the watches of a
    partitioned member stay silent.
    """

    def __init__(
        self,
        guard: Guard,
        keyspace: Keyspace,
        watches: Watches,
        members: MemberList,
        route: KeyspaceRoute,
        leader_watch: LeaderWatch,
        progress_interval: float,
    ) -> None:
        super().__init__(guard)
        self._keyspace = keyspace
        self._watches = watches
        self._members = members
        self._route = route
        self._leader_watch = leader_watch
        self._interval = progress_interval

    async def watch(self, stream: ServerStream[WatchRequest, WatchResponse]) -> None:
        """Serve a watch stream until the client ends it."""
        guards = [self._leader_watch.until_lost] if stream.metadata.get("hasleader") == "true" else []
        watches = WatchStream(
            stream, self._keyspace, self._watches, self._members, self._route, self._interval, self._guard.objection
        )
        with outside_stream_limit(stream):
            await watches.run(self._leader_watch.until_stopped, *guards)
