"""A node that takes part in transactions and coordinates its own: everything of this package, put together."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from anyio import to_thread

from orbit_net._base.aio.lifecycle import close_in_turn, opening
from orbit_net._base.aio.tasks import Openable, entered_twice
from orbit_net._base.public import set_module
from orbit_net._cluster.transactions.coordinator import TransactionCoordinator
from orbit_net._cluster.transactions.disk import DiskLog, DiskVoteLog
from orbit_net._cluster.transactions.grpc_transport import GrpcTransactionMessageSender
from orbit_net._cluster.transactions.log import MemoryLog, MemoryVoteLog
from orbit_net._cluster.transactions.participants import DurableParticipants
from orbit_net._cluster.transactions.service import TransactionService
from orbit_net._cluster.wal.folders import TRANSACTIONS, check_folder
from orbit_net.server import ServerSettings

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._cluster.transactions.behaviour import Behaviour
    from orbit_net._cluster.transactions.core.config import ParticipantConfig, TransactionConfig
    from orbit_net._cluster.transactions.log import DecisionLog, VoteLog
    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net.client import ConnectionPool, OutgoingCall, TlsConfig, TransportConfig
    from orbit_net.directory import NodeResolver
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.security import ClusterSecurity


@set_module("orbit_net.transactions")
class TransactionNode(Openable):
    """The sender, the participants, the coordinator and the service of one node.

    What must survive a crash is kept in ``directory``, or in memory without one; ``log`` and ``votes`` replace what is
    there. ``service`` is for the server of the node, and ``server_settings`` are those that agree with ``transport``,
    or with that of ``pool``. ``transport``, ``pool``, ``balancing``, ``tls`` and ``interceptors`` are the sender's.
    Using it needs ``async with``; enter it before the server listens, so that nobody is answered before the logs are
    read. Logs of format 1 in ``directory`` are migrated then; a folder with unknown files and no logs is refused.

    ``security`` says who may speak for a node, and has the ``tls``; with a secret, ``security.service`` is for the
    server as well. Beside a ``pool`` it is for the service alone: the pool needs ``security.tls`` and
    ``security.prover(node_id)``.

    Example::

        node = TransactionNode(NodeId("n1"), resolver, directory="/var/lib/orbit")
        node.register("BankAccount", BankAccount())
        async with node, Server([node.service]) as server:
            await server.serve("0.0.0.0:50051")
    """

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
    ) -> None:
        folder = None if directory is None else Path(directory)
        self._folder = folder if log is None or votes is None else None
        if log is None:
            log = MemoryLog() if folder is None else DiskLog(folder / "decisions")
        if votes is None:
            votes = MemoryVoteLog() if folder is None else DiskVoteLog(folder / "votes")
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
        self.participants = DurableParticipants(node_id, self.sender, log=votes, config=participant_config)
        self.coordinator = TransactionCoordinator(node_id, self.sender, log=log, config=config)
        self.service = TransactionService(
            node_id,
            self.participants,
            coordinator=self.coordinator,
            sender=self.sender,
            resolver=resolver,
            security=security,
        )
        self._opened = False

    @property
    def server_settings(self) -> ServerSettings:
        """What the server of a node with this transport is set to: the same message size, and its pings permitted."""
        return ServerSettings.matching(self.sender.pool.config)

    def register(self, actor_type: str, behaviour: Behaviour) -> None:
        """Have the actors of a type take part on this node."""
        self.participants.register(actor_type, behaviour)

    def state(self, reference: AddressableReference) -> Any:
        """Return the state of an actor of this node after what is committed."""
        return self.participants.state(reference)

    async def open(self) -> Self:
        """Open the sender, the participants and the coordinator. Raises :class:`StorageError`; nothing is open then."""
        if self._opened:
            raise entered_twice("a node")
        self._opened = True
        try:
            # Each needs those before it as soon as it begins: who is in doubt asks by the sender, and decisions of
            # before the crash are told to participants. So they are left the other way round.
            with opening("a transaction node"):
                if self._folder is not None:
                    await to_thread.run_sync(check_folder, self._folder, TRANSACTIONS)
                for part in (self.sender, self.participants, self.coordinator):
                    await part.open()
        except BaseException:
            await self.aclose()
            raise
        return self

    async def aclose(self) -> None:
        """Close the three in reverse order."""
        await close_in_turn(self.coordinator.aclose, self.participants.aclose, self.sender.aclose)

    def __repr__(self) -> str:
        return f"<TransactionNode {self.node_id}: {self.coordinator!r}, {self.participants!r}>"
