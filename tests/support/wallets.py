"""Durable actors, and nodes in memory on a store that fails on request."""

from __future__ import annotations

import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from decimal import Decimal

import anyio

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.actors import Actor, ActorNode, reentrant, transactional
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import InvocationFailed, OrbitError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server
from orbit_net.testing import memory_pair

__all__ = ["Purse", "ScriptedStore", "Wallet", "nodes"]

_OWN = ("#schema/", "#sweep")
"""The records that nodes read and write at their start. They are neither counted nor scripted."""


@dataclass
class Purse:
    """The state of a wallet."""

    balance: Decimal = Decimal(0)
    notes: list[str] = field(default_factory=list)


class Wallet(Actor[Purse]):
    """``pause`` is the time that a method waits after its changes."""

    async def deposit(self, amount: Decimal, pause: float = 0) -> Decimal:
        """Add an amount, and fail if the balance becomes negative."""
        self.state.balance += amount
        if self.state.balance < 0:
            raise InvocationFailed("insufficient funds")
        await anyio.sleep(pause)
        return self.state.balance

    async def balance(self) -> Decimal:
        return self.state.balance

    @reentrant
    async def peek(self) -> Decimal:
        """Read the saved balance without waiting."""
        return self.state.balance

    @transactional
    async def pay(self, to: list[str], amount: Decimal, pause: float = 0, catch: bool = False) -> None:
        """Pay an amount to each of some wallets."""
        for other in to:
            await self.deposit(-amount)
            try:
                await self.actor(Wallet, other).deposit(amount)
            except OrbitError:
                if not catch:
                    raise
            await anyio.sleep(pause)

    async def tip(self, to: str, amount: Decimal, pause: float = 0) -> None:
        """Pay without a transaction."""
        await self.actor(Wallet, to).deposit(amount)
        await self.deposit(-amount, pause)

    async def promise(self, amount: Decimal) -> None:
        """Deposit in a minute."""
        self.set_reminder("promise", self.deposit, amount, after=60)

    async def close(self) -> None:
        """Delete the state, and deactivate."""
        self.delete_state()
        self.deactivate()


class ScriptedStore(MemoryStore):
    """Each item of ``script`` replaces one commit: an error to raise, or an async function of the writes."""

    def __init__(self):
        super().__init__()
        self.script = []
        self.commits = []
        self.loads = self.entries_read = 0

    def put(self, actor, document, fence=0):
        """Store a document, given as a JSON value or as bytes."""
        data = document if isinstance(document, bytes) else json.dumps(document).encode()
        self.apply([Write(actor, getattr(self.records.get(actor), "version", 0), fence, data)])

    def document(self, actor):
        """Return a stored document as a JSON value."""
        return json.loads(self.records[actor].data)

    async def load(self, actor):
        """Count the load."""
        self.loads += not actor.startswith(_OWN)
        return await super().load(actor)

    async def commit(self, writes):
        """Record the commit, and follow the script."""
        if writes[0].actor.startswith(_OWN):
            return await super().commit(writes)
        self.commits.append(writes)
        step = self.script.pop(0) if self.script else super().commit
        if isinstance(step, Exception):
            raise step
        return await step(writes)

    async def due(self, until, **options):
        """Count the entries that are read."""
        page = await super().due(until, **options)
        self.entries_read += len(page)
        return page


class Nodes:
    """A ``host`` of actors, and a ``client`` that is no member of its cluster."""

    def __init__(self, classes, store, security):
        self.store = store or ScriptedStore()
        self.streams = []
        info = NodeInfo(NodeId("host"), "host", 1, NodeCapabilities(tuple(map(name_of, classes))))
        self.host = ActorNode(info.id, StaticNodeResolver([info], local=info.id), store=self.store, security=security)
        self.client = ActorNode(NodeId("client"), StaticNodeResolver([info]), connector=self._connect)
        self.server = Server([self.host.service])
        self.tasks = None
        for one in classes:
            self.host.register(one)

    async def _connect(self, _):
        near, far = memory_pair()
        self.streams.append(far)
        self.tasks.start_soon(self.server.serve_stream, far)
        return near

    async def disconnect(self):
        """Break the client's connection."""
        await self.streams.pop().aclose()


@asynccontextmanager
async def nodes(*classes, store=None, security=None):
    """Run a host and a client."""
    both = Nodes(classes or [Wallet], store, security)
    async with AsyncExitStack() as stack:
        both.tasks = await stack.enter_async_context(anyio.create_task_group())
        for part in (both.host, both.server, both.client):
            await stack.enter_async_context(part)
        yield both
