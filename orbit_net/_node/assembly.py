"""Builds the parts that an ``EmbeddedNode``'s arguments ask for, and lists them in their order.

It imports each optional part only where it builds it, which shortens the start of a node without that part.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from orbit_net._node.backup_service import BackupService
from orbit_net._node.common_parts import FolderCheck, Listener, LoopbackCheck, PeerChecks
from orbit_net._node.lone_group import LoneGroup
from orbit_net._node.operator_service import EmbeddedOperatorService
from orbit_net._node.readiness import Readiness
from orbit_net._node.server import NodeServer
from orbit_net._transports.health import OrbitHealthService
from orbit_net._transports.transactions.claims.client import ClaimClient, channels_for
from orbit_net._transports.transactions.claims.service import ClaimService
from orbit_net.health import GrpcHealthService

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_net._actors.replicated.engine import GroupActors
    from orbit_net._actors.replicated.states import GroupStates
    from orbit_net._node.actors import ActorPart, NodeClasses
    from orbit_net._node.arguments import NodeArguments
    from orbit_net._node.backup import NodeBackup
    from orbit_net._node.group import GroupMember
    from orbit_net._node.part import Part, Supervisor
    from orbit_net._node.replication import Replication
    from orbit_net._node.transactions import TransactionPart
    from orbit_net.health import HealthRegistry
    from orbit_net.raft import RaftConsensus
    from orbit_net.transactions import TransactionNode


@dataclass(frozen=True, slots=True)
class NodeParts:
    """The parts of a node ``in_order``, and the components that its program uses. One that it lacks is None."""

    in_order: Sequence[Part]
    readiness: Readiness
    server: NodeServer
    operator: EmbeddedOperatorService
    transactions: TransactionNode | None
    raft: RaftConsensus | None
    engine: GroupActors | None
    states: GroupStates | None


def assemble(arguments: NodeArguments, health: HealthRegistry, supervisor: Supervisor) -> NodeParts:
    """Create the parts without opening them. Raises :class:`ConfigurationError`."""
    built = _Components(arguments, supervisor)
    parts = list(built.parts())
    readiness = Readiness(health, parts)
    operator = built.operator(readiness)
    services = [OrbitHealthService(health), GrpcHealthService(health)]
    server = NodeServer(
        [*services, *(service for part in parts for service in part.services), *built.further_services(operator)],
        arguments.topology,
        operator,
        arguments.security,
        arguments.authenticate,
        readiness.step_aside,
        arguments.settings.server,
        anonymous=arguments.anonymous is True,
        insecure=arguments.insecure,
    )
    return NodeParts(
        in_order=[*parts, Listener(arguments, server, operator)],
        readiness=readiness,
        server=server,
        operator=operator,
        transactions=built.transaction_node,
        raft=None if built.group is None else built.group.raft,
        engine=built.engine,
        states=built.states,
    )


class _Components:
    """The optional components of a node. Each is built from the earlier ones, and is None if the node lacks it."""

    def __init__(self, arguments: NodeArguments, supervisor: Supervisor) -> None:
        self._arguments = arguments
        self._supervisor = supervisor
        self._classes = self._new_classes()
        self._client = ClaimClient(arguments.topology, channels_for(arguments.topology.own, arguments.security))
        self.group = self._new_member() if arguments.has_raft else None
        self._lone_group = self._new_lone_group()
        self._transactions = self._new_transactions()
        self._replication = self._new_replication()
        self.states = self._new_states()
        self._actors = self._new_actors()
        self.transaction_node = None if self._transactions is None else self._transactions.node
        self.engine = None if self._actors is None else self._actors.engine

    def parts(self) -> Iterator[Part]:
        """Yield the parts in the order in which they open."""
        arguments = self._arguments
        if not arguments.may_be_exposed:
            yield LoopbackCheck(arguments.address)
        if arguments.folder is not None:
            yield FolderCheck(arguments, arguments.folder, None if self._classes is None else self._classes.by_name)
        yield PeerChecks(arguments, self._client)
        if self._transactions is not None:
            yield self._transactions
        if self._replication is not None:
            yield self._replication.placement_check
        if self.group is not None:
            yield self.group
        if self._replication is not None:
            yield self._replication
        if self._actors is not None:
            yield self._actors

    def _new_classes(self) -> NodeClasses | None:
        if self._arguments.actors is None:
            return None
        from orbit_net._node.actors import NodeClasses  # noqa: PLC0415 - see the module

        return NodeClasses(self._arguments, self._supervisor)

    def _new_member(self) -> GroupMember:
        from orbit_net._node.group import GroupMember  # noqa: PLC0415 - see the module

        return GroupMember(self._arguments, self._client, None if self._classes is None else self._classes.worker)

    def _new_lone_group(self) -> LoneGroup | None:
        arguments = self._arguments
        if arguments.has_raft or arguments.folder is None or arguments.topology.others:
            return None
        return LoneGroup(self._new_member) if arguments.has_transactions else None

    def _new_transactions(self) -> TransactionPart | None:
        if not self._arguments.has_transactions:
            return None
        from orbit_net._node.transactions import TransactionPart  # noqa: PLC0415 - see the module

        group = self._lone_group if self.group is None else self.group.system
        return TransactionPart(self._arguments, group, self._supervisor)

    def _new_replication(self) -> Replication | None:
        group = self.group or self._lone_group
        if self._transactions is None or group is None:
            return None
        from orbit_net._node.replication import Replication  # noqa: PLC0415 - see the module

        return Replication(self._arguments, self._transactions, group, self._client)

    def _new_states(self) -> GroupStates | None:
        if self.group is None or (self._classes is None and not self._arguments.topology.replicated_types):
            return None
        from orbit_net._actors.replicated.states import GroupStates  # noqa: PLC0415 - see the module

        classes = {} if self._classes is None else self._classes.by_name
        replicated = None if self._replication is None else self._replication.actors
        return GroupStates(self.group.node, self.group.system, classes, replicated)

    def _new_actors(self) -> ActorPart | None:
        if self._classes is None or self.states is None:
            return None
        from orbit_net._node.actors import ActorPart  # noqa: PLC0415 - see the module

        return ActorPart(self._arguments, self._classes, self.states, self._supervisor)

    # --- services --------------------------------------------------------------------------------

    def operator(self, readiness: Readiness) -> EmbeddedOperatorService:
        """Create the service for the command line."""
        return EmbeddedOperatorService(
            self._arguments.topology,
            self._arguments.security,
            readiness,
            self._client.channels,
            transactions=self.transaction_node,
            group=self.group,
            placement=None if self._replication is None else self._replication.placement,
            actors=self.engine,
            states=self.states,
        )

    def further_services(self, operator: EmbeddedOperatorService) -> Iterator[object]:
        """Yield the services that belong to no single part."""
        arguments = self._arguments
        security = arguments.security
        if security is not None and security.secret is not None:
            yield security.service
        if self._transactions is None and arguments.folder is not None:  # its peers ask what it stores
            votes = arguments.folder.transactions / "votes"
            members = tuple if self.group is None else self.group.system.members
            yield ClaimService(arguments.topology, lambda: votes, security, members=members)
        if self._actors is None and arguments.invoke is not None:
            yield self._connection_service()
        if self.states is not None:
            from orbit_net._actors.replicated.state_service import GroupStateService  # noqa: PLC0415 - see the module
            from orbit_net._actors.state_service import StateAccess  # noqa: PLC0415 - see the module

            access = StateAccess(
                check_reader=partial(operator.check_reader, arguments.may_read),
                check_loader=operator.check_secret,
                check_operator=partial(operator.check, changes=True),
            )
            yield GroupStateService(self.states, self.engine, access)
        yield BackupService(arguments.topology, operator, self._new_backup)

    def _connection_service(self) -> object:
        arguments = self._arguments
        if self.group is not None:
            from orbit_net._actors.replicated.callback import CallbackService  # noqa: PLC0415 - see the module

            return CallbackService(self.group.node, arguments.invoke, arguments.security)
        from orbit_net._transports.streams import connection_service  # noqa: PLC0415 - see the module

        own = arguments.topology.own
        return connection_service.OrbitConnectionService(own, arguments.invoke, security=arguments.security)

    def _new_backup(self) -> NodeBackup:
        from orbit_net._node.backup import NodeBackup  # noqa: PLC0415 - see the module

        arguments = self._arguments
        return NodeBackup(
            arguments.topology, arguments.folder, self._transactions, self._replication, self.group, self._lone_group
        )
