"""A service whose state Raft replicates, and whose proto uses Orbit's types. Three nodes run in this process.

``orbit-net gen --out generated placement.proto`` writes the folder ``generated``.
"""

import json
from contextlib import AsyncExitStack
from tempfile import TemporaryDirectory

import anyio

from generated.placement import ClaimRequest
from generated.placement.services import RegistryBase, RegistryStub
from orbit_net.client import Channel
from orbit_net.model import AddressableReference, AddressableReferenceConverter, NodeId, NodeIdConverter, StringKey
from orbit_net.proto.orbit.shared import NodeIdProto
from orbit_net.raft import (
    DurableStorage,
    GrpcRaftTransport,
    RaftCommand,
    RaftConfig,
    RaftConsensus,
    RaftService,
    UserCommand,
)
from orbit_net.server import Server, current_call
from orbit_net.status import Status

NODES = [NodeId("a"), NodeId("b"), NodeId("c")]
RAFT = RaftConfig(election_timeout=(1.0, 2.0))


class Owners:
    """The state machine: the owner of each actor. Its methods are plain functions, and commands are JSON values."""

    def __init__(self) -> None:
        self.owners: dict[str, str] = {}

    def apply(self, index: int, command: RaftCommand) -> str | None:
        """Record the first claim of an actor, on every node. The result goes to the caller of ``propose``."""
        match command:
            case UserCommand({"actor": str(actor), "node": str(node)}):
                return self.owners.setdefault(actor, node)
            case _:
                return None

    def snapshot(self) -> bytes:
        """Return the whole state."""
        return json.dumps(self.owners).encode()

    def restore(self, data: bytes) -> None:
        """Replace the whole state."""
        self.owners = json.loads(data)


class Registry(RegistryBase):
    """The service in front of the state machine. Only the leader can answer."""

    def __init__(self, raft: RaftConsensus) -> None:
        self.raft = raft

    async def claim(self, request: ClaimRequest) -> NodeIdProto:
        """Replicate a claim, and return the owner."""
        if request.actor is None or request.node is None:
            current_call().abort(Status.INVALID_ARGUMENT, "a claim needs an actor and a node")
        command = UserCommand({"actor": request.actor.to_json(), "node": request.node.to_json()})
        applied = await self.raft.propose(command)
        return NodeIdProto.from_json(applied.result)


async def main() -> None:
    """Start the nodes, and let two of them claim the same actor."""
    addresses: dict[NodeId, str] = {}
    rafts: dict[NodeId, RaftConsensus] = {}
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(TemporaryDirectory())  # in production, Raft's log must outlive the process
        for node in NODES:
            storage = DurableStorage(f"{folder}/{node.key}")
            raft = RaftConsensus(node, NODES, RAFT, state_machine=Owners(), storage=storage)
            rafts[node] = await stack.enter_async_context(raft)
            server = await stack.enter_async_context(Server([Registry(raft), RaftService(raft)]))
            [addresses[node]] = await server.listen("127.0.0.1:0")
        watchers = await stack.enter_async_context(anyio.create_task_group())
        stack.callback(watchers.cancel_scope.cancel)
        for node, raft in rafts.items():
            await raft.start(GrpcRaftTransport(node, addresses))
            watchers.start_soon(raft.wait_stopped)  # raises if Raft fails
        leader = await rafts[NODES[0]].wait_leader()

        registry = RegistryStub(await stack.enter_async_context(Channel(addresses[leader])))
        for node, name in [(NODES[0], "ann"), (NODES[1], "ann"), (NODES[1], "bob")]:
            actor = AddressableReference("Account", StringKey(name))
            # The converters' messages fit the fields of the generated class.
            request = ClaimRequest(
                actor=AddressableReferenceConverter.to_proto(actor), node=NodeIdConverter.to_proto(node)
            )
            owner = NodeIdConverter.from_proto(await registry.claim(request))
            print(f"{node.key} claims {name}: the owner is {owner.key}")


if __name__ == "__main__":
    anyio.run(main)
