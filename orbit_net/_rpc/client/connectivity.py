"""The states of a connection, and those who wait for them to change."""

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
    """The states of gRPC's *connectivity-semantics-and-api*."""

    IDLE = "idle"
    CONNECTING = "connecting"
    READY = "ready"
    TRANSIENT_FAILURE = "transient failure"
    SHUTDOWN = "shutdown"


class Changes:
    """Wakes whoever waits for another state; ``now`` tells the state of the moment.

    A waiter sees the latest state, never a backlog: what came and went while it was busy it does not see.
    """

    __slots__ = ("_changed", "_now")

    def __init__(self, now: Callable[[], Connectivity]) -> None:
        self._now = now
        self._changed = Signal()

    def notify(self) -> None:
        """Take notice that the state may be another one."""
        self._changed.set()

    async def wait(self, last: Connectivity) -> Connectivity:
        """Return the state as soon as it is not ``last``. Cancellation: nothing is lost.

        Raises :class:`ConfigurationError` where it is SHUTDOWN and will stay so.
        """
        while (state := self._now()) is last:
            if state is Connectivity.SHUTDOWN:
                raise ConfigurationError("the channel was closed: its state is SHUTDOWN and does not change any more")
            await self._changed.wait()
        return state

    async def watch(self) -> AsyncIterator[Connectivity]:
        """Yield the state now and after each change, up to SHUTDOWN."""
        last: Connectivity | None = None
        while last is not Connectivity.SHUTDOWN:
            # The first state is given without waiting: who watches has to begin somewhere.
            last = self._now() if last is None else await self.wait(last)
            yield last
