"""The parts of a node beside its actors. The rest of the node knows them only as :class:`Feature`.

Every node has two-phase commit. Raft is imported only if it is configured.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence

    from orbit_net._base.aio.closing import Caller
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net.errors import OrbitError
    from orbit_net.model import NodeId, NodeStatus
    from orbit_net.proto.orbit.node import GetReportResponse, SnapshotHead


class Feature:
    """The calls that a node makes to each of these parts. By default they do nothing."""

    services: Sequence[Any] = ()
    """The gRPC services to add to the node's server."""
    drain_steps: Sequence[tuple[str, float, Callable[[], Awaitable[None]]]] = ()
    """The name, timeout and action of each step of a graceful shutdown that comes before the actors move."""

    async def open(self) -> None:
        """Recover the stored data, before any call is served."""

    def start(self, tasks: TaskOwner) -> None:
        """Start the background tasks, now that the node listens."""

    async def wait_joined(self) -> None:
        """Wait until the node may begin to serve."""

    async def aclose(self) -> None:
        """Stop, after the server has. Also called if :meth:`open` failed or never ran."""

    def caller(self) -> Caller | None:
        """Return the current task if this part runs the application's code in it, which may close the node."""
        return None

    def failure(self) -> OrbitError | None:
        """Return the failure that only a restart can fix, if there is one."""
        return None

    def not_ready(self) -> str | None:
        """Return why the node cannot serve now."""
        return None

    def not_redundant(self) -> str | None:
        """Return why the node, although it serves, cannot take the place of another."""
        return None

    @property
    def is_outside_cluster(self) -> bool:
        """Whether the directory depends on this part, and the node is known not to be one of its members."""
        return False

    def voters(self) -> Collection[NodeId]:
        """Return the nodes whose votes this part depends on."""
        return ()

    def report(self, report: GetReportResponse) -> None:
        """Add to the node's status report."""

    async def step_aside(self) -> None:
        """Try to give up any role that needs inbound connections. It is called repeatedly while those fail."""

    async def drain_warning(self) -> str | None:
        """Return what the cluster loses if this node stops now."""
        return None

    @property
    def needs_server(self) -> bool:
        """Whether actors may depend on calls that this part receives, even in a cluster of one node."""
        return bool(self.services)

    def is_needed(self, peers: Mapping[NodeId, NodeStatus]) -> bool:
        """Return whether the peers that still run cannot do without this node."""
        return False

    async def snapshot(self) -> tuple[SnapshotHead, Iterable[bytes]] | None:
        """Return the replicated state that this node contributes to a backup."""
        return None
