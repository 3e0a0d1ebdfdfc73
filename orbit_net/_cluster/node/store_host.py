"""The services that a node provides to the guard of its state store."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio.lowlevel

from orbit_net._base.aio.tasks import Signal
from orbit_net._cluster.node.directories import JoinedDirectory
from orbit_net._cluster.node.peer_probe import peer_stores

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._cluster.node.parts import NodeParts
    from orbit_net._cluster.node.readiness import Readiness
    from orbit_net._cluster.node.store_rules import StoreClaim

_BATCH: Final = 16
"""Deactivations per iteration of the event loop."""


class StoreHost:
    """A :class:`~orbit_net._cluster.node.store_guard.GuardHost`."""

    def __init__(self, parts: NodeParts, readiness: Readiness) -> None:
        self._parts = parts
        self._readiness = readiness
        self._has_joined = self._is_withdrawn = False
        self._joined = Signal()

    def _durable_types(self) -> Collection[str]:
        registry = self._parts.actors._registry  # noqa: SLF001 - not public
        return () if registry is None else registry.host.durable_types

    def set_joined(self) -> None:
        """Record that the directory lists the other nodes."""
        self._has_joined = True
        self._joined.set()

    def offer_types(self) -> None:
        """Give the directory the actor types that may be placed on this node."""
        withdrawn = self._durable_types() if self._is_withdrawn else ()
        types = self._parts.actors.actors.addressable_types
        self._parts.directory.host([name for name in types if name not in withdrawn])

    async def peer_stores(self) -> dict[str, StoreClaim | None]:
        """Return the stores of the peers that respond."""
        while not self._has_joined:
            await self._joined.wait()
        return await peer_stores(self._parts)

    async def reload_actors(self) -> None:
        """Deactivate the durable actors, so that their next calls load their records."""
        server, types = self._parts.actors.actors, self._durable_types()
        for index, reference in enumerate((one for one in server.active if one.addressable_type in types), 1):
            server.deactivate(reference)
            if not index % _BATCH:
                await anyio.lowlevel.checkpoint()

    async def checked(self, *, withdraw: bool) -> None:
        """Update readiness. ``withdraw`` leaves durable actors to the other nodes, unless placement is static."""
        self._readiness.update()
        if withdraw != self._is_withdrawn and isinstance(self._parts.directory, JoinedDirectory):
            self._is_withdrawn = withdraw
            self.offer_types()
            await self._parts.directory.publish_types()
