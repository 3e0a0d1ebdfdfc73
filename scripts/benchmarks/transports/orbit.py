"""The API of Orbit-RS: the pool, the senders, the services, and Raft followers with their logs in memory."""

from __future__ import annotations

import gc
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from types import SimpleNamespace
from typing import TypeVar

from orbit_net import orbit_rs as api
from orbit_net.proto.orbit import shared
from orbit_net.raft import Entry, MemoryStorage, RaftService
from orbit_net.server import Server
from orbit_net.transactions import ParticipantRegistry, TransactionService

from ..echo import Duplex
from ..workloads import Workloads, check
from .load import ACTORS, COMMAND, DATA, HOSTS, MANY_NODES, NODES, UNDO, Call, Participant, echo, workloads

Started = TypeVar("Started")

_ME = api.NodeId("client")
_NODES = [api.NodeId(f"node-{n}") for n in range(MANY_NODES)]
_ACTORS = [api.AddressableReference("Account", api.StringKey(f"account-{n}")) for n in range(ACTORS)]
_HOMES = dict(zip(_ACTORS, cycle(_NODES[:HOSTS])))
_ONLY_FOLLOWS = api.RaftConfig(election_timeout=(3_000, 6_000), heartbeat_interval=1_000, tick=100)
_YES = api.TransactionVote.yes()


class _Discarding:
    def apply(self, index: int, command: object) -> None:
        pass

    def snapshot(self) -> bytes:
        return b""

    def restore(self, data: bytes) -> None:
        pass


@asynccontextmanager
async def serve(nodes: int = NODES) -> AsyncGenerator[str, None]:
    registries = {node: ParticipantRegistry() for node in _NODES}
    for actor, node in _HOMES.items():
        registries[node].add(actor, Participant(_YES))
    addresses = []
    async with AsyncExitStack() as stack:
        for node in _NODES[:nodes]:
            follower = api.RaftConsensus(
                node, [node, _ME], _ONLY_FOLLOWS, state_machine=_Discarding(), storage=MemoryStorage()
            )
            await stack.enter_async_context(follower)
            await follower.start(api.GrpcRaftTransport(node, {}))
            services = [
                api.OrbitConnectionService(node, echo),
                api.OrbitHealthService(),
                TransactionService(node, registries[node]),
                RaftService(follower),
            ]
            server = await stack.enter_async_context(Server(services))
            stack.callback(server.close)
            addresses += await server.listen("127.0.0.1:0")
        yield ",".join(addresses)


MANY = SimpleNamespace(serve=partial(serve, MANY_NODES))


@dataclass
class _Resolver:
    addresses: dict[api.NodeId, str]

    async def resolve_node(self, node_id: api.NodeId) -> str:
        return self.addresses[node_id]

    async def resolve_addressable(self, reference: api.AddressableReference) -> api.NodeId:
        return _HOMES[reference]


@dataclass
class _Client:
    connections: api.ConnectionServiceStub
    health: api.HealthServiceStub
    sender: api.GrpcTransactionMessageSender
    raft: api.GrpcRaftTransport
    nodes: list[api.NodeId]
    last_index: int = 0
    shared = shared

    @asynccontextmanager
    async def stream(self) -> AsyncGenerator[Duplex, None]:
        call = self.connections.open_stream()
        call.batch_writes = True
        yield Duplex(call.send_message, call.end, call.recv_message, call)
        call.close()

    async def check(self) -> None:
        response = await self.health.check(shared.HealthCheckRequest(service="orbit"))
        check(response.status, 1)

    def prepare(self, operations: int) -> Call:
        async def send() -> None:
            response = await self.sender.send_message(actor, message)
            check(response.vote.kind, _YES.kind)

        actor = _ACTORS[0]
        rows = [api.TransactionOperation.from_json(f"op-{n}", actor, "debit", DATA, UNDO) for n in range(operations)]
        message = api.Prepare(api.TransactionId.new(_ME), rows)
        return send

    def commit(self, actors: range) -> Call:
        async def broadcast() -> None:
            results = await self.sender.broadcast_message(targets, message)
            results.raise_for_failures()

        targets = [_ACTORS[n] for n in actors]
        message = api.Commit(api.TransactionId.new(_ME))
        return broadcast

    async def append(self, entries: int) -> None:
        last = self.last_index
        self.last_index += entries
        rows = [Entry(1, last + n + 1, COMMAND) for n in range(entries)]
        request = api.AppendEntriesRequest(1, _ME, last, min(last, 1), rows, last)
        response = await self.raft.send_append_entries(_NODES[0], request)
        check(response.success, True)

    async def heartbeat(self) -> None:
        responses = await self.raft.broadcast_heartbeat(self.nodes, api.AppendEntriesRequest(1, _ME, 0, 0))
        check(sum(response.success for response in responses), len(self.nodes))


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Workloads, None]:
    addresses = dict(zip(_NODES, address.split(","), strict=False))
    async with (
        api.ConnectionPool(api.TransportConfig()) as pool,
        api.GrpcTransactionMessageSender(_ME, _Resolver(addresses)) as sender,
        api.GrpcRaftTransport(_ME, addresses) as raft,
    ):
        channel = await pool.get_connection(addresses[_NODES[0]])
        stubs = api.ConnectionServiceStub(channel), api.HealthServiceStub(channel)
        yield workloads(_Client(*stubs, sender, raft, list(addresses)))


@asynccontextmanager
async def _frozen(opened: AbstractAsyncContextManager[Started]) -> AsyncGenerator[Started, None]:
    """Take what exists after the start out of the garbage collector's view, as the manual advises."""
    async with opened as started:
        gc.collect()
        gc.freeze()
        yield started


FROZEN = SimpleNamespace(serve=lambda: _frozen(serve()), connect=lambda address: _frozen(connect(address)))
