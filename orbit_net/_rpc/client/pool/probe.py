"""Looks in the background whether an endpoint that is left alone is back, so that no caller has to be the first."""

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

INTEREST: Final = 600.0
"""Seconds after the last call from which on nobody asks about an endpoint any more: it may be gone for good."""
_SLACK: Final = 1.0
"""Seconds beyond the time for a connection, within which an attempt has ended by itself."""


class Prober:
    """Connects to an endpoint whenever its isolation is over, until somebody answers or nobody wants to know.

    A connection ends the isolation and no more: the next call is the first of those that come back by degrees.
    """

    def __init__(
        self, breaker: CircuitBreaker, channel: Callable[[], Channel | None], clock: Callable[[], float], limit: float
    ) -> None:
        self.wanted_at = clock()
        """When a call was last made, whether or not it was let through."""
        self._breaker = breaker
        self._channel = channel
        self._clock = clock
        self._limit = limit + _SLACK
        self._runs = False

    def begin(self, tasks: Tasks) -> None:
        """Look, for as long as the circuit is open; no effect while that is done already. Does not block."""
        if not self._runs:
            self._runs = True
            tasks.start_soon(self._run)

    async def _run(self) -> None:
        # The task has the context of the call whose failure began it, and what it
        # does is not bound by that one's deadline.
        inherited_deadline.set(None)
        try:
            while (wait := self._breaker.isolated(self._clock())) is not None:
                await anyio.sleep(wait)
                began = self._clock()
                if began - self.wanted_at > INTEREST:
                    return
                ticket = self._breaker.begin(began)
                channel = None if ticket is None else self._channel()
                if ticket is None or channel is None:
                    continue
                # Not ``succeeded``: to take a connection is no answer to a call.
                if await self._reaches(channel):
                    _log.info("%s answers again", channel.target)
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
        return f"<Prober {'at work' if self._runs else 'at rest'}>"
