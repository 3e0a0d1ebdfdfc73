"""Polls the nodes that have left a statically configured cluster, to detect their return."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING

import anyio

from orbit_net._cluster.actors.chain import free
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from random import Random

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._cluster.actors.announcement import Inquiry
    from orbit_net._cluster.directory.lookup import Lookup
    from orbit_net.client import BackoffPolicy
    from orbit_net.model import NodeId


class Departures:
    """Polls each departed node until it is active again or no longer listed.

    A returning node announces itself only to the running nodes on its own list, so clients and restarting nodes miss
    that. A directory with leases needs no polling. ``backoff`` gives the delays between queries.
    """

    def __init__(
        self, directory: Lookup, inquiry: Inquiry, backoff: BackoffPolicy, random: Random, tasks: Tasks
    ) -> None:
        self._directory = directory
        self._inquiry = inquiry
        self._backoff = backoff
        self._random = random
        self._tasks = tasks
        self._away: dict[NodeId, anyio.Event] = {}

    def see(self, node_id: NodeId, status: NodeStatus) -> None:
        """Record another node's new status. Does not wait."""
        if status is NodeStatus.ACTIVE:
            back = self._away.pop(node_id, None)
            if back is not None:
                back.set()
        elif node_id not in self._away and not self._directory.leased and self._directory.knows(node_id):
            self._away[node_id] = anyio.Event()
            with free():  # the caller may be an invocation
                self._tasks.start_soon(self._ask_until_back, node_id, self._away[node_id])

    async def _ask_until_back(self, node_id: NodeId, back: anyio.Event) -> None:
        for attempt in count(1):
            with anyio.move_on_after(self._backoff.delay(attempt, self._random)):
                await back.wait()
            if back.is_set():
                return
            if not self._directory.knows(node_id):
                del self._away[node_id]
                return
            await self._inquiry.look(node_id)

    def __repr__(self) -> str:
        return f"<Departures: {len(self._away)} nodes are away>"
