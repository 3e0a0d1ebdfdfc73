"""The connectivity states of gRPC channels, and waiting for them to change."""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable


@set_module("orbit_net.client")
class Connectivity(Enum):
    """The connectivity state of a channel or subchannel (gRPC's *connectivity-semantics-and-api*)."""

    IDLE = "idle"
    CONNECTING = "connecting"
    READY = "ready"
    TRANSIENT_FAILURE = "transient failure"
    SHUTDOWN = "shutdown"


class Changes:
    """Lets tasks wait for a change of the state that ``now`` returns. Waiters see only the latest state."""

    __slots__ = ("_changed", "_now")

    def __init__(self, now: Callable[[], Connectivity]) -> None:
        self._now = now
        self._changed = Signal()

    def notify(self) -> None:
        """Wake the waiters, because the state may have changed."""
        self._changed.set()

    async def wait(self, last: Connectivity) -> Connectivity:
        """Wait until the state differs from ``last``, and return it. Safe to cancel.

        Raises :class:`ConfigurationError` if both are SHUTDOWN.
        """
        while (state := self._now()) is last:
            if state is Connectivity.SHUTDOWN:
                raise ConfigurationError("the channel was closed: its state is SHUTDOWN and will not change")
            await self._changed.wait()
        return state

    async def watch(self) -> AsyncIterator[Connectivity]:
        """Yield the state now and after each change, up to SHUTDOWN."""
        last: Connectivity | None = None
        while last is not Connectivity.SHUTDOWN:
            last = self._now() if last is None else await self.wait(last)
            yield last
