"""The settings and state that a connection pool shares with all its endpoints."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.call_counters import CallStats
    from orbit_net._rpc.client.channel import Channel
    from orbit_net._rpc.client.pool.breaker import BreakerPolicy
    from orbit_net._rpc.client.pool.config import TransportConfig
    from orbit_net._rpc.transport.timers import Timers


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolContext:
    """The state that all endpoints of a pool share.

    ``tally`` counts the calls of the whole pool. Channels from ``make_channel`` run in ``tasks`` until ``is_closed``.
    """

    config: TransportConfig
    breaker: BreakerPolicy | None
    tally: CallStats
    clock: Callable[[], float]
    timers: Timers
    tasks: Tasks
    make_channel: Callable[[str], Channel]
    is_closed: Callable[[], bool]
