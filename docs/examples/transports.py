"""The four transports of Orbit-RS and the connection pool: ``python transports.py asyncio`` or ``trio``.

Three nodes run in this process, and talk over loopback.
"""

import socket
import sys
from contextlib import AsyncExitStack, ExitStack
from dataclasses import dataclass
from tempfile import TemporaryDirectory

import anyio

from orbit_net.actors import Actor, connect, transactional
from orbit_net.client import ConnectionPool, TransportConfig
from orbit_net.errors import InvocationFailed, TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.transactions import TransactionOperation

HOSTS = {"Warehouse": "b", "Shop": "c"}
"""The node of each participant."""


@dataclass
class Purse:
    """The state of a wallet."""

    balance: int = 100


class Wallet(Actor[Purse]):
    """An actor, which Raft replicates on all nodes."""

    async def deposit(self, amount: int) -> int:
        """Add an amount, and return the balance."""
        self.state.balance += amount
        return self.state.balance

    @transactional
    async def pay(self, to: str, amount: int) -> int:
        """Change both wallets or neither, and return this one's balance."""
        if amount > self.state.balance:
            raise InvocationFailed("not enough money")
        self.state.balance -= amount
        await self.actor(Wallet, to).deposit(amount)
        return self.state.balance


class Stock:
    """A participant of two-phase commit. It stands in for data outside the Raft group, such as a database."""

    def initial(self, actor: AddressableReference) -> int:
        """Return the count of a new item."""
        return 10

    def apply(self, state: int, operation: TransactionOperation) -> int:
        """Return the count after a change, or raise to vote no."""
        if operation.operation_type != "change":
            raise TransactionRefused(f"unknown operation {operation.operation_type}")
        count = state + int(operation.operation_data)
        if count < 0:
            raise TransactionRefused("out of stock")
        return count


def free_addresses(names: str) -> dict[str, str]:
    """Return a free address for each node."""
    with ExitStack() as stack:
        probes = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in names}
        return {name: f"127.0.0.1:{probe.getsockname()[1]}" for name, probe in probes.items()}


async def main() -> None:
    """Start the nodes, and use each transport once."""
    peers = free_addresses("abc")
    nodes: dict[str, EmbeddedNode] = {}
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(TemporaryDirectory())  # in production, the logs must outlive the process
        # Each node serves all four transports on one port.
        for name in peers:
            stocks = {kind: Stock() for kind, host in HOSTS.items() if host == name}
            node = EmbeddedNode(name, peers, data=f"{folder}/{name}", actors=[Wallet], participants=stocks, hosts=HOSTS)
            nodes[name] = await stack.enter_async_context(node)
        for node in nodes.values():
            await node.wait_ready()

        # Health: the checks of one node share a pooled connection.
        async with ConnectionPool(TransportConfig()) as pool:
            for service in ("orbit", "readiness"):
                health = HealthServiceStub(await pool.get_connection(peers["a"]))
                checked = await health.check(HealthCheckRequest(service=service))
                print("health:", service, checked.status.name)
            stats = await pool.get_stats()
            print("pool:", stats.total_requests, "requests on", stats.total_connections, "connection")

        # Streaming: a client's invocations and their responses share one bidirectional stream to each node.
        async with connect(list(peers.values())) as cluster:
            print("streaming: ann pays 30, and has", await cluster.actor(Wallet, "ann").pay("bob", 30))

        # Raft: each node has its own copy of the wallets.
        for name, node in nodes.items():
            print("raft:", name, "has", {key: purse.balance async for key, purse in node.scan(Wallet)})

        # Transactions: node a sends Prepare and Commit to the participants on b and c.
        warehouse, shop = AddressableReference.of("Warehouse", "lamp"), AddressableReference.of("Shop", "lamp")
        coordinator = nodes["a"].transactions.coordinator
        await coordinator.transact([(warehouse, "change", -3), (shop, "change", 3)])
        lamps = await coordinator.snapshot([warehouse, shop])
        print("transaction: the warehouse has", lamps[warehouse], "lamps, and the shop", lamps[shop])


if __name__ == "__main__":
    anyio.run(main, backend=sys.argv[1] if len(sys.argv) > 1 else "asyncio")
