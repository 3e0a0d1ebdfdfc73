"""Assembles a node's two-phase commit components: message sender, participants, coordinator and gRPC service."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import anyio.lowlevel

from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable, close_in_turn, entered_twice, opening
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.extras import install_command
from orbit_net._base.public import set_module
from orbit_net._base.validation import instance, invalid_argument
from orbit_net._transports.common.directory.static import StaticNodeResolver
from orbit_net._transports.common.wal.folders import TRANSACTIONS, check_folder
from orbit_net._transports.transactions.claims.agreement import Agreement
from orbit_net._transports.transactions.claims.claim import lost_ids
from orbit_net._transports.transactions.claims.peers import ListedPeers
from orbit_net._transports.transactions.claims.service import ClaimService
from orbit_net._transports.transactions.coordinating.coordinator import (
    CoordinatorView,
    TransactionCoordinator,
    engine_of,
)
from orbit_net._transports.transactions.coordinating.engine import CoordinatorEngine
from orbit_net._transports.transactions.participating.participants import DurableParticipants, host_of
from orbit_net._transports.transactions.placement.check import PlacementCheck
from orbit_net._transports.transactions.placement.custody import Inventory
from orbit_net._transports.transactions.placement.hosts_resolver import FixedResolver
from orbit_net._transports.transactions.placement.pause import Pause
from orbit_net._transports.transactions.postgres.participant import PostgresParticipant
from orbit_net._transports.transactions.sending.grpc_transport import GrpcTransactionMessageSender, messenger_of
from orbit_net._transports.transactions.serving.service import TransactionService, wiring_of
from orbit_net._transports.transactions.storage.disk import DiskLog, DiskVoteLog, local_directory
from orbit_net._transports.transactions.transaction_id import reference_of
from orbit_net.errors import ConfigurationError, OrbitError, TransactionRefused
from orbit_net.server import ServerSettings

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net._transports.common.feature_settings import ParticipantConfig, TransactionConfig
    from orbit_net._transports.transactions.behaviour import Behaviour
    from orbit_net._transports.transactions.storage.log import DecisionLog, VoteLog
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.client import ConnectionPool, OutgoingCall, TlsConfig, TransportConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.security import ClusterSecurity


@set_module("orbit_net.transactions")
class TransactionNode(Openable):
    """The two-phase commit components of one node: coordinator, participants, message sender and gRPC service.

    Add its ``service`` to a gRPC server. If you pass a ``transport``, give that server
    ``settings=node.server_settings``.

    Enter the node with ``async with`` before the server listens: that recovers the logs, and migrates SQLite logs. A
    directory with unknown files and no logs is rejected. So are the logs of another node.

    The node refuses to open if the ``cached_owner`` of ``resolver`` places a stored state on another node; see
    :func:`move_states`. Actor types that are registered as ``pinned`` are exempt. A resolver that is filled later
    is checked before the first vote.

    With a :class:`~orbit_net.directory.StaticNodeResolver`, the listed nodes record each other's folders. A node with a
    new folder uses its built-in participants only once all of them have responded. If one knows of another folder, a
    newer copy or other hosts, entering the node or :meth:`wait_stopped` raises :class:`ConfigurationError`.

    Args:
        node_id: This node's ID.
        resolver: Finds each actor's node and that node's address.
        directory: The folder of the logs. Without a log, the node cannot coordinate, and can host only a
            :class:`PostgresParticipant`.
        log: The coordinator's log, instead of the one in ``directory``. For a test, pass ``MemoryLog()``.
        votes: The participants' log, instead of the one in ``directory``. For a test, pass ``MemoryVoteLog()``.
        config: Timeouts and limits of the coordinator.
        participant_config: Timeouts and limits of the participants.
        transport: Connection settings of the sender.
        pool: An existing connection pool for the sender.
        balancing: Load balancing policy of the sender.
        tls: TLS settings of the sender.
        interceptors: Client interceptors of the sender.
        security: Node authentication, with its own TLS settings. With a shared secret, also serve ``security.service``.
            With ``pool``, give that pool ``security.tls`` and ``security.prover(node_id)``.
        shared_log: The connection string of a PostgreSQL database for the coordinator's log, which needs the extra
            ``postgres``. Several processes may then share the node's ID and address. They have no ``directory``, and
            can host only a :class:`PostgresParticipant`.
        replaces: The ID from the error about a new or older folder, or several with commas. It accepts the loss of what
            that folder lacks, and has no effect on a later loss.

    Example::

        node = TransactionNode(NodeId("n1"), resolver, directory="/var/lib/orbit")
        node.register("BankAccount", BankAccount())
        async with node, Server([node.service]) as server:
            await server.serve("127.0.0.1:50051", background=[node.wait_stopped])
    """

    _served_as = "node.service"

    def __init__(
        self,
        node_id: NodeId,
        resolver: NodeResolver,
        *,
        directory: Path | str | None = None,
        log: DecisionLog | None = None,
        votes: VoteLog | None = None,
        config: TransactionConfig | None = None,
        participant_config: ParticipantConfig | None = None,
        transport: TransportConfig | None = None,
        pool: ConnectionPool | None = None,
        balancing: Balancing | None = None,
        tls: TlsConfig | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        security: ClusterSecurity | None = None,
        shared_log: str | None = None,
        replaces: str | None = None,
    ) -> None:
        if shared_log is not None and any(each is not None for each in (directory, log, votes)):
            raise ConfigurationError("a node with shared_log stores nothing itself: omit directory, log and votes")
        self._resolver = resolver
        folder = None if directory is None else Path(directory).absolute()
        self._folder = folder if log is None or votes is None else None
        if folder is not None:
            log = DiskLog(folder / "decisions") if log is None else log
            votes = DiskVoteLog(folder / "votes") if votes is None else votes
        self.node_id = node_id
        self.sender = GrpcTransactionMessageSender(
            node_id,
            resolver,
            transport,
            pool=pool,
            balancing=balancing,
            tls=tls,
            interceptors=interceptors,
            security=security if pool is None else None,
        )
        """Sends transaction messages to other nodes, through its ``pool``."""
        self.participants = DurableParticipants(node_id, self.sender, log=votes, config=participant_config)
        """The participants that this node hosts, with their states and votes."""
        host, pause = host_of(self.participants), Pause(node_id)
        fixed = resolver if isinstance(resolver, FixedResolver) else None
        actors = None if fixed is None else fixed.replicated
        if shared_log is None:
            engine = CoordinatorEngine(
                node_id, self.sender, log=log, config=config, actors=actors, before_begin=pause.wait_resumed
            )
        else:  # uvicorn and gunicorn stop all workers of an EmbeddedNode if one fails to start
            engine = _replica(node_id, self.sender, shared_log, config, may_open_in_outage=fixed is not None)
        self.coordinator: TransactionCoordinator = CoordinatorView(engine, host)
        """Runs transactions, as with ``transact()`` and ``snapshot()``."""
        self.service = TransactionService(
            node_id,
            self.participants,
            coordinator=self.coordinator,
            sender=self.sender,
            resolver=resolver,
            security=security,
        )
        """The gRPC service that other nodes call. It also lists and resolves the transactions that are in doubt."""
        wiring = wiring_of(self.service)
        messenger = messenger_of(self.sender)
        assert messenger is not None
        if fixed is not None:
            messenger.consult_voters(fixed.voters)
        self._branch_recovery = wiring.recovery
        if shared_log is not None:
            host.refuse_states()
            messenger.deliver_in_process(wiring.broadcast_in_process)
        self._placement = PlacementCheck(node_id, self._resolver, Inventory(self.participants))
        self._agreement: Agreement | None = None
        lost = lost_ids(replaces)
        if isinstance(resolver, StaticNodeResolver) and (shared_log or local_directory(votes)):
            peers = ListedPeers(node_id, resolver, is_fixed=fixed is not None)
            storage = shared_log or partial(_directory_of, votes)
            claims = ClaimService(peers, storage, security, actors, own_objection=self._placement.settled_refusal)
            wiring.add_handlers(claims.__mapping__())
            self._agreement = Agreement(peers, host, messenger, self._placement, claims, pause, lost)
        elif lost:
            raise ConfigurationError("replaces needs a node with a folder and a StaticNodeResolver: omit it")
        self._admission = self._agreement or self._placement
        host.admit_with(self._admission)
        self._opened = False
        self._has_started = False
        self._stopped = Signal()

    @property
    def server_settings(self) -> ServerSettings:
        """The gRPC server settings that accept the message size and keepalive pings of the transaction sender."""
        return ServerSettings.matching(self.sender.pool.config)

    def register(self, actor_type: str, behaviour: Behaviour | PostgresParticipant, *, pinned: bool = False) -> None:
        """Register the transaction logic of an actor type on this node, or the database that has its data.

        With ``pinned``, the program chooses the node of each of these actors itself: it sends Prepare with ``node=``,
        or from Orbit-RS. Otherwise a node votes NO on a new actor that its static resolver places elsewhere.

        Raises :class:`ConfigurationError` if the type is already registered, or if its states would have no log.
        """
        instance("actor_type", actor_type, str, optional=False)
        instance("pinned", pinned, bool, optional=False)
        recovery = self._branch_recovery
        has_databases = recovery.databases is not None or isinstance(behaviour, PostgresParticipant)
        if has_databases and actor_type and recovery.hosted.find(reference_of(actor_type, "")) is not None:
            raise ConfigurationError(f"the actor type {actor_type!r} is already registered")
        if not isinstance(behaviour, PostgresParticipant):
            self.participants.register(actor_type, behaviour)
            if pinned:
                self._placement.pin(actor_type)
            return
        from orbit_net._transports.transactions.serving.databases import Databases  # noqa: PLC0415 - rarely used

        databases = recovery.databases
        if databases is None:
            databases = Databases(self.participants)
            recovery.use_databases(databases)
        databases.register(actor_type, behaviour)
        if self._has_started and self.participants.serving:
            self._start_scanning()

    def _start_scanning(self) -> None:
        self._branch_recovery.start_scanning(host_of(self.participants).driver.tasks)

    def state(self, reference: AddressableReference) -> Any:
        """Return the committed state of an actor of this node. Raises :class:`TransactionRefused` for another's."""
        databases = self._branch_recovery.databases
        if databases is not None and self.participants.find(reference) is None and databases.find(reference):
            raise TransactionRefused(f"{reference} has its data in a database: query that instead")
        return self.participants.state(reference)

    @checkpoint_failures
    async def resolve_lost(
        self, coordinator: NodeId | str, *, hosts: Iterable[NodeId | str] | None = None
    ) -> dict[TransactionId, bool]:
        """End the transactions that are in doubt on this node because ``coordinator`` has lost its log.

        Each commits if any host has committed it, and aborts if all rule that out. Returns whether each has committed.
        Call it on every host, once the lost node runs again or the resolver no longer lists it.

        Args:
            coordinator: The node's ID, that ID as it is printed, or its key.
            hosts: All nodes that have participants. The default is every node in the resolver's ``nodes``.

        Raises:
            ConfigurationError: This node does not know ``coordinator``.
            TransactionRefused: A host does not respond or cannot know, or the coordinator still knows a transaction.
        """
        self._check_loop("a transaction node")
        if not self._has_started:
            raise ConfigurationError("the transaction node is not open: enter it with 'async with' first")
        from orbit_net._transports.transactions.resolving import Resolution  # noqa: PLC0415 - rarely used

        return await Resolution(self, self._resolver, self._branch_recovery.databases).run(coordinator, hosts)

    async def open(self) -> Self:
        """Start the node's transaction message sender, participants and coordinator, and recover their logs.

        After an error, the node is left closed.

        Raises:
            StorageError: A log cannot be opened.
            ConfigurationError: A log is another node's, the resolver places a stored state on another node, another
                node objects to this one's folder or hosts, or the database of a :class:`PostgresParticipant` responds
                but cannot be used.
        """
        self._bind_loop()
        if self._opened:
            raise entered_twice("a node")
        self._opened = True
        try:
            # Each part uses the earlier ones during recovery, so they open in this order and close in reverse.
            with opening("a transaction node"):
                if self._folder is not None:
                    await run_to_completion(check_folder, self._folder, TRANSACTIONS)
                if self._branch_recovery.databases is not None:
                    await self._branch_recovery.databases.check()
                await self.sender.open()
                await self.participants.open()
                is_in_custody = host_of(self.participants).admission is not self._admission
                if not is_in_custody:
                    await self._placement.verify()  # before the coordinator resends its decisions to the wrong nodes
                    self._placement.start()
                await self.coordinator.open()
                if self._agreement is not None:
                    await self._agreement.start()
                self._start_scanning()
        except BaseException:
            await self.aclose()
            raise
        self._has_started = True
        return self

    async def wait_stopped(self) -> None:
        """Wait until the node is closed or has failed, after which only a restart helps.

        With ``server.serve(address, background=[node.wait_stopped])``, such a failure drains and ends the server.

        Raises:
            StorageError: The coordinator's or the participants' log failed.
            ConfigurationError: Another node objects to its folder or hosts, or the node was not opened.
        """
        await anyio.lowlevel.checkpoint()
        self._check_loop("a transaction node")
        if not self._has_started:
            raise ConfigurationError("the transaction node is not open: enter it with 'async with' first")
        drivers = engine_of(self.coordinator).driver, host_of(self.participants).driver
        for driver in drivers:
            driver.stopped = self._stopped
        # An outage of a shared log is no stop.
        while all(driver.serving for driver in drivers) and self._objection is None:
            await self._stopped.wait()
        failure = self.coordinator.failure or self.participants.failure or self._objection
        if failure is not None:
            raise failure

    @property
    def _objection(self) -> OrbitError | None:
        return None if self._agreement is None else self._agreement.failure

    async def aclose(self) -> None:
        """Close the node's transaction coordinator, participants and message sender, in this order."""
        self._check_loop("a transaction node")
        await close_in_turn(
            self.coordinator.aclose, self.participants.aclose, self._close_databases, self.sender.aclose
        )

    async def _close_databases(self) -> None:
        if self._branch_recovery.databases is not None:
            await self._branch_recovery.databases.aclose()

    def __repr__(self) -> str:
        return f"<TransactionNode {self.node_id}: {self.coordinator!r}, {self.participants!r}>"


def _directory_of(votes: VoteLog | None) -> Path:
    """Return the directory of a log on disk. That of a migrated one is known only once it is open."""
    directory = local_directory(votes)
    assert directory is not None
    return directory


def _replica(
    node_id: NodeId,
    sender: GrpcTransactionMessageSender,
    url: object,
    config: TransactionConfig | None,
    *,
    may_open_in_outage: bool,
) -> CoordinatorEngine:
    if not isinstance(url, str):
        raise invalid_argument("shared_log", url, "a PostgreSQL connection string", secret=True)
    if not url.strip():  # an unset variable must not select libpq's default database
        raise ConfigurationError("shared_log is empty; it must be a PostgreSQL connection string")
    try:
        from orbit_net._transports.transactions.replicas.coordinator import CoordinatorReplica  # noqa: PLC0415 - rarely used
        from orbit_net._transports.transactions.replicas.postgres_log import PostgresLog  # noqa: PLC0415 - an extra
    except ModuleNotFoundError as error:
        raise ConfigurationError(f"shared_log needs {error.name}: {install_command('postgres')}") from None
    log = PostgresLog(url, node_id)
    return CoordinatorReplica(node_id, sender, log, config=config, may_open_in_outage=may_open_in_outage)
