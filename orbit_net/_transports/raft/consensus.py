"""The application's interface to a Raft node: proposals, linearizable reads and membership changes."""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Any, Self

from orbit_net._base.aio.closing import run_close
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.public import set_module
from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import instance, invalid_argument
from orbit_net._transports.common.feature_settings import RaftConfig
from orbit_net._transports.common.idempotency import NEEDS_KEY, key_for
from orbit_net._transports.common.repetition import is_repeatable, repeated_write
from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.raft.applying.waiters import Applied
from orbit_net._transports.raft.commands import NodeJoin, NodeLeave, encode_command
from orbit_net._transports.raft.members.changes import node_named
from orbit_net._transports.raft.node import RaftNode
from orbit_net._transports.raft.storage.contract import check_storage
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from orbit_net._base.validation import Timeout
    from orbit_net._transports.raft.commands import RaftCommand
    from orbit_net._transports.raft.core.messages import CoreStatus, Message
    from orbit_net._transports.raft.events.notifier import EventNotifier
    from orbit_net._transports.raft.peer_auth import PeerAuthenticator
    from orbit_net._transports.raft.state_machine import AnyStateMachine, RaftEventHandler
    from orbit_net._transports.raft.storage.memory import Storage
    from orbit_net._transports.raft.transport import RaftTransport, UnaryTransport
    from orbit_net.security import ClusterSecurity


def _check_members(node_id: NodeId, cluster_nodes: Any) -> None:
    if isinstance(cluster_nodes, NodeId) or (isinstance(cluster_nodes, str) and len(cluster_nodes) > 1):
        raise invalid_argument("cluster_nodes", cluster_nodes, "a list of NodeId")
    if cluster_nodes and node_id not in cluster_nodes:
        remedy = "to join an existing cluster, leave it empty"
        if any(isinstance(node, str) for node in cluster_nodes):
            remedy = "list each member as a NodeId, not as a str"
        raise ConfigurationError(f"{node_id} is not in cluster_nodes; {remedy}")


@set_module("orbit_net.raft")
class RaftConsensus(Openable):
    """A Raft node: replicates commands to the cluster and applies the committed ones to a state machine.

    The constructor needs no event loop. ``async with`` owns the background tasks, and :meth:`start` starts the node. If
    the storage fails, the node stops and all waiting methods raise.

    Args:
        node_id: This node's ID.
        cluster_nodes: The initial voters, identical on each of them. They found the cluster once all have responded
            with empty logs. The members in ``storage`` overrule it, with a warning unless membership changes explain
            the difference. Leave it empty to join an existing cluster through :meth:`add_node` on the leader.
        config: Timeouts and limits.
        state_machine: Receives the committed commands. Without one, the node is for elections: it refuses to propose a
            :class:`UserCommand`, and stops at another member's.
        storage: Persists the log and votes. Required with a ``state_machine``; a :class:`MemoryStorage` keeps them in
            memory.
        handlers: Notified of leader and term changes.
        random: Source of the election timeout jitter.
        security: Mutual authentication of the nodes. The transport and the server use it too.

    Raises:
        ConfigurationError: ``cluster_nodes`` is not empty and lacks ``node_id``, the storage is missing, or the
            storage or the state machine cannot work, for example because a method is missing or is ``async def``.

    Example::

        async with RaftConsensus(node_id, nodes, state_machine=store, storage=DurableStorage("raft")) as consensus:
            await consensus.start(GrpcRaftTransport(node_id, addresses))
            await start_raft_server(consensus, "0.0.0.0:50051", insecure=True)
    """

    _served_as = "RaftService(consensus)"

    def __init__(
        self,
        node_id: NodeId,
        cluster_nodes: Collection[NodeId],
        config: RaftConfig | None = None,
        *,
        state_machine: AnyStateMachine | None = None,
        storage: Storage | None = None,
        handlers: Iterable[RaftEventHandler] = (),
        random: Random | None = None,
        security: ClusterSecurity | None = None,
    ) -> None:
        _check_members(node_id, cluster_nodes)
        instance("config", config, RaftConfig)
        if storage is not None:
            check_storage(storage)
        self._node = RaftNode(
            node_id,
            cluster_nodes,
            config or RaftConfig(),
            state_machine=state_machine,
            storage=storage,
            handlers=handlers,
            random=random or Random(),
            security=security,
        )

    @property
    def node_id(self) -> NodeId:
        """This node's ID."""
        return self._node.node_id

    @property
    def config(self) -> RaftConfig:
        """The timeouts and limits."""
        return self._node.config

    @property
    def storage(self) -> Storage:
        """The storage of the log and the votes."""
        return self._node.storage

    @property
    def events(self) -> EventNotifier:
        """Notifies event handlers of leader and term changes. Handlers can be added later."""
        return self._node.events

    @property
    def recognition(self) -> PeerAuthenticator:
        """Authenticates the other nodes. Its ``refused`` counts the rejected calls and messages."""
        return self._node.recognition

    # --- lifecycle ---------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Prepare the Raft node to run background tasks, as ``async with`` does. Call :meth:`start` next.

        Raises :class:`ConfigurationError` if the node was opened before.
        """
        self._bind_loop()
        await self._node.open()
        return self

    def close(self) -> None:
        """Start closing the node from synchronous code or another thread. No further command is applied.

        Does not wait. Errors are logged, and :meth:`aclose` waits for completion.
        """
        self._node.stop_applying()
        super().close()

    async def aclose(self) -> None:
        """Stop the node, fail all waiting calls, and close the storage.

        A leader also calls its handlers' ``on_leader_lost``, and waits up to 5 s for them even if it is cancelled.
        """
        self._check_loop("a Raft node")
        await run_close(self._node.aclose, self._node.caller())  # an event handler must not close the storage early

    async def start(self, transport: RaftTransport | UnaryTransport) -> None:
        """Recover from storage and start participating in the cluster.

        With a ``transport`` that has only the three methods of Orbit-RS's trait, the log is never compacted, and
        changes of members and leadership transfers raise :class:`ConfigurationError`.

        Raises :class:`StorageError`, or :class:`ConfigurationError` if ``transport`` lacks a method of
        :class:`RaftTransport`, the log is another node's, or a new group has strings for its IDs. An error of the state
        machine's snapshot or restore is raised as it is. In all cases nothing has been started.
        """
        await self._node.start(transport)

    async def wait_stopped(self) -> None:
        """Wait until the node has stopped, and raise the cause if it failed.

        Raises:
            StorageError: The storage failed.
            StateMachineFailed: The state machine's ``apply`` raised it, or raised at a command that a voter applied.
            RaftError: The state machine could not restore a snapshot, or the other members have a different cluster ID.
            ConfigurationError: The node was not started.
        """
        await self._node.wait_stopped()

    # --- application interface ---------------------------------------------------------------------

    async def propose(
        self,
        command: RaftCommand,
        *,
        timeout: Timeout = None,
        forward: bool = True,
        idempotency_key: str | None = None,
        idempotency_ttl: Timeout = None,
    ) -> Applied:
        """Replicate ``command`` and return once it has been applied on this node.

        :class:`NodeJoin` and :class:`NodeLeave` act like :meth:`add_node` and :meth:`remove_node`. An
        :class:`Exception` of the state machine is re-raised here; any other becomes a :class:`RaftError`. If the caller
        is cancelled, the command may or may not be applied.

        With ``RaftConfig(forward=True)``, any member accepts commands other than changes of members, and the call waits
        through an election. ``forward=False`` exempts this call, so that it fails unless this node is the leader.

        A command with an ``idempotency_key`` is applied once. For ``idempotency_ttl``, by default 24 hours, a
        repetition on any member returns the first index and result, which must be a JSON value. Such a call resends its
        command until ``timeout``, while its key holds. A command that raises does not use up its key.

        Raises:
            NotLeader: This node is not the leader, and did not forward to one. The command will not be applied.
            ProposalDropped: The command was rejected or overwritten and will not be applied, for example because no
                majority persists its log (Orbit-RS nodes do not), or its key was used for another command.
            OutcomeUnknown: ``timeout`` (default ``proposal_timeout``) expired, or the node stopped meanwhile. If its
                storage has failed, the error is also a :class:`StorageError`.
            StorageError: If it is no :class:`OutcomeUnknown`, the command had not left this node.
            RaftError: The node had already stopped.
            EncodeError: The command is no JSON value, has the form of one of Raft's own, or is unknown to the node's
                plain :class:`KeyValueStore`. It was not appended.
            ConfigurationError: The node was not started, or has no state machine; or a transaction's function
                proposes without a key. The command was not appended.
        """
        if idempotency_key is not None:
            return await self._propose_once(command, idempotency_key, idempotency_ttl, timeout, forward=forward)
        if idempotency_ttl is not None:
            raise ConfigurationError(NEEDS_KEY)
        if isinstance(command, NodeJoin):
            return Applied(await self.add_node(command.node_id, command.address, timeout=timeout), None)
        if isinstance(command, NodeLeave):
            return Applied(await self.remove_node(command.node_id, timeout=timeout), None)
        if is_repeatable():
            raise repeated_write("propose a command")
        return await self._node.propose(command, timeout=timeout, forward=forward)

    @checkpoint_failures
    async def _propose_once(
        self, command: RaftCommand, name: str, ttl: Timeout, timeout: Timeout, *, forward: bool
    ) -> Applied:
        if isinstance(command, NodeJoin | NodeLeave):
            raise ConfigurationError("a change of members takes no idempotency_key")
        self._node.check_command(command)
        data = encode_command(command)
        key = key_for("propose", name, read_json(data), ttl)
        return await SystemClient(self._node, forward=forward).propose(data, key, self.config.limit(timeout))

    async def read_index(self, *, timeout: Timeout = None, forward: bool = True) -> int:
        """Wait until the local state machine has applied everything committed before this call; return that index.

        A read of the state machine directly afterwards is linearizable (ReadIndex, thesis §6.4). Raises
        :class:`NotLeader`, or :class:`OutcomeUnknown` after ``timeout`` seconds. With ``RaftConfig(forward=True)``, it
        works on any member, and so does not show that this node is the leader, unless this call has ``forward=False``.
        If the storage fails during the wait, it raises that :class:`StorageError`.
        """
        return await self._node.read_index(timeout=timeout, forward=forward)

    def is_leader(self) -> bool:
        """Return whether this node believes it is the leader. ``read_index(forward=False)`` confirms it."""
        return self._node.is_leader()

    def get_leader(self) -> NodeId | None:
        """Return the current leader, or None if none is known."""
        return self._node.get_leader()

    def get_current_term(self) -> int:
        """Return this node's current term."""
        return self._node.get_current_term()

    def get_cluster_nodes(self) -> list[NodeId]:
        """Return the voters of the latest membership in the log, sorted."""
        return self._node.get_cluster_nodes()

    def status(self) -> CoreStatus:
        """Return this node's role, term, log indexes and membership, and on a leader each follower's match index."""
        return self._node.status()

    @property
    def logless(self) -> frozenset[str]:
        """Names of the members that persist no log, and so do not count towards a quorum."""
        return self._node.logless

    @property
    def catching_up(self) -> frozenset[str]:
        """Names of the members that started with an empty log and do not count towards a quorum until they catch up.

        A leader knows all of them; any other node reports only itself.
        """
        return self._node.catching_up

    async def wait_leader(self, timeout: Timeout = None) -> NodeId:
        """Wait until a leader is known and return it.

        If that is this node, also wait until it has applied all acknowledged writes, but not beyond ``timeout``.

        Raises :class:`OutcomeUnknown` after ``timeout`` seconds, and :class:`RaftError` when this node has stopped.
        """
        return await self._node.wait_leader(timeout)

    async def transfer_leadership(self, target: NodeId | str | None = None, *, timeout: Timeout = None) -> None:
        """Transfer leadership to ``target`` and wait until this node has stepped down (thesis §3.10).

        Without a target it picks the connected voter with the longest log, preferably one that is not restoring a
        snapshot, and also waits to hear from the new leader. Call that before you drain or close a leader, which spares
        the cluster an election timeout.

        Raises :class:`NotLeader`, or :class:`ProposalDropped` if ``target`` is not eligible or does not take over
        within an election timeout. This node then remains the leader.

        On an :class:`~orbit_net.node.EmbeddedNode`, any member may name a target, and the call returns once that is the
        leader. The changes of members also work on any member there. All take a node's ID or its name.
        """
        successor: Any = target
        # A group whose IDs are plain strings, without a namespace, knows the target only by that string.
        if target is not None and not (isinstance(target, str) and ":" not in str(self.node_id)):
            successor = self._named("target", target)
        await self._node.changes.transfer_leadership(successor, timeout=timeout)

    def _named(self, argument: str, given: object) -> NodeId:
        return node_named(argument, given, self.node_id, self.recognition.members)

    async def add_node(
        self, node_id: NodeId | str, address: str, *, learner: bool = False, timeout: Timeout = None
    ) -> int:
        """Add a member and return the log index of the membership change.

        The node joins as a learner and is promoted once it has caught up (thesis §4.2.1), so it never delays a commit.
        The promotion also waits until the node has restored the leader's snapshot, but not beyond ``timeout``.
        A node that has stopped responding stays a learner.

        Args:
            node_id: The new member.
            address: The target at which the other members reach it.
            learner: Do not promote it to a voter.
            timeout: Limit for each step; the default is ``proposal_timeout``.

        Raises:
            NotLeader: This node is not the leader. On an ``EmbeddedNode``: it has not reached a leader.
            ProposalDropped: The node is already a voter, or it persists no log and stays a learner.
            OutcomeUnknown: A step timed out. The node may be a learner; call this again to promote it.
            ConfigurationError: The transport rejects the address. Or this node has a durable log and only itself in
                ``cluster_nodes``, so it would found a second cluster after a lost disk: restart it with ``[]``.
        """
        return await self._node.changes.add_node(
            self._named("node_id", node_id), address, learner=learner, timeout=timeout
        )

    async def move_node(self, node_id: NodeId | str, address: str, *, timeout: Timeout = None) -> int:
        """Change a member's address and return the log index of the change. Raises like :meth:`add_node`."""
        return await self._node.changes.move_node(self._named("node_id", node_id), address, timeout=timeout)

    async def remove_node(self, node_id: NodeId | str, *, timeout: Timeout = None) -> int:
        """Remove a member and return the log index of the change. A leader that removes itself then steps down.

        Raises like :meth:`propose`. That is :class:`ProposalDropped` if no majority of the remaining voters responds
        within ``timeout``: without one, the change could be neither committed nor undone.
        """
        return await self._node.changes.remove_node(self._named("node_id", node_id), timeout=timeout)

    # --- interface to the transport ----------------------------------------------------------------

    def receive(self, message: Message) -> None:
        """Queue a message from another node. Called by the transport."""
        self._node.receive(message)

    def unreachable(self, node: str) -> None:
        """Report that messages to ``node`` were lost. Called by the transport."""
        self._node.unreachable(node)

    def snapshot_travels(self, node: str) -> None:
        """Report that a snapshot is still being sent to ``node``. Called by the transport."""
        self._node.snapshot_travels(node)

    async def ask(self, message: Any, *, size: int = 0) -> Message:
        """Process a Raft request that another node sent as a unary RPC, and return this node's response.

        A transport of your own passes each :class:`VoteRequest` and :class:`AppendEntriesRequest` to this method of the
        target node, after authenticating the sender. ``size`` is the number of bytes that the request will write to
        storage. Raises ``GRPCError`` with UNAVAILABLE if this node is not running, or does not respond within 5 s.
        """
        return await self._node.ask(message, size=size)

    def __repr__(self) -> str:
        driver = self._node.driver
        what = "not started" if driver is None else repr(driver.core)
        return f"<RaftConsensus {self.node_id}: {what}>"


class ConsensusView(RaftConsensus):
    """The public face of a ``node`` that its owner has built."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node


def node_of(consensus: object) -> RaftNode:
    """Return the node behind a user's argument. Raises :class:`ConfigurationError` if it is of another type."""
    if not isinstance(consensus, RaftConsensus):
        raise invalid_argument("consensus", consensus, "a RaftConsensus, such as node.raft", secret=True)
    return consensus._node  # noqa: SLF001 - the only way past the public class
