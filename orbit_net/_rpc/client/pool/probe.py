"""Probes a pooled endpoint in the background while its circuit breaker is open, so that no real call has to test it."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.deadline import inherited_deadline

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.channel import Channel
    from orbit_net._rpc.client.pool.breaker import CircuitBreaker


_log = logging.getLogger("orbit_net.client.pool.connection_pool")

MAX_UNUSED: Final = 600.0
"""Seconds after the last call at which probing stops: the endpoint may be gone for good."""
_SLACK: Final = 1.0
"""Seconds that a probe waits in addition to the connect timeout."""


class Prober:
    """Connects to an endpoint each time its isolation ends, until that succeeds or the endpoint is unused.

    Success only leaves the circuit half-open; calls must close it.
    """

    def __init__(
        self, breaker: CircuitBreaker, channel: Callable[[], Channel | None], clock: Callable[[], float], limit: float
    ) -> None:
        self.wanted_at = clock()
        """The time of the last call, whether or not the breaker allowed it."""
        self._breaker = breaker
        self._channel = channel
        self._clock = clock
        self._limit = limit + _SLACK
        self._runs = False

    def begin(self, tasks: Tasks) -> None:
        """Start probing while the circuit is open, unless already doing so. Does not block."""
        if not self._runs:
            self._runs = True
            tasks.start_soon(self._run)

    async def _run(self) -> None:
        # This task inherited the context of the failed call, whose deadline must not apply.
        inherited_deadline.set(None)
        try:
            while (wait := self._breaker.isolated(self._clock())) is not None:
                await anyio.sleep(wait)
                began = self._clock()
                if began - self.wanted_at > MAX_UNUSED:
                    return
                ticket = self._breaker.begin(began)
                channel = None if ticket is None else self._channel()
                if ticket is None or channel is None:
                    continue
                # Not succeeded(): accepting a connection does not prove that calls work.
                if await self._reaches(channel):
                    _log.info("%s is reachable again", channel.target)
                    self._breaker.abandoned(ticket)
                else:
                    self._breaker.failed(ticket, began)
        finally:
            self._runs = False

    async def _reaches(self, channel: Channel) -> bool:
        channel.connect_now()
        state = channel.state
        with anyio.move_on_after(self._limit):
            while state in (Connectivity.IDLE, Connectivity.CONNECTING):
                state = await channel.wait_for_state_change(state)
        return state is Connectivity.READY

    def __repr__(self) -> str:
        return f"<Prober {'running' if self._runs else 'idle'}>"
