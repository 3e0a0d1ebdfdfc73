"""Sets an embedded node's health name ``readiness`` by its parts."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel

from orbit_net.errors import OrbitError
from orbit_net.health import ServingStatus

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._node.part import Part, Supervisor
    from orbit_net.health import HealthRegistry

_READINESS: Final = "readiness"


class Readiness:
    """The readiness of a node with these ``parts``. ``is_stopping`` is true from the start of its shutdown."""

    def __init__(self, health: HealthRegistry, parts: Sequence[Part]) -> None:
        self.is_stopping = False
        self._health = health
        self._parts = parts
        self._becoming_ready: anyio.CancelScope | None = None
        health.set(_READINESS, ServingStatus.NOT_SERVING)

    def is_ready(self) -> bool:
        """Return whether the name is SERVING."""
        return self._health.get(_READINESS) is ServingStatus.SERVING

    def start(self, supervisor: Supervisor) -> None:
        """Follow the parts from now on."""
        watched = next((part for part in self._parts if part.can_become_unready), None)
        if watched is None:
            self._health.set(_READINESS, ServingStatus.SERVING)
        else:
            supervisor.tasks.start_soon(self._follow, watched)

    async def _follow(self, watched: Part) -> None:
        with suppress(OrbitError):  # a part has stopped, which another task reports
            while True:
                with anyio.CancelScope() as self._becoming_ready:
                    await self._become_ready()
                await watched.wait_unready()
                self._health.set(_READINESS, ServingStatus.NOT_SERVING)

    async def _become_ready(self) -> None:
        await anyio.lowlevel.checkpoint()
        for part in self._parts:
            await part.wait_ready()
        self._health.set(_READINESS, ServingStatus.SERVING)

    async def wait(self) -> None:
        """Wait until all parts are ready, and have done what the program will need next."""
        await self._become_ready()
        if self._becoming_ready is not None:  # that task must now watch for the end of the readiness
            self._becoming_ready.cancel()
        for part in self._parts:
            await part.advance()

    async def step_aside(self) -> None:
        """Prepare to stop listening: send new clients elsewhere, and spare the peers an election."""
        self.is_stopping = True
        self._health.shut_down()
        for part in self._parts:
            await part.step_aside()
