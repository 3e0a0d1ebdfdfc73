"""Reports a ``cluster_nodes`` that the members in the stored log overrule.

The two may differ without any mistake, because programs keep their list after ``add_node`` and ``remove_node``. So only
these differences are reported:

- The list names a node that has never been a member.
- The list lacks a founder that is still a voter. Members that were added later have an address in the log.

A follower's log may be behind its list, so the check waits until the node is the leader, or has long been without one.

A compacted log does not show who was removed. A listed node that it lacks is then reported only if that node responds
that it belongs to another cluster.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._transports.raft.core.messages import Role, VoteRequest
from orbit_net._transports.raft.peer_auth import is_from_other_cluster
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._transports.raft.core.raft import RaftCore
    from orbit_net._transports.raft.transport import UnaryTransport

_log: Final = logging.getLogger("orbit_net.raft")


class MemberCheck:
    """Compares the names in ``listed`` with the log of ``core``."""

    def __init__(self, listed: frozenset[str], core: RaftCore, transport: UnaryTransport, tasks: Tasks) -> None:
        self._listed = listed
        self._core = core
        self._transport = transport
        self._tasks = tasks

    def run_if_due(self) -> bool:
        """Report the differences and return True, unless it is too early to tell."""
        core = self._core
        if core.role is not Role.LEADER and not core.timer.is_long_outage:
            return False
        membership = core.log.membership
        unknown = {name for name in self._listed if not core.log.names(name)}
        omitted = membership.voters - self._listed - dict(membership.addresses).keys()
        if omitted or (unknown and not core.log.snapshot.index):
            self._report(omitted | unknown, "")
        else:
            for name in sorted(unknown):
                self._tasks.start_soon(self._query, name)
        return True

    async def _query(self, name: str) -> None:
        """Send a request that changes nothing, and report a rejection of the cluster ID.

        One attempt is enough: of two nodes that restart together, the later one finds the other.
        """
        core = self._core
        request = VoteRequest(0, core.id, name, *core.log.end, pre_vote=True)
        try:
            await self._transport.send_vote_request(NodeId.parse(name), request)
        except Exception as error:  # noqa: BLE001 - a user's transport may raise anything, or lack the method
            if is_from_other_cluster(error):
                self._report([name], ", which belongs to another cluster")

    def _report(self, names: Iterable[str], detail: str) -> None:
        _log.warning(
            "%s ignores cluster_nodes, because its stored log has the members %s; they differ in %s%s. Change members "
            "with add_node() and remove_node(). To merge separate clusters, empty the storage of all but one of them",
            self._core.id,
            ", ".join(sorted(self._core.log.membership.members)),
            ", ".join(sorted(names)),
            detail,
        )
