"""A single in-memory node for tests, which the pytest fixture ``actor_cluster`` provides."""

from __future__ import annotations

import time
from math import inf
from random import Random
from typing import TYPE_CHECKING, Any, Self, TypeVar

import anyio

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.client.reads import StateReads
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.public import set_module
from orbit_net._orbit_node.actor_node import ActorNode
from orbit_net._orbit_node.settings import ActorSettings
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.directory import StaticNodeResolver
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo

if TYPE_CHECKING:
    from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Mapping, Sequence
    from uuid import UUID

    from orbit_net._actors.classes.actor import Actor as Stateful
    from orbit_net._actors.client.pages import StateSource
    from orbit_net._actors.state.store import StateStore
    from orbit_net.model import AddressableReference, Int32Key, Key

Other = TypeVar("Other")
State = TypeVar("State")

_NEVER = 1e9
"""The poll interval in seconds. A single node knows all reminders, and polls would slow down virtual time."""
_SWEEP_INTERVAL = 12 * 3_600.0
"""Seconds between sweeps: as for a large store, since hourly ones would slow down years of virtual time."""


@set_module("orbit_net.testing")
class ActorCluster(StateReads, Openable):
    """Runs actors without sockets or files. Its wall clock follows the event loop's, so it may be virtual.

    Args:
        classes: The actor classes.
        factories: Functions that create the instances of some classes, given the actor's reference.
        settings: By default actors never become idle, since looking for idle ones would slow down virtual time.
        store: The state store, by default a new one in memory.
    """

    def __init__(
        self,
        classes: Sequence[type],
        *,
        factories: Mapping[type, Callable[[AddressableReference], Any]] | None = None,
        settings: ActorSettings | None = None,
        store: StateStore | None = None,
    ) -> None:
        self._classes = classes
        self._factories = factories or {}
        self._settings = settings or ActorSettings(idle=inf, slow_turn=inf)
        self._store = store or MemoryStore()
        self._epoch = int(time.time()) - anyio.current_time()
        self._node = self._new_node(classes)

    def _new_node(self, classes: Sequence[type]) -> ActorNode:
        types = NodeCapabilities(tuple(map(name_of, classes)))
        info = NodeInfo(NodeId("test"), "127.0.0.1", 1, types)
        directory = StaticNodeResolver([info], local=info.id)
        node = ActorNode(info.id, directory, actors=self._settings, random=Random(0), store=self._store)
        parts = node._parts  # noqa: SLF001 - internal to this package
        self._states = parts.states
        host = parts.durable()
        host.use_clock(lambda: self._epoch + anyio.current_time())
        host.reminders.poll_every(_NEVER)
        host.sweep_every(_SWEEP_INTERVAL)
        for actor_class in classes:
            node.register(actor_class, factory=self._factories.get(actor_class))
        return node

    async def open(self) -> Self:
        """Start the node."""
        self._bind_loop()
        await self._node.open()
        return self

    async def aclose(self) -> None:
        """Stop the node."""
        await self._node.aclose()

    def actor(self, actor_class: type[Other], key: Key | str | int | UUID | None = None, **options: Any) -> Other:
        """Return a typed proxy, valid until the next restart; see :meth:`ActorNode.actor`."""
        return self._node.actor(actor_class, key, **options)

    def keys(self, actor_type: type | str, *, prefix: str = "") -> AsyncIterator[str | int | Int32Key | None]:
        """Iterate over the keys of the stored actors of a type; see :meth:`ActorNode.keys`."""
        return self._node.keys(actor_type, prefix=prefix)

    def _state_source(self) -> StateSource:
        return self._states()

    async def restart(self, *classes: type, downtime: float = 0.0) -> None:
        """Stop the node as in a crash, and start a new one on the same store after ``downtime`` seconds.

        ``classes`` replace all earlier ones, as in a deployment. If they would silently change stored state, this
        raises :class:`ConfigurationError`, and the cluster stays stopped until the next restart.
        """
        await self._node.aclose()
        await anyio.sleep(downtime)
        self._node = await self._new_node(classes or self._classes).open()
        self._classes = classes or self._classes

    @checkpoint_failures
    async def load(
        self,
        actor_class: type[Stateful[State]],
        rows: Iterable[tuple[Any, State]] | AsyncIterable[tuple[Any, State]],
        *,
        replace: bool = False,
    ) -> int:
        """Store an actor for each ``(key, state)``; see :meth:`ActorNode.load`."""
        return await self._node.load(actor_class, rows, replace=replace)
