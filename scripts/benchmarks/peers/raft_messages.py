"""The Raft messages of actor calls on three nodes with the Raft directory. The nodes share this process."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncGenerator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count, islice
from statistics import median
from unittest.mock import patch

import anyio

from orbit_net._transports.raft.running.driver import Driver
from orbit_net.node import NodeConfig, OrbitNode

from ..workloads import Figures, Workloads
from .activation import free_addresses
from .durable import Counter, Stateless

_CALLS = 100
_WARM_UP = 20
"""Enough that each node has claimed an actor, and has a link to each other node."""
_RAFT = {"election_timeout": [2.5, 4], "heartbeat_interval": 1, "tick": 0.25}


async def _messages_per_call(node: OrbitNode, actor_class: type, keys: Iterable[int]) -> Figures:
    """Return the median, which leaves out the heartbeats and the polls for reminders that coincide with a few calls."""
    counts = []
    with patch.object(Driver, "receive", autospec=True, side_effect=Driver.receive) as receive:
        for key in keys:
            receive.reset_mock()
            await node.actors.actor(actor_class, key).add(1)
            counts.append(receive.call_count)
    return {"messages": median(counts)}


@asynccontextmanager
async def connect(_: str) -> AsyncGenerator[Workloads, None]:
    new_keys = count()

    async def durable(seconds: float) -> Figures:
        keys = list(islice(new_keys, _WARM_UP))
        await _messages_per_call(follower, Counter, keys)
        return await _messages_per_call(follower, Counter, keys * (_CALLS // _WARM_UP))

    async def first(seconds: float) -> Figures:
        return await _messages_per_call(follower, Stateless, islice(new_keys, _CALLS))

    async def further(seconds: float) -> Figures:
        keys = list(islice(new_keys, _CALLS))
        await _messages_per_call(follower, Stateless, keys)
        return await _messages_per_call(other_follower, Stateless, keys)

    peers = free_addresses("abc")
    async with AsyncExitStack() as stack:
        running = stack.enter_context(anyio.CancelScope())
        data, nodes = stack.enter_context(tempfile.TemporaryDirectory()), []
        for name, address in peers.items():
            settings = {"name": name, "listen": address, "data": f"{data}/{name}"}
            node = OrbitNode(NodeConfig.load(node=settings, peers=peers, directory={"kind": "raft"}, raft=_RAFT))
            node.register(Counter)
            node.register(Stateless)
            nodes.append(await stack.enter_async_context(node))
        for node in nodes:
            await node.wait_ready()
        for node in nodes:
            await _messages_per_call(node, Stateless, islice(new_keys, _WARM_UP))
        follower, other_follower = (node for node in nodes if not node.raft.is_leader())
        yield {"durable": durable, "first": first, "further": further}
        running.cancel()  # a drain would wait for the majority that it ends
