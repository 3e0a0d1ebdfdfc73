"""Where a node finds the others: a list of peers, or a service that it joins while it runs."""

from __future__ import annotations

import logging
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import OrbitError
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from orbit_net.directory import ActorClaim, EtcdNodeResolver, NodeChange
    from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo


_log: Final = logging.getLogger("orbit_net.node")

_PAUSE: Final = 0.5
"""Seconds between two tries to join."""
_LEAVING: Final = 1.0
"""Seconds for each answer to a node that leaves."""


class PeerDirectory(StaticNodeResolver):
    """The peers of a configuration. Each is taken to host what this node hosts, for all run the same program."""

    def __init__(self, peers: Iterable[NodeInfo], local: NodeId) -> None:
        super().__init__(peers, local=local)
        self._id = local
        self._types: tuple[str, ...] = ()

    async def join(self, info: NodeInfo) -> None:
        """List this node, if the configuration does not."""
        if not self.knows(info.id):
            self.add(replace(info, capabilities=_hosting(info.capabilities, self._types)))

    def host_also(self, actor_type: str) -> None:
        """Have all nodes host one more type."""
        self.host((*self._types, actor_type))

    async def tell_types(self) -> None:
        """Nobody has to be told."""

    def host(self, types: Collection[str]) -> None:
        """Have all nodes host these types."""
        self._types = tuple(types)
        for info in self.nodes:
            self.add(replace(info, capabilities=_hosting(info.capabilities, self._types)))

    @property
    def trouble(self) -> str | None:
        """What keeps this node from its place; a list has nothing against it."""
        return None if self.knows(self._id) else "it does not listen yet"


class JoinedDirectory:
    """A directory that this node joins, and is patient with: it may be away when the node begins.

    ``make(address)`` gives a resolver for the node at an address, and can be called again, for a resolver is opened
    once. Questions wait until one is joined, as long as whoever asks them; :meth:`join` runs until then. What is known
    without asking is nothing before.
    """

    def __init__(self, make: Callable[[str], EtcdNodeResolver], address: str) -> None:
        self._make = make
        self._resolver = make(address)
        self._joined = False
        self._told: tuple[str, ...] | None = None
        self._changed = Signal()
        self._patience = inf
        self._changes: dict[object, tuple[NodeChange, Callable[[], None]]] = {}
        self._types: tuple[str, ...] = ()
        self._reason = "it has not joined the directory yet"

    def __getattr__(self, name: str) -> Any:
        return getattr(self._resolver, name)

    async def join(self, info: NodeInfo) -> None:
        """Register this node, however often that has to be tried."""
        gate = LogRateLimiter(OUTAGE)
        while True:
            self._renew(info.target)
            try:
                await self._resolver.open()
                self._told = self._types
                await self._resolver.join(replace(info, capabilities=_hosting(info.capabilities, self._told)))
            except OrbitError as error:
                self._reason = f"it has not joined the directory: {error}"
                level = gate.level(anyio.current_time())
                _log.log(level, "%s has not joined its directory, and tries again: %s", info.id, error)
                await self._resolver.aclose()
            else:
                break
            await anyio.sleep(_PAUSE)
        self._joined = True
        self._changed.set()
        await self.tell_types()

    def _renew(self, address: str) -> None:
        self._resolver = self._make(address)
        self._changes = {key: (change, self._resolver.subscribe(change)) for key, (change, _) in self._changes.items()}

    def host(self, types: Collection[str]) -> None:
        """Host these types of actors from now on; questions wait until :meth:`tell_types` has said so."""
        self._types = tuple(types)

    async def tell_types(self) -> None:
        """Register those that are new, once there is a place for that."""
        node, types = self._resolver.node, self._types
        if not self._joined or node is None or types == self._told:
            return
        try:
            await self._resolver.set_capabilities(_hosting(node.capabilities, types))
        except OrbitError as error:  # it is said again with the next sign of life
            _log.warning("%s has not told the directory of all of its types yet: %s", node.id, error)
        self._told = types
        self._changed.set()

    async def aclose(self) -> None:
        """Leave."""
        await self._resolver.aclose()

    @property
    def trouble(self) -> str | None:
        """What keeps this node from its place; None while it has it."""
        if not self._joined:
            return self._reason
        return None if self._resolver.lease is not None else "it has no lease in the directory"

    def subscribe(self, change: NodeChange) -> Callable[[], None]:
        """Have ``change`` called for each node that joins, drains or is gone; return what ends that."""
        key = object()
        self._changes[key] = change, self._resolver.subscribe(change)

        def end() -> None:
            _, unsubscribe = self._changes.pop(key, (None, _nothing))
            unsubscribe()

        return end

    # --- questions, which wait -------------------------------------------------------------------------

    async def _wait(self) -> None:
        while not self._joined or self._told != self._types:
            await self._changed.wait()

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the target of a node."""
        await self._wait()
        return await self._resolver.resolve_node(node_id)

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the owner of an actor."""
        await self._wait()
        return await self._resolver.resolve_addressable(reference)

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return the owner of an actor that these nodes do not take."""
        await self._wait()
        return await self._resolver.resolve_elsewhere(reference, without)

    async def claim(self, reference: AddressableReference) -> ActorClaim | None:
        """Return this node's right to run an actor."""
        await self._wait()
        return await self._resolver.claim(reference)

    async def release(self, reference: AddressableReference) -> None:
        """Free an actor that this node owns."""
        if self._joined:
            with anyio.move_on_after(self._patience):
                await self._resolver.release(reference)

    async def set_status(self, status: NodeStatus) -> None:
        """Say that this node drains, or has stopped.

        From then on the directory gets little time for an answer: it may go at the same moment, as when all nodes are
        stopped together. Actors have to end in order while the node has its lease, and that frees them all when it
        ends.
        """
        self._patience = inf if status is NodeStatus.ACTIVE else _LEAVING
        if self._joined:
            try:
                with anyio.move_on_after(_LEAVING):
                    await self._resolver.set_status(status)
            except OrbitError as error:
                _log.debug("the directory was not told %s: %s", status.name, error)

    def __repr__(self) -> str:
        return f"<JoinedDirectory {self._resolver!r}, {self.trouble or 'joined'}>"


def _hosting(capabilities: NodeCapabilities, types: tuple[str, ...]) -> NodeCapabilities:
    return replace(capabilities, addressable_types=types)


def _nothing() -> None:
    """Nothing is subscribed any more."""
