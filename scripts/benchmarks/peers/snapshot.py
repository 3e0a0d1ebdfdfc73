"""A Raft leader sends its snapshot through the relay to a new member."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from random import Random
from time import perf_counter

import anyio

from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, MemoryStorage, RaftConfig, RaftConsensus, UserCommand, start_raft_server

from ..relay import RATE, relay
from ..workloads import Figures, Workloads, check

_THRESHOLD = 10


class _Blob:
    """A state machine whose snapshot takes no time to encode."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.restored = anyio.Event()

    def apply(self, index: int, command: object) -> None:
        pass

    def snapshot(self) -> bytes:
        return self.data

    def restore(self, data: bytes) -> None:
        self.data = data
        self.restored.set()


async def _join(size: int, seconds: float) -> Figures:
    old, new = NodeId("old"), NodeId("new")
    states, nodes, addresses = {old: _Blob(Random(0).randbytes(size)), new: _Blob(b"")}, {}, {}
    config = RaftConfig(snapshot_threshold=_THRESHOLD)
    async with AsyncExitStack() as stack:
        for name, members in ((old, [old]), (new, [])):
            node = RaftConsensus(name, members, config, state_machine=states[name], storage=MemoryStorage())
            nodes[name] = await stack.enter_async_context(node)
            tasks = await stack.enter_async_context(anyio.create_task_group())
            stack.callback(tasks.cancel_scope.cancel)
            [target] = await tasks.start(start_raft_server, node, "127.0.0.1:0")
            addresses[name] = await stack.enter_async_context(relay(target))
            await node.start(GrpcRaftTransport(name, addresses))
        await nodes[old].wait_leader()
        for number in range(3 * _THRESHOLD):
            await nodes[old].propose(UserCommand(number))
            await anyio.sleep(config.tick)  # the log is compacted in the background
        started = perf_counter()
        await nodes[old].add_node(new, addresses[new], learner=True)
        await states[new].restored.wait()
        elapsed = perf_counter() - started
    check(states[new].data, states[old].data)
    return {"ms": elapsed * 1e3, "percent": size / RATE / elapsed * 100}


@asynccontextmanager
async def connect(size: str) -> AsyncGenerator[Workloads, None]:
    yield {"snapshot": partial(_join, int(size))}
