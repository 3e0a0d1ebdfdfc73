"""A node's member of the Raft group: its founding, its readiness and its hand-over.

A majority of empty nodes looks like a new group, although a voter that is down may have the log. So the first leader
needs the vote of every voter. The same arguments then serve a first start, a restart, a lost disk and a joining node.

A node that lists no other voter has no vote to wait for, but its group may have grown. So it founds only once all its
other peers have confirmed that it is no member of their group, and it adds only those peers as members.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.log.escape import printable
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._transports.raft.consensus import node_of
from orbit_net._transports.raft.core.tracker import Replication
from orbit_net._transports.raft.state_machine import check_state_machine
from orbit_net.errors import ConfigurationError, NotLeader, OrbitError, OutcomeUnknown, ProposalDropped, RaftError
from orbit_net.model import NodeId
from orbit_net.raft import DurableStorage, GrpcRaftTransport, RaftConfig, RaftConsensus, RaftService

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable
    from pathlib import Path

    from orbit_net._base.validation import Timeout
    from orbit_net._node.topology import Topology
    from orbit_net._transports.transactions.claims.client import ClaimClient
    from orbit_net.raft import IncrementalStateMachine, StateMachine
    from orbit_net.security import ClusterSecurity

_CONFIG: Final = RaftConfig(forward=True, election_timeout=(1.0, 2.0), proposal_timeout=15.0)
"""The election timeout is that of an ``OrbitNode``, and a proposal outlasts several elections."""
_HAND_OVER: Final = 5.0
"""Seconds for the transfer of leadership before a stop: more than the longest election."""
_PAUSE: Final = 0.1
"""Seconds between two checks of a starting node: two heartbeats."""
_INTERVAL: Final = 1.0
"""Seconds between two checks of a running node: the shortest election timeout."""
_LEADERLESS: Final = 10
"""Checks without a leader after which a node is no longer ready, as an ``OrbitNode``: several failed elections."""
_FOUNDING_TIME: Final = 5.0
"""Seconds before a node reports that it waits to found a group: two elections, which show the silent voters."""

_log: Final = logging.getLogger("orbit_net.raft")


class _LoneVoter(RaftConsensus):
    """The consensus of a node that lists no other voter."""

    peers: Collection[NodeId] = ()

    async def add_node(self, node_id: NodeId, address: str, *, learner: bool = False, timeout: Timeout = None) -> int:
        given: object = node_id
        if isinstance(given, NodeId) and node_id not in self.peers:
            raise ConfigurationError(
                f"cannot add {node_id}: after a lost disk, {self.node_id} would found a second group without asking "
                f"it. Add it to peers, and restart {self.node_id.key} first"
            )
        return await super().add_node(node_id, address, learner=learner, timeout=timeout)


class GroupMember:
    """The Raft components of one node, with their log in ``folder``."""

    def __init__(
        self,
        topology: Topology,
        folder: Path,
        state_machine: StateMachine | IncrementalStateMachine,
        security: ClusterSecurity | None,
        client: ClaimClient,
    ) -> None:
        check_state_machine(state_machine)
        self._topology, self._client = topology, client
        self._voters = frozenset(map(str, topology.voters))
        self._is_lone = len(self._voters) == 1
        kind = _LoneVoter if self._is_lone else RaftConsensus
        self.raft = kind(
            topology.own,
            topology.voters,
            _CONFIG,
            state_machine=state_machine,
            storage=DurableStorage(folder),
            security=security,
        )
        if isinstance(self.raft, _LoneVoter):
            self.raft.peers = topology.addresses
        self.service = RaftService(self.raft)
        self.node = node_of(self.raft)
        self.node.checks_members = False  # _watch reports each difference, by the name of the node's argument
        # The other peers of a lone voter never vote. They hold up the founding until they have confirmed.
        self.node.founders = frozenset(map(str, topology.addresses)) if self._is_lone else self._voters

    @property
    def _has_log(self) -> bool:
        return self.node.started().core.log.last_index > 0

    @property
    def _is_voter(self) -> bool:
        return str(self._topology.own) in self.raft.status().membership.voters

    def members(self) -> Collection[str]:
        """Return the members of the group, or none while this node's log is empty."""
        return self.raft.status().membership.members if self._has_log else ()

    async def open(self) -> None:
        """Recover the log, and start."""
        addresses = {peer: str(address) for peer, address in self._topology.addresses.items()}
        await self.raft.open()
        await self.raft.start(GrpcRaftTransport(self._topology.own, addresses))

    async def run(self) -> None:
        """Found the group if that is due, and watch it until cancelled. Raises :class:`ConfigurationError`."""
        driver = self.node.started()
        if self._is_lone and not self._has_log:
            await self._confirm_no_group()
            driver.core.bootstrap.founders = self._voters
        if not self._has_log or driver.core.log.voters == {driver.core.id}:  # there is no leader to wait for
            driver.in_next_turn(driver.core.timer.expire)
        await self._watch()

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
        """Log for whom an empty node waits, and each difference between ``voters`` and the stored members."""
        driver = self.node.started()
        founding, reported = LogRateLimiter(OUTAGE, patience=_FOUNDING_TIME), self._voters
        while not driver.stopped:
            stored = driver.core.log.membership.voters
            if not self._has_log:
                if founding.count(anyio.current_time()):
                    self._report_empty_log()
            elif not driver.core.newcomer and stored != reported:
                reported = stored
                if stored != self._voters:
                    self._report_difference(stored)
            await anyio.sleep(_INTERVAL)

    def _report_empty_log(self) -> None:
        bootstrap = self.node.started().core.bootstrap
        _log.warning(
            "%s has an empty log, and founds no Raft group unless all voters respond with empty logs: waiting for %s. "
            "Start them, or pass voters= if some peers run no Raft. If their group exists and lacks this node, call "
            "raft.add_node() on its leader",
            self._topology.own,
            _listed(bootstrap.silent | bootstrap.with_log or self._voters - {str(self._topology.own)}),
        )

    def _report_difference(self, stored: Iterable[str]) -> None:
        _log.warning(
            "%s lists the voters %s, but its Raft group has %s. The list only founds a group: change the members with "
            "raft.add_node() and raft.remove_node() on the leader, and keep peers and voters up to date",
            self._topology.own,
            _listed(self._voters),
            _listed(stored),
        )

    async def wait_caught_up(self) -> None:
        """Wait until this node has every acknowledged write, and its vote counts. Raises if Raft stops."""
        while True:
            with suppress(NotLeader, OutcomeUnknown, ProposalDropped):
                await self.raft.read_index()
                if self._is_voter and str(self._topology.own) not in self.raft.catching_up:
                    return
            await anyio.sleep(_PAUSE)

    async def wait_cut_off(self) -> None:
        """Wait until this node has been removed, or has long been without a leader."""
        checks = 0
        while checks < _LEADERLESS and self._is_voter:
            await anyio.sleep(_INTERVAL)
            checks = checks + 1 if self.raft.get_leader() is None else 0

    async def hand_over(self) -> None:
        """Transfer the leadership, if the other voters can go on without this node. That spares them an election."""
        if not self.raft.is_leader():
            return
        # Shielded: a cancellation is how a nursery stops its node.
        with anyio.move_on_after(_HAND_OVER, shield=True), suppress(RaftError):  # no successor responds
            if self._has_other_majority():
                await self.raft.transfer_leadership()

    def _has_other_majority(self) -> bool:
        core = self.node.started().core
        connected = {peer for peer, progress in core.progress.items() if progress.state is Replication.REPLICATE}
        return 2 * len(connected & core.log.voters) > len(core.log.voters)


def _listed(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
