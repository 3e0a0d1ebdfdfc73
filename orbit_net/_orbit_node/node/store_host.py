"""The operations that a node offers to its state store's guard, such as withdrawing durable actor types.

To *withdraw* a type, a node does three things. It declines to activate actors of that type, as a node at its capacity
does. It removes the type from its entry in the directory. And it deactivates the type's active actors. Those actors
then move to other nodes as after any deactivation, so the peers need no new protocol.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from orbit_net._base.aio.tasks import Signal
from orbit_net._orbit_node.node.directories import JoinedDirectory
from orbit_net._orbit_node.node.hosted_types import hosted_types
from orbit_net._orbit_node.node.peer_probe import peer_channels, peer_stores, store_reports
from orbit_net._orbit_node.node.schemas import schemas_of
from orbit_net._orbit_node.node.store.guard import HostActions
from orbit_net._orbit_node.node.store.rules import Outage, next_outage, outage_grace

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit_net._orbit_node.node.parts import NodeParts
    from orbit_net._orbit_node.node.readiness import Readiness
    from orbit_net._orbit_node.node.store.guard import StoreGuard
    from orbit_net._orbit_node.node.store.rules import StoreClaim
    from orbit_net._transports.common.directory.call_channels import CallChannels
    from orbit_net.model import AddressableReference

_log: Final = logging.getLogger("orbit_net.node")

_BATCH: Final = 16
"""Deactivations per iteration of the event loop."""
_INTERVAL: Final = 1.0
"""Seconds between two observations of an outage. Each queries all peers."""


class StoreHost:
    """The part of a node that the store guard uses. It is built from the node's parts, which include the guard."""

    def __init__(self, parts: NodeParts, readiness: Readiness) -> None:
        self._parts = parts
        self._readiness = readiness
        self._router = parts.actor_parts.router
        self._has_joined = self._rejects_store = False
        self._outage = Outage()
        self._joined = Signal()

    def _durable_types(self) -> Collection[str]:
        registry = self._parts.actor_parts.registry
        return () if registry is None else registry.durable_types

    async def run(self, guard: StoreGuard) -> None:
        """Run the guard until cancelled."""
        watch_outages = partial(self.watch_outages, guard)
        await guard.run(HostActions(self.peer_stores, self.reload_actors, self.checked, watch_outages))

    def set_joined(self) -> None:
        """Record that the directory lists the other nodes."""
        self._has_joined = True
        self._joined.set()

    def offer_types(self) -> None:
        """Give the directory the actor types that may be placed on this node."""
        directory = self._parts.directory
        # A static directory has one list for all nodes.
        withdrawn = self._withdrawn() if isinstance(directory, JoinedDirectory) else ()
        directory.host([name for name in self._parts.actors.actors.addressable_types if name not in withdrawn])

    async def peer_stores(self) -> dict[str, StoreClaim | None]:
        """Return the stores of the peers that respond."""
        while not self._has_joined:
            await self._joined.wait()
        return await peer_stores(self._parts)

    async def reload_actors(self) -> None:
        """Deactivate the durable actors, so that their next calls load their records."""
        if (schemas := schemas_of(self._parts)) is not None:
            schemas.invalidate()
        await self._for_actors(self._durable_types(), self._parts.actors.actors.deactivate)

    async def _for_actors(self, types: Collection[str], action: Callable[[AddressableReference], None]) -> None:
        active = self._parts.actors.actors.active
        for index, reference in enumerate((one for one in active if one.addressable_type in types), 1):
            action(reference)
            if not index % _BATCH:
                await anyio.lowlevel.checkpoint()

    async def checked(self, *, withdraw: bool) -> None:
        """Update readiness. ``withdraw`` leaves all durable actors to the other nodes."""
        self._readiness.update()
        self._rejects_store = withdraw
        await self._update_withdrawn()

    # --- withdrawal ------------------------------------------------------------------------------

    async def watch_outages(self, guard: StoreGuard) -> None:
        """Leave durable actors to the peers while only they can reach the store, until cancelled."""
        while True:
            await anyio.sleep(_INTERVAL)
            if self._has_joined and _is_failing(guard):
                async with peer_channels(self._parts) as channels:
                    await self._follow_outage(guard, channels)

    async def _follow_outage(self, guard: StoreGuard, channels: CallChannels) -> None:
        grace = outage_grace(self._parts.config.state.timeout)
        while True:
            served, hosted = await self._peer_types(guard.claim.id, channels)
            now, is_failing = anyio.current_time(), _is_failing(guard)
            self._outage = next_outage(
                self._outage, now, is_failing=is_failing, served=served, hosted=hosted, grace=grace
            )
            await self._update_withdrawn()
            if self._outage == Outage():
                return
            await anyio.sleep(_INTERVAL)

    async def _peer_types(self, identity: str, channels: CallChannels) -> tuple[frozenset[str], frozenset[str]]:
        """Return the durable types that are hosted by a peer on which the store works, and those hosted by any peer."""
        stores, served, hosted = await store_reports(self._parts, channels), set[str](), set[str]()
        for peer, offered in hosted_types(self._parts.directory.nodes, self._parts.placement).items():
            if peer == self._parts.node_id:
                continue
            types = offered.intersection(self._durable_types())
            if (store := stores.get(peer)) is not None:
                types.difference_update(store.withdrawn_types)
                if store.health == "ok" and identity in ("", store.identity):
                    served |= types
            hosted |= types
        return frozenset(served), frozenset(hosted)

    def _withdrawn(self) -> frozenset[str]:
        return frozenset(self._durable_types()) if self._rejects_store else self._outage.withdrawn

    async def _update_withdrawn(self) -> None:
        parts, before, types = self._parts, self._router.withdrawn, self._withdrawn()
        if types == before:
            return
        assert parts.store.guard is not None
        self._router.withdrawn = parts.store.guard.health.withdrawn = types
        if added := types - before:
            text = "%s cannot use its state store, and leaves the actors of %s to the peers that can"
            _log.warning(text, parts.node_id, ", ".join(sorted(added)))
        if removed := before - types:
            _log.info("%s accepts actors of %s again", parts.node_id, ", ".join(sorted(removed)))
        if isinstance(parts.directory, JoinedDirectory):
            self.offer_types()
            await parts.directory.publish_types()
        await self._for_actors(added, parts.actor_parts.local.hand_over)


def _is_failing(guard: StoreGuard) -> bool:
    # Not ``unwritable``: an idle peer tests no writes, so its ``ok`` does not show that it could save.
    return guard.health.condition == "unavailable"
