"""Runs Raft on a node, to replicate either the program's own state machine or the built-in key-value store.

A node that has peers uses an election timeout of 1 to 2 s by default. An election should finish before a proposal times
out, and before a lease expires, so the node shortens that default if necessary. For example, with
``proposal_timeout = 2`` it uses 0.4 to 0.8 s:

- The lower end is at most a fifth of ``proposal_timeout``.
- With the ``raft`` directory, the lower end is also at most a tenth of ``directory.lease``.
- The upper end is twice the lower end, and the range never drops below 150 to 300 ms.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.lifecycle import close_in_turn
from orbit_net._operations.raft_report import raft_report
from orbit_net._orbit_node.etcd.keys import Keys
from orbit_net._orbit_node.keyspace.server import KeyspaceHost
from orbit_net._orbit_node.keyspace.services.guard import Guard
from orbit_net._orbit_node.keyspace.services.protection import Protection
from orbit_net._orbit_node.node.features import Feature
from orbit_net._orbit_node.node.features.address_check import AddressCheck
from orbit_net._orbit_node.node.features.raft_probe import CatchUp, RaftProbe
from orbit_net._orbit_node.node.gates.proven_members import ProvenMembers
from orbit_net._orbit_node.node.peer_probe import peer_progress, peer_statuses
from orbit_net._orbit_node.node.readiness import Stage
from orbit_net._orbit_node.node.store.backend import state_keys
from orbit_net._transports.raft.consensus import ConsensusView
from orbit_net._transports.raft.member.duties import MemberDuties
from orbit_net._transports.raft.node import RaftNode
from orbit_net.errors import ConfigurationError, OrbitError, RaftError
from orbit_net.keyspace import Keyspace
from orbit_net.model import NodeId, NodeStatus
from orbit_net.proto.orbit.node import SnapshotHead
from orbit_net.raft import DurableStorage, GrpcRaftTransport, MemoryStorage, RaftConsensus, RaftService

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from orbit_net._base.aio.closing import Caller
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._orbit_node.node.operator_service import OperatorService
    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._orbit_node.node.readiness import Readiness
    from orbit_net.net import Peer
    from orbit_net.proto.orbit.node import GetReportResponse
    from orbit_net.raft import Storage


_log: Final = logging.getLogger("orbit_net.node")

_SILENCE: Final = 10.0
"""Seconds without a response after which Raft reconnects to a peer."""
_PAUSE: Final = 0.05
"""Seconds between attempts to transfer leadership: about one heartbeat."""
_ELECTIONS: Final = 10
"""Election timeouts without a leader before the node is not ready. A busy machine may need several."""
_LEARNER: Final = "the node is a Raft learner, so its vote does not count: promote it to a voter"
_INTERVAL: Final = 0.5
_REMOVED: Final = (
    "the node was removed from the cluster, and takes no actors: stop it, or add it with `orbit-net members add`"
)
_NOT_ADDED: Final = "the node waits to be added to the cluster, and takes no actors: see `orbit-net members add`"


class RaftFeature(Feature):
    """A node's member of the Raft cluster. ``fail`` shuts the node down with an error.

    The node is ready when it has caught up with the leader. A normal election does not affect that: it affects all
    nodes together, so health-checking clients would have no backend left.
    """

    def __init__(
        self, parts: NodeParts, readiness: Readiness, operators: OperatorService, fail: Callable[[OrbitError], None]
    ) -> None:
        config, members = parts.config, parts.members
        self._parts = parts
        self._readiness = readiness
        self._fail = fail
        keys = Keyspace()
        self.machine = keys if parts.state_machine is None else parts.state_machine
        storage: Storage = MemoryStorage()
        if config.folder is not None:
            storage = DurableStorage(Path(config.folder, "raft"), replace_damaged=config.node.replace_damaged)
        self.raft = raft = RaftNode(
            config.node_id,
            [] if config.node.joins else list(members.peers) or [config.node_id],
            config.raft,
            state_machine=self.machine,
            storage=storage,
            handlers=(),
            random=Random(),
            security=config.security,
            checks_members=False,  # [peers] may list a node before it is added
        )
        self.consensus: RaftConsensus = ConsensusView(raft)
        raft.leader_listeners.append(readiness.recheck.set)
        self._keyspace = self._new_keyspace(keys, operators) if self.machine is keys else None
        self.services = [RaftService(self.consensus), *(() if self._keyspace is None else self._keyspace.services)]
        self.drain_steps = [("leadership", config.drain.leadership, self._hand_over_leadership)]
        # A cycle: Raft starts from the members, and then decides on them.
        members.agreed = lambda: raft.recognition.members
        members.added = self._addresses
        self._probe = RaftProbe(parts, raft)
        self._catch_up = CatchUp(raft.position, self._probe.leader_log)
        self._duties = MemberDuties(self.consensus, elections=_ELECTIONS)
        self._removed: str | None = None
        """The reason to report while the node is not a member."""
        self._is_listed_by_leader = False
        """Whether the leader had this node as a member when it was last queried, and the node's own log did not."""

    def _new_keyspace(self, keys: Keyspace, operators: OperatorService) -> KeyspaceHost:
        parts, state, members = self._parts, state_keys(self._parts.config), ProvenMembers(self._parts)

        def may_access_state(peer: Peer) -> bool:
            """The state store's keys are ordinary keys until they are needed."""
            is_needed = parts.store.is_needed or keys.versions.get(state.format) is not None
            return not is_needed or operators.is_operator(peer) or members.find(peer) is not None

        is_protected = parts.config.directory.protected
        protection = _new_protection(parts, keys, operators) if is_protected or parts.config.security else None
        guard = Guard(
            self.raft,
            cluster_prefix=f"{parts.config.directory.prefix}/".encode(),
            protection=protection if is_protected else None,
            before_revoke=None if is_protected or protection is None else protection.warn_of_revocation,
        )
        guard.restrict(state.root, may_access_state)
        server = KeyspaceHost(
            self.consensus,
            keys,
            addresses=dict(parts.members.peers),
            transport=parts.config.transport,
            guard=guard,
            check_operator=operators.check_operator,  # a client that could add itself would pass as a member
            removal_objection=lambda node: parts.members.removal_objection(node),
        )
        parts.members.own = server.route  # a cycle: the key space needs the members' addresses
        return server

    def _addresses(self) -> dict[NodeId, str]:
        try:
            return {NodeId.parse(name): at for name, at in self.raft.status().membership.addresses if at}
        except ConfigurationError:  # Raft has not read its log yet
            return {}

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> None:
        """Recover the log, and start Raft."""
        await self.consensus.open()
        if self._keyspace is not None:
            await self._keyspace.open()
        transport, peers = self._parts.config.transport, dict(self._parts.members.peers)
        silence = min(_SILENCE, transport.request_timeout)
        await self.raft.start(GrpcRaftTransport(self.raft.node_id, peers, request_timeout=silence, config=transport))

    def start(self, tasks: TaskOwner) -> None:
        """Follow the leader's log, Raft's failure, the node's membership and the members' addresses."""
        if self._keyspace is not None:
            self._keyspace.update_node_address(self.raft.node_id, self._parts.members.address)
        for task in (self._duties.watch_forwarding, self._follow_leader, self._watch_failure, self._watch_membership):
            tasks.start_soon(task)
        tasks.start_soon(AddressCheck(self._parts, self.raft).run)

    def caller(self) -> Caller | None:
        """Return the current task if it is one of Raft's, which run the event handlers."""
        return self.raft.caller()

    async def aclose(self) -> None:
        """Close the key space, then Raft."""
        await close_in_turn(*(part.aclose for part in (self._keyspace, self.consensus) if part is not None))

    async def _follow_leader(self) -> None:
        async with self._probe.channels:
            await self._catch_up.run(self._readiness.update)

    async def _watch_failure(self) -> None:
        try:
            await self.raft.wait_stopped()
        except OrbitError as error:  # only a restart can help
            _log.error("%s is shutting down because Raft failed: %s", self.raft.node_id, error)
            self._fail(error)

    # --- membership ------------------------------------------------------------------------------

    async def _watch_membership(self) -> None:
        """Hand the actors over when the node is removed, and take actors again when it is added.

        The node keeps running: it may hold transactional state, and a supervisor would only restart it.
        """
        parts, was_member = self._parts, False
        while True:
            await anyio.sleep(_INTERVAL)
            is_member = await self._is_member()
            if self._readiness.stage in (Stage.LEAVING, Stage.GONE):
                return
            if is_member:
                was_member = True
                if self._removed is not None:
                    self._removed = None
                    await self._publish(NodeStatus.ACTIVE, NodeStatus.ACTIVE)
            elif is_member is not None:
                if self._removed is None:
                    self._removed = _REMOVED if was_member or not parts.config.node.joins else _NOT_ADDED
                    node, extra = parts.node_id, {"node": str(parts.node_id)}
                    _log.warning("%s is not a member of the Raft cluster: %s", node, self._removed, extra=extra)
                # Repeated, because the node may register in the directory later. It keeps its lease, so that its actors
                # can run on_deactivate.
                parts.actors.actors.deactivate_all()
                status = NodeStatus.DRAINING if len(parts.actors.actors) else NodeStatus.STOPPED
                await self._publish(status, NodeStatus.DRAINING)

    async def _is_member(self) -> bool | None:
        """Return whether this node is a voter or a learner; None while that is not known."""
        own, members = self.raft.node_id, self.raft.status().membership.members
        is_unlisted = bool(members) and str(own) not in members
        if not is_unlisted:
            self._is_listed_by_leader = False
            if self.raft.last_leader() is not None:
                return True if members else None
        # The node's own log may be outdated. A new member replays the memberships from before it was added, and a node
        # that was removed while it was down never receives the entry that removes it.
        reports = [report.raft for report in (await peer_progress(self._parts)).values()]
        leaders = [report for report in reports if report is not None and report.role == "leader"]
        if not leaders:
            return False if is_unlisted and not self._is_listed_by_leader else None
        is_listed = any(member.node_id == own.key for member in max(leaders, key=lambda report: report.term).members)
        self._is_listed_by_leader = is_listed and is_unlisted
        return is_listed

    async def _publish(self, status: NodeStatus, in_directory: NodeStatus) -> None:
        parts = self._parts
        changed, parts.actors.status = parts.actors.status is not status, status
        with suppress(OrbitError):  # the directory writes it again with its next keepalive
            await parts.directory.set_status(in_directory)
        if changed:
            await parts.actors.announce()

    # --- readiness and status --------------------------------------------------------------------

    def not_ready(self) -> str | None:
        """Return a reason if the node was removed, has long had no leader, or is behind."""
        if self._removed is not None:
            return self._removed
        if (reason := self._duties.why_cut_off()) is not None:
            self._catch_up.reset()  # the others may be committing without this node
            return reason
        return self._catch_up.reason()

    def not_redundant(self) -> str | None:
        """Return a reason if the node is a learner."""
        return _LEARNER if self.raft.position().is_learner else None

    @property
    def is_outside_cluster(self) -> bool:
        """Whether the directory is the key space, and the node was removed from it or not added yet."""
        return self._removed is not None and self._parts.config.directory.kind == "raft"

    def voters(self) -> Collection[NodeId]:
        """Return the voters of the Raft cluster."""
        return self.raft.get_cluster_nodes()

    def report(self, report: GetReportResponse) -> None:
        """Add the role, the indexes and the members."""
        report.raft = raft_report(self.raft, self._parts.members.addresses(), catching_up=not self._catch_up.is_done)

    async def snapshot(self) -> tuple[SnapshotHead, Iterable[bytes]] | None:
        """Return a linearizable snapshot of the state machine, if this node is the leader."""
        raft = self.raft
        if not raft.is_leader():
            return None
        try:
            await raft.read_index(forward=False)
        except RaftError:
            return None
        term = raft.get_current_term()
        index, pieces = await raft.take_snapshot()
        return SnapshotHead(index=index, term=term, keyspace=self._keyspace is not None), pieces

    # --- shutdown --------------------------------------------------------------------------------

    async def drain_warning(self) -> str | None:
        """Return a warning if Raft has no quorum without this node."""
        probe = RaftProbe(self._parts, self.raft)
        async with probe.channels:
            return await probe.quorum_warning()

    def is_needed(self, peers: Mapping[NodeId, NodeStatus]) -> bool:
        """Return whether leaving would take the majority from the voters that are still active."""
        voters = self.raft.get_cluster_nodes()
        return 0 < sum(peers.get(voter) is NodeStatus.ACTIVE for voter in voters) <= len(voters) // 2

    async def step_aside(self) -> None:
        """Transfer leadership to a reachable voter. The others cannot forward their requests to this node."""
        if not self.raft.is_leader():
            return
        reachable = [node for node in self._successors() if node not in self._parts.reach.failing]
        if (successor := await self._duties.hand_over_to(reachable)) is not None:
            _log.info("%s has withdrawn: Raft leadership was transferred to %s", self._parts.node_id, successor)

    async def _hand_over_leadership(self) -> None:
        while self.raft.is_leader():
            statuses = await peer_statuses(self._parts)
            active = [node for node in self._successors() if statuses.get(node, NodeStatus.ACTIVE) is NodeStatus.ACTIVE]
            if not active:
                return
            if (successor := await self._duties.hand_over_to(active)) is not None:
                _log.info("%s is shutting down: Raft leadership was transferred to %s", self._parts.node_id, successor)
            await anyio.sleep(_PAUSE)

    def _successors(self) -> list[NodeId]:
        """Return the other voters that have not withdrawn, the most up-to-date first.

        A withdrawn node prefers those that cannot connect to it. The rest may share its firewall, and withdraw next.
        """
        reach = self._parts.reach
        outside = reach.reporters if reach.withdrawn else ()
        others = [node for node in self._duties.successors() if node not in reach.withdrawn_peers]
        return sorted(others, key=lambda node: node not in outside)


def _new_protection(parts: NodeParts, keys: Keyspace, operators: OperatorService) -> Protection:
    config, members = parts.config, ProvenMembers(parts)
    if config.security is None:
        raise ConfigurationError(
            "directory.protected needs [security], by which the node recognizes its peers: set security.secrets"
        )
    return Protection(
        keys,
        prefix=f"{config.directory.prefix}/".encode(),
        nodes=Keys(config.directory.prefix, config.node.namespace).nodes,
        # The node's own machine is not enough: behind a local proxy, every client comes from there.
        is_member=lambda peer: members.find(peer) is not None,
        is_operator=operators.is_operator,
        refusal=members.gate.refusal,
    )
