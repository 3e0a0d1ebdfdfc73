"""A node with a ``PostgresParticipant``. The variant "shared" has a shared log, and "replicas" has two replicas."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

from benchmarks.workloads import Workloads, check
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.server import Server
from orbit_net.transactions import PostgresParticipant, TransactionConfig, TransactionNode, TransactionOperation

from .bank import PAYEE, PAYER, TIMEOUT
from .nodes import PORT, Place
from .transfers import UPDATE, commands, open_connection, url


def _change(cursor: Any, operation: TransactionOperation) -> None:
    cursor.execute(UPDATE, operation.operation_data)


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def transfer(account: str) -> None:
        async with node.coordinator.transaction() as transaction:
            for name, amount in ((PAYER, -1), (PAYEE, 1)):
                await transaction.add_operation(
                    AddressableReference(name, StringKey(account)), "add", [amount, account]
                )
        check(transaction.state.kind.name, "COMMITTED")

    place = Place.parse(argument)
    nodes = [NodeInfo(NodeId(name), host, PORT, NodeCapabilities((name,))) for name, host in place.hosts.items()]
    config = TransactionConfig(lock_timeout=TIMEOUT)
    new_node = partial(TransactionNode, NodeId(place.name), StaticNodeResolver(nodes), config=config)
    async with AsyncExitStack() as stack:
        if place.name in (PAYER, PAYEE):
            node = new_node()
            node.register(place.name, PostgresParticipant(partial(open_connection, place), _change))
        elif place.variant.endswith(("shared", "replicas")):
            node = new_node(shared_log=url(place, PAYER))
            if place.variant.endswith("replicas"):
                await stack.enter_async_context(new_node(shared_log=url(place, PAYER)))
        else:
            node = new_node(directory=place.folder)
        await stack.enter_async_context(node)
        server = await stack.enter_async_context(Server([node.service], insecure=True))
        await server.listen(place.address())
        yield commands(transfer)
        server.close()
