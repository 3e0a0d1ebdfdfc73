"""Reads the Raft state of other nodes from their status reports, which every release serves."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.const import Status

from orbit_net._cluster.actors.settings import secured
from orbit_net._cluster.directory.call_channels import CallChannels
from orbit_net._cluster.node.catch_up import LeaderLog
from orbit_net._cluster.raft.core.quorum import majority_active
from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net.errors import OrbitError, RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import GetReportRequest, GetReportResponse, NodePhase
from orbit_net.proto.orbit.node.services import OperatorServiceStub

if TYPE_CHECKING:
    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net.raft import RaftConsensus


_log: Final = logging.getLogger("orbit_net.node")

_TIMEOUT: Final = 5.0
_QUORUM_TIMEOUT: Final = 1.0
"""The most seconds that the check of the quorum may delay a drain."""
_RETRY: Final = 0.1
_TRANSIENT: Final = frozenset(
    {Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.CANCELLED, Status.RESOURCE_EXHAUSTED}
)


class RaftProbe:
    """Queries the other members of a node's Raft cluster. Open ``channels`` first."""

    def __init__(self, parts: NodeParts, raft: RaftConsensus) -> None:
        settings, tls = secured(parts.actors.settings, None, parts.config.security, parts.node_id)
        self.channels = CallChannels(ChannelFactory(tls=tls, settings=settings.channel_settings()))
        self._parts = parts
        self._raft = raft
        self._has_warned = False

    async def leader_log(self) -> LeaderLog | None:
        """Return the leader's indexes, or None if no leader responds.

        If the leader rejects the request, this node's own indexes stand in, so that it can still become ready.
        """
        leader = self._raft.get_leader()
        if leader is None:
            return None
        if leader != self._raft.node_id:
            try:
                report = await self._report(leader)
            except RpcError as error:
                if not self._has_warned:
                    self._has_warned, node = True, self._raft.node_id
                    text = "%s failed to get the Raft leader's report, so it may be ready before it has caught up: %s"
                    _log.warning(text, node, error, extra={"node": str(node)})
            else:
                if report is None or report.raft is None or report.raft.role != "leader":
                    return None
                return LeaderLog(report.raft.last_index, report.raft.commit_index)
        status = self._raft.status()
        return LeaderLog(status.last_index, status.commit)

    async def quorum_warning(self) -> str | None:
        """Return a warning if the other voters cannot commit without this node."""
        status, own = self._raft.status(), str(self._raft.node_id)
        membership = status.membership
        if not membership.is_voter(own) or membership.members == {own}:
            return None
        others = (membership.voters | membership.outgoing) - {own}
        obstacles = dict.fromkeys(others, "does not respond")

        async def check(name: str) -> None:
            while True:
                try:
                    report = await self._report(NodeId.parse(name))
                except RpcError:
                    break  # it rejects the request, so it is running
                if report is None or report.raft is None:
                    return
                if report.phase == NodePhase.DRAINING:
                    obstacles[name] = "is shutting down"
                    return
                if (behind := status.commit - report.raft.last_index) > 0:
                    obstacles[name] = f"lacks {behind} of the committed entries"
                elif report.raft.catching_up or name in self._raft.catching_up:
                    obstacles[name] = "is catching up"
                else:
                    break
                await anyio.sleep(_RETRY)  # a healthy follower is only moments behind
            del obstacles[name]
            if majority_active(membership, others - obstacles.keys()):
                tasks.cancel_scope.cancel()

        with anyio.move_on_after(_QUORUM_TIMEOUT):
            async with anyio.create_task_group() as tasks:
                for name in others:
                    tasks.start_soon(check, name)
        if majority_active(membership, others - obstacles.keys()):
            return None
        causes = "".join(f"; {NodeId.parse(name).key} {obstacle}" for name, obstacle in sorted(obstacles.items()))
        return (
            f"Raft has no quorum without this node ({len(others) - len(obstacles)} of {len(others) + 1} voters remain"
            f"{causes}), so nothing commits until a majority is running and has caught up"
        )

    async def _report(self, node: NodeId) -> GetReportResponse | None:
        """Return a member's report, or None if it does not respond. Raises :class:`RpcError` if it rejects the call."""
        parts, config = self._parts, self._parts.config
        # A node that is behind may have an outdated address in any of these.
        targets = [address for name, address in self._raft.status().membership.addresses if name == str(node)]
        targets += [address for name, address in config.peers.items() if name == node.key]
        targets += [info.target for info in parts.directory.nodes if info.id == node]
        for target in dict.fromkeys(targets):
            try:
                with anyio.move_on_after(_TIMEOUT):
                    report = await OperatorServiceStub(self.channels.get(target)).get_report(GetReportRequest())
                    if (report.node_id, report.namespace) == (node.key, node.namespace):
                        return report
            except OrbitError as error:
                if isinstance(error, RpcError) and error.status not in _TRANSIENT:
                    raise
            self.channels.drop(target)  # the next attempt connects without a backoff
        return None


async def quorum_warning(parts: NodeParts) -> str | None:
    """Return a warning if stopping this node would leave Raft without a quorum."""
    if parts.raft is None:
        return None
    probe = RaftProbe(parts, parts.raft)
    async with probe.channels:
        return await probe.quorum_warning()
