"""A node of the replicated dict on ``RaftConsensus``."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from benchmarks.workloads import Workloads
from orbit_net.model import NodeId
from orbit_net.raft import DurableStorage, GrpcRaftTransport, RaftConfig, RaftConsensus, RaftService, UserCommand
from orbit_net.server import Server

from .nodes import Place
from .store import ELECTION_TIMEOUT, commands


class _Store:
    def __init__(self) -> None:
        self._values: dict[str, str] = {}

    def apply(self, index: int, command: object) -> None:
        if isinstance(command, UserCommand):
            key, value = command.value
            self._values[key] = value

    def snapshot(self) -> bytes:
        return json.dumps(self._values).encode()

    def restore(self, data: bytes) -> None:
        self._values = json.loads(data)


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    place = Place.parse(argument)
    node, peers = NodeId(place.name), {NodeId(name): place.address(name) for name in place.hosts}
    config = RaftConfig(election_timeout=ELECTION_TIMEOUT)
    raft = RaftConsensus(node, list(peers), config, state_machine=_Store(), storage=DurableStorage(place.folder))
    async with raft, Server([RaftService(raft)], insecure=True) as server:
        await raft.start(GrpcRaftTransport(node, peers))
        await server.listen(place.address())
        yield commands(lambda key, value: raft.propose(UserCommand([key, value])), raft.is_leader)
        server.close()
