"""A key-value store on three Raft nodes that survives the loss of its leader.

The nodes run in this process here, and talk over loopback. Each keeps its log in a folder of its own.
"""

import tempfile
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import anyio
from anyio.abc import TaskStatus

from orbit_net.errors import RaftError
from orbit_net.model import NodeId
from orbit_net.raft import (
    DurableStorage,
    GrpcRaftTransport,
    KeyValueStore,
    RaftConsensus,
    RaftService,
    ReplicatedKeyValue,
)
from orbit_net.server import Server

NODES = [NodeId(name) for name in ("ada", "bob", "cyd")]


class Node:
    """A cluster member with its store."""

    def __init__(self, node_id: NodeId, folder: str) -> None:
        self.store = KeyValueStore()
        self.consensus = RaftConsensus(
            node_id, NODES, state_machine=self.store, storage=DurableStorage(f"{folder}/{node_id.key}")
        )
        self.values = ReplicatedKeyValue(self.consensus, self.store)
        self.transport = GrpcRaftTransport(node_id, {})
        self.scope = anyio.CancelScope()

    async def run(self, *, task_status: TaskStatus[str]) -> None:
        """Report the listening address, then serve until cancelled."""
        with self.scope:
            async with self.consensus, Server([RaftService(self.consensus)]) as server:
                [target] = await server.listen("127.0.0.1:0")
                await self.consensus.start(self.transport)
                task_status.started(target)
                await self.consensus.wait_stopped()

    async def stop(self) -> None:
        """Hand over the leadership, so that the others wait for no election timeout, and close."""
        with suppress(RaftError):  # this node is a follower, or no successor responds
            await self.consensus.transfer_leadership()
        self.scope.cancel()


async def ask_leader(nodes: dict[NodeId, Node], ask: Callable[[ReplicatedKeyValue], Awaitable[Any]]) -> Any:
    """Run a request on the leader, and return that node and the result.

    What is asked here may be done twice, so it is asked again where it is not known whether it was done.
    """
    while True:
        for node in nodes.values():
            if node.consensus.is_leader():
                with suppress(RaftError):
                    return node, await ask(node.values)
        await anyio.sleep(0.01)  # an election is under way


async def main() -> None:
    """Write, stop the leader, read."""
    with tempfile.TemporaryDirectory() as folder:
        nodes = {node_id: Node(node_id, folder) for node_id in NODES}
        async with anyio.create_task_group() as tasks:
            addresses = {node_id: await tasks.start(node.run) for node_id, node in nodes.items()}
            for node in nodes.values():
                for node_id, address in addresses.items():
                    node.transport.update_node_address(node_id, address)

            # A node with an empty log cannot vote until it has caught up.
            while any(node.consensus.catching_up for node in nodes.values()):  # noqa: ASYNC110 - there is no event to wait for
                await anyio.sleep(0.01)

            leader, _ = await ask_leader(nodes, lambda values: values.put("colour", "green"))
            print("written on the leader")

            del nodes[leader.consensus.node_id]
            await leader.stop()
            _, colour = await ask_leader(nodes, lambda values: values.get("colour"))
            print("read from its successor:", colour)
            tasks.cancel_scope.cancel()


anyio.run(main)
