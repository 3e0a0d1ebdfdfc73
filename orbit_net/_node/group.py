"""An embedded node's member of the Raft group, and the checks of its arguments ``peers`` and ``voters``.

A node that lists no other voter has no vote to wait for, but its group may have grown. So it founds only once all its
other peers have confirmed that it is no member of their group, and it adds only those peers as members.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from math import inf
from random import Random
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.log.escape import printable
from orbit_net._node.growth import Growth
from orbit_net._node.part import Part
from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.group.swap import SWAP_ROUTES
from orbit_net._transports.raft.consensus import ConsensusView
from orbit_net._transports.raft.member.duties import MemberDuties
from orbit_net._transports.raft.node import RaftNode
from orbit_net.errors import ConfigurationError, OrbitError
from orbit_net.raft import DurableStorage, GrpcRaftTransport, RaftConsensus, RaftService

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable

    from orbit_net._base.aio.closing import Caller
    from orbit_net._node.arguments import NodeArguments
    from orbit_net._node.part import Supervisor
    from orbit_net._transports.common.replication import EvaluationTask, Routes
    from orbit_net._transports.transactions.claims.client import ClaimClient

_PAUSE: Final = 0.1
"""Seconds between two requests to a peer that has not confirmed."""
_INTERVAL: Final = 1.0
"""Seconds between two comparisons of ``voters`` with the stored members."""

_log: Final = logging.getLogger("orbit_net.raft")


class GroupMember(MemberDuties, Part):
    """The Raft components of one node. ``evaluation_task`` runs the methods of its actor classes, if it has any."""

    can_become_unready = True

    def __init__(self, arguments: NodeArguments, client: ClaimClient, evaluation_task: EvaluationTask | None) -> None:
        assert arguments.folder is not None
        topology = arguments.topology
        self.transport_config = arguments.settings.transport
        self._topology = topology
        self._client = client
        self._voters = frozenset(map(str, topology.voters))
        self._is_lone = len(self._voters) == 1
        self.node = RaftNode(
            topology.own,
            topology.voters,
            arguments.settings.raft,
            state_machine=arguments.state_machine,
            storage=DurableStorage(arguments.folder.raft),
            handlers=(),
            random=Random(),
            security=arguments.security,
            evaluation_task=evaluation_task,
            default_routes=self._default_routes,
            checks_members=False,  # _watch reports each difference, by the name of the node's argument
            witnesses=topology.addresses if self._is_lone else None,
        )
        self.node.requests.add(SWAP_ROUTES)
        self.raft: RaftConsensus = ConsensusView(self.node)
        super().__init__(self.raft)
        self.services = [RaftService(self.raft)]
        self.system = SystemClient(self.node)

    def _default_routes(self) -> Routes:
        from orbit_net._actors.replicated.protocol import ROUTES_WITHOUT_CLASSES  # noqa: PLC0415 - only if used
        from orbit_net._transports.transactions.replicated import execution  # noqa: PLC0415 - only if used

        return {**ROUTES_WITHOUT_CLASSES, **execution.routes_without_participants(str(self._topology.own))}

    @property
    def _has_log(self) -> bool:
        return self.node.started().core.log.last_index > 0

    async def open(self) -> None:
        """Recover the log, and start."""
        addresses = {peer: str(address) for peer, address in self._topology.addresses.items()}
        await self.raft.open()
        await self.raft.start(GrpcRaftTransport(self._topology.own, addresses, config=self.transport_config))

    def start(self, supervisor: Supervisor) -> None:
        """Start :meth:`run`, and stop the node if Raft stops."""
        supervisor.start_vital(self.raft.wait_stopped)
        supervisor.start_vital(self.run)

    async def wait_ready(self) -> None:
        """Wait until the member has every acknowledged write, and its vote counts."""
        await self.wait_caught_up()

    async def wait_unready(self) -> None:
        """Wait until the member has been removed, or is cut off from the leader."""
        await self.wait_cut_off()

    async def step_aside(self) -> None:
        """Hand over the leadership."""
        await self.hand_over()

    def caller(self) -> Caller | None:
        """Return the current task if it runs an event handler."""
        return self.node.caller()

    async def aclose(self) -> None:
        """Stop Raft, and close its log."""
        await self.raft.aclose()

    async def run(self) -> None:
        """Found the group if that is due, and watch it until cancelled. Raises :class:`ConfigurationError`."""
        is_new = not self._has_log
        if self._is_lone and is_new:
            await self._confirm_no_group()
        self.node.allow_founding()
        self.skip_first_timeout()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.watch_forwarding)
            if is_new and not self._is_lone:
                tasks.start_soon(self._enable_if_founder)
            tasks.start_soon(Growth(self.node, self._topology, self._client).run)
            await self._watch()

    async def run_beside(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Do what :meth:`run` does beside ``task``, and raise the error that stops Raft."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.run)
            tasks.start_soon(task)
            with suppress(OrbitError):  # raised below, outside an exception group
                await self.raft.wait_stopped()
            tasks.cancel_scope.cancel()
        await self.raft.wait_stopped()

    async def _enable_if_founder(self) -> None:
        """Enable system entries while all members are up, as that needs. An older group waits for their first use."""
        with suppress(OrbitError):  # a member is down, or Raft has stopped
            await self.node.wait_until(lambda: self.node.get_leader() is not None, inf)
            if self.node.is_leader():
                await self.system.wait_usable(self.raft.config.proposal_timeout)

    async def _confirm_no_group(self) -> None:
        own, unconfirmed = self._topology.own, self._topology.others
        while unconfirmed:
            for peer in list(unconfirmed):
                try:
                    description = await self._client.describe(peer)
                except OrbitError as error:
                    self._client.report_wait("has an empty log, and founds no Raft group", peer, error)
                    continue
                if description is not None and str(own) in description.members:
                    raise ConfigurationError(
                        f"{own} has an empty log and would found a second Raft group, although {peer} has one with "
                        f"{printable(_listed(description.members))}. List all of these in voters, to copy their log"
                    )
                unconfirmed.remove(peer)
            if unconfirmed:
                await anyio.sleep(_PAUSE)

    async def _watch(self) -> None:
        """Log each difference between ``voters`` and the stored members."""
        driver = self.node.started()
        reported = self._voters
        while not driver.stopped:
            stored = driver.core.log.membership.voters
            if self._has_log and not driver.core.newcomer and stored != reported:
                reported = stored
                if stored != self._voters:
                    self._report_difference(stored)
            await anyio.sleep(_INTERVAL)

    def _report_difference(self, stored: Iterable[str]) -> None:
        _log.warning(
            "%s lists the voters %s, but its Raft group has %s. The list only founds a group: change the members with "
            "`orbit-net members`, or raft.add_node() and raft.remove_node(), and keep peers and voters up to date",
            self._topology.own,
            _listed(self._voters),
            _listed(stored),
        )


def _listed(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
