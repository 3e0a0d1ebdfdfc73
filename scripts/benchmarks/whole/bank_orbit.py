"""A bank node on ``TransactionNode``. The variant "own" has a resolver of its own."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager

from benchmarks.workloads import Workloads, check
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.server import Server
from orbit_net.transactions import TransactionConfig, TransactionNode, TransactionOperation

from .bank import PAYEE, PAYER, TIMEOUT, commands
from .nodes import PORT, Place


class _Account:
    def initial(self, actor: AddressableReference) -> dict[str, int]:
        return {"balance": 0}

    def apply(self, state: dict[str, int], operation: TransactionOperation) -> dict[str, int]:
        return {"balance": state["balance"] + operation.operation_data["amount"]}


class _OwnResolver:
    """A resolver with only the two methods of Orbit-RS."""

    def __init__(self, nodes: Sequence[NodeInfo]) -> None:
        self._targets = {node.id: node.target for node in nodes}
        self._homes = {kind: node.id for node in nodes for kind in node.capabilities.addressable_types}

    async def resolve_node(self, node_id: NodeId) -> str:
        return self._targets[node_id]

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        return self._homes[reference.addressable_type]


def _actor(node: str, account: str) -> AddressableReference:
    return AddressableReference(f"Account-{node}", StringKey(account))


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def transfer(payer: str, payee: str) -> None:
        async with node.coordinator.transaction() as transaction:
            await transaction.add_operation(_actor(PAYER, payer), "add", {"amount": -1})
            await transaction.add_operation(_actor(PAYEE, payee), "add", {"amount": 1})
        check(transaction.state.kind.name, "COMMITTED")

    place = Place.parse(argument)
    is_own = place.variant == "own"
    nodes = [
        NodeInfo(NodeId(name), host, PORT, NodeCapabilities((f"Account-{name}",))) for name, host in place.hosts.items()
    ]
    resolver = _OwnResolver(nodes) if is_own else StaticNodeResolver(nodes)
    config = TransactionConfig(lock_timeout=TIMEOUT)
    node = TransactionNode(NodeId(place.name), resolver, directory=place.folder, config=config)
    node.register(f"Account-{place.name}", _Account())
    async with node, Server([node.service], insecure=True) as server:
        await server.listen(place.address())
        yield commands(transfer, lambda account: node.state(_actor(place.name, account))["balance"])
        server.close()
