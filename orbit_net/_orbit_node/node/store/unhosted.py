"""Finds and reports actor types that have state or reminders in the store, and that no node hosts.

The usual cause is a renamed or removed class, whose reminders then never fire.

A node looks for such types 5 s after it has joined, whenever the hosted types change, and every hour. While it shows
the warning, it looks every minute. Each search costs about one read per type, plus reading the tombstones of the types
that no node hosts.

The lack of a host might be temporary, as during a restart. So before it warns, a node waits up to two minutes for the
type's hosts to restart, or for the nodes in ``[peers]`` to start. With etcd and no ``[peers]``, the node cannot know
which nodes to expect, so it always waits for two minutes after its own start.
"""

from __future__ import annotations

import logging
import time
from math import inf
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote

import anyio

from orbit_net._actors.state.listing import LAST, is_tombstone
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._actors.state.store import StateStore
    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.node.directories import JoinedDirectory, PeerDirectory
    from orbit_net._orbit_node.node.members import Members
    from orbit_net._orbit_node.node.store.backend import NodeStore

_log: Final = logging.getLogger("orbit_net.node")

_WARNING: Final = (
    "no node hosts the actor type %s, which has %s in the state store: "
    "register its class, or if that was renamed, decorate it with @stored_as(%r)"
)
_POLL: Final = 5.0
"""Seconds between two checks of the cached directory, and before the first: a program may register types late."""
_GRACE: Final = 120.0
"""Seconds for which a missing node, or one that no longer hosts a type, is assumed to be starting."""
_RESCAN: Final = 3_600.0
"""Seconds between two scans of the store while the hosted types stay the same."""
_RETRY: Final = 60.0
"""Seconds until a scan is repeated that has failed, or has found a type."""
_PAGE: Final = 256


def _type_of(actor: str) -> str:
    return unquote(actor.partition("/")[0])


async def unhosted_types(store: StateStore, hosted: Collection[str]) -> set[str]:
    """Return the stored types that are not in ``hosted``, by a skip scan with about one read per type.

    Deleted actors of such a type are read in pages, since a later one may have state.

    The IDs ``Type/key`` are adjacent, but ``Type`` may be apart from them: ``Type.Other/key`` sorts in between.
    """
    found, after, limit = set[str](), "", 1
    # An edit of the store may leave an ID that is not even UTF-8. It must not make the scan repeat.
    while (page := await store.scan(after=after, limit=limit)) and page[0].actor > after:
        for record in page:
            after, name = record.actor, _type_of(record.actor)
            if after.startswith("#"):  # the runtime's own records
                after, limit = max(after, f"#{LAST}"), 1
                break
            if name not in hosted and is_tombstone(record):
                limit = _PAGE
                continue
            if name not in hosted:
                found.add(name)
            prefix, slash, _ = after.partition("/")
            after, limit = max(after, f"{prefix}/{LAST}") if slash else after, 1
            break
    return found


class UnhostedTypes:
    """Compares the store's types with the directory's: soon after the start, when the latter change, and hourly."""

    def __init__(
        self, config: NodeConfig, directory: PeerDirectory | JoinedDirectory, members: Members, store: NodeStore
    ) -> None:
        self._knows_members = config.directory.kind != "etcd" or bool(config.peers)
        self._directory = directory
        self._members = members
        self._store = store
        self._found: dict[str, str] = {}
        """The result of the last scan: what the store has of each type."""

    def warnings(self) -> list[str]:
        """Return a message for each type that the last scan found, and that is still not hosted."""
        hosted = self._hosted()
        return [_WARNING % (name, what, name) for name, what in self._found.items() if name not in hosted]

    def _hosted(self) -> set[str]:
        return {name for node in self._directory.nodes for name in node.capabilities.addressable_types}

    def _is_complete(self) -> bool:
        """Return whether all nodes of the cluster are known to be in the directory."""
        return self._knows_members and self._members.addresses().keys() <= {node.id for node in self._directory.nodes}

    async def run(self) -> None:
        """Check until cancelled."""
        last_hosted: dict[str, float] = {}
        scanned: set[str] = set()
        joined, next_scan = inf, 0.0
        while True:
            joined = inf if self._directory.trouble else min(joined, anyio.current_time())
            await anyio.sleep(_POLL)
            if joined == inf or self._directory.trouble:
                continue
            now = anyio.current_time()
            last_hosted |= dict.fromkeys(self._hosted(), now)
            hosted = {name for name, seen in last_hosted.items() if now - seen < _GRACE}
            if (hosted != scanned or now >= next_scan) and (self._is_complete() or now - joined >= _GRACE):
                scanned, next_scan = hosted, now + _RESCAN
                try:
                    await self._scan(hosted)
                    next_scan = now + (_RETRY if self._found else _RESCAN)
                except StorageError as error:
                    _log.debug("failed to check the state store for actor types that no node hosts: %s", error)
                    next_scan = now + _RETRY

    async def _scan(self, hosted: Collection[str]) -> None:
        store = await self._store.existing()
        if store is None or not (names := await unhosted_types(store, hosted)):
            self._found = {}
            return
        # Undelivered reminders stay at the start of the index, so only its first page is read.
        overdue = {_type_of(entry.actor) for entry in await store.due(int(time.time() * 1_000), limit=_PAGE)}
        found = {name: "overdue reminders" if name in overdue else "records" for name in sorted(names)}
        for name, what in found.items():
            if what != self._found.get(name):
                _log.warning(_WARNING, name, what, name)
        self._found = found
