"""The first and the second call of actors on three nodes with the Raft directory. A follower makes the calls."""

from __future__ import annotations

import json
import socket
import time
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from itertools import count
from types import SimpleNamespace

import anyio
import sniffio
from anyio import to_thread

from orbit_net.errors import NotLeader, ProposalDropped
from orbit_net.model import NodeId

from ..processes import Worker
from ..workloads import Figures, Workloads, repeat
from .durable import Counter, Stateless, running

_LIMIT = 30.0
_RAFT = {"kind": "raft"}


@asynccontextmanager
async def _member(argument: str) -> AsyncGenerator[Workloads, None]:
    async def cpu(seconds: float) -> Figures:
        return {"cpu": time.process_time()}

    name, peers = json.loads(argument)
    async with running(name, peers[name], peers=peers, directory=_RAFT):
        yield {"cpu": cpu}


MEMBER = SimpleNamespace(connect=_member)


def free_addresses(names: str) -> dict[str, str]:
    with ExitStack() as stack:
        listeners = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in names}
        return {name: f"127.0.0.1:{listener.getsockname()[1]}" for name, listener in listeners.items()}


@asynccontextmanager
async def connect(kind: str) -> AsyncGenerator[Workloads, None]:
    actor_class, keys = Counter if kind == "durable" else Stateless, count()

    def cpu() -> float:
        return time.process_time() + sum(one.ask(limit=_LIMIT, work="cpu", seconds=0)["cpu"] for one in others)

    async def sample(callers: int, seconds: float) -> Figures:
        called = []
        while node.raft.is_leader():
            with suppress(NotLeader, ProposalDropped):
                await node.raft.transfer_leadership(NodeId("b"))

        async def first(_: int) -> None:
            called.append(key := next(keys))
            await node.actors.actor(actor_class, key).add(1)

        async def second() -> None:
            while called:
                await node.actors.actor(actor_class, called.pop()).add(1)

        figures = await repeat(first, callers, seconds, cpu)
        before = cpu()
        async with anyio.create_task_group() as tasks:
            for _ in range(callers):
                tasks.start_soon(second)
        calls = figures["calls"]
        return {"calls": calls, "first_us": figures["cpu_us"], "second_us": (cpu() - before) / calls * 1e6}

    peers = free_addresses("abc")
    with ExitStack() as stack:
        start = partial(Worker, "activation:MEMBER", sniffio.current_async_library())
        others = [stack.enter_context(start(json.dumps([name, peers]))) for name in "bc"]
        async with running("a", peers["a"], peers=peers, directory=_RAFT) as node:
            for other in others:
                await to_thread.run_sync(partial(other.answer, limit=_LIMIT))
            yield {"one": partial(sample, 1), "many": partial(sample, 64)}
