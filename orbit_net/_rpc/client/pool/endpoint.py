"""One endpoint of a connection pool: its connections, circuit breaker and counters."""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.tasks import start_shared
from orbit_net._base.observe.topics import observed
from orbit_net._rpc.client.call_counters import CallStats
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.pool.breaker import CircuitBreaker
from orbit_net._rpc.client.pool.call_queue import CallQueue
from orbit_net._rpc.client.pool.stats import ConnectionStats, EndpointStats
from orbit_net._rpc.client.pool.traffic import EndpointTraffic
from orbit_net._rpc.client.subchannel import Subchannel, queue_of
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net._rpc.transport.sockets.redaction import without_credentials

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.client.channel import Channel
    from orbit_net._rpc.client.pool.breaker import BreakerPolicy, BreakerState
    from orbit_net._rpc.client.pool.config import TransportConfig
    from orbit_net._rpc.client.pool.pooled_connection import PooledCall
    from orbit_net._rpc.client.transport import PendingCall
    from orbit_net._rpc.transport.timers import Timers

_UNKNOWN_CAPACITY: Final = 100
"""The stream limit that is assumed until one connection knows it. Otherwise each early call would open a connection."""
MAX_AGE: Final = 3_600.0
"""Seconds after which a connection takes no new calls, so that DNS changes take effect."""
_log = logging.getLogger("orbit_net.client.pool.connection_pool")

MAX_UNUSED: Final = 600.0
"""Seconds after the last call at which probing stops: the endpoint may be gone for good."""
_SLACK: Final = 1.0
"""Seconds that a probe waits in addition to the connect timeout."""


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


class Member:
    """One connection of an endpoint: a channel that runs in the pool's task group, and its calls.

    ``active`` counts its calls, including waiting ones. ``pins`` counts calls that have moved to another member but
    still need this one, for its retry state or for a hedged attempt.
    """

    __slots__ = ("active", "channel", "created", "pins", "scope", "streams", "tally")

    def __init__(self, channel: Channel, now: float) -> None:
        self.channel = channel
        self.streams = queue_of(channel.transport) if isinstance(channel.transport, Subchannel) else channel.transport
        self.created = now
        self.tally = channel.tally = CallStats(now)
        self.active = self.pins = 0
        self.scope = anyio.CancelScope()

    async def run(self) -> None:
        """Run the channel's background work until the member is closed."""
        with self.scope:
            await self.channel.run()

    def capacity(self) -> int | None:
        """Return the connection's limit on concurrent streams; None until the server's SETTINGS arrive."""
        return self.channel.transport.capacity

    def close(self) -> None:
        """Close the connection."""
        self.channel.close()
        self.scope.cancel()

    def stats(self) -> ConnectionStats:
        """Return a snapshot of the connection's statistics."""
        tally = self.tally
        return ConnectionStats(
            self.created, tally.last_used, self.active, tally.started, tally.errors, tally.latency * 1_000
        )


class Endpoint:
    """The connections to one endpoint. ``members`` is ordered oldest first."""

    def __init__(self, name: str, context: PoolContext) -> None:
        self.name = name
        self.context = context
        self.members: list[Member] = []
        self.tally = CallStats(context.clock())
        self.traffic = EndpointTraffic()
        self.queue = CallQueue(self)
        self.probes: dict[PooledCall, PendingCall] = {}
        """The streaming calls that hold a probe slot of the half-open circuit, with their latest attempts."""
        self.breaker = (
            None if context.breaker is None else CircuitBreaker(context.breaker, partial(_on_breaker_change, name))
        )
        self._prober: Prober | None = None
        if self.breaker is not None:
            self._prober = Prober(self.breaker, self._next, context.clock, context.config.connect_timeout)

    def ready(self) -> None:
        """Ensure that there is at least one channel. The first call connects it."""
        if not self.members:
            self.open()

    def _next(self) -> Channel | None:
        """Return the channel that the next call would use, for probing; None if the pool is closed."""
        # A channel opened after the pool is closed would leak.
        return None if self.context.is_closed() else self.take().channel

    def begin(self, now: float) -> int | None:
        """Return a circuit breaker ticket, or None if the breaker rejects the call."""
        assert self.breaker is not None
        assert self._prober is not None
        self._prober.wanted_at = now
        if self.probes:
            self._check_probes()
        return self.breaker.begin(now)

    def _check_probes(self) -> None:
        """Count the probes whose response has arrived, but has not been read by the application."""
        for probe, attempt in list(self.probes.items()):
            probe.check_response(attempt.stream)

    def failed(self, ticket: int, now: float) -> None:
        """Record a call that got no response. If the circuit opens, start probing in the background."""
        assert self.breaker is not None
        assert self._prober is not None
        self.breaker.failed(ticket, now)
        if self.breaker.isolated(now) is not None and not self.context.is_closed():
            self._prober.begin(self.context.tasks)

    def usable(self) -> list[Member]:
        """Return the members that have not expired.

        An expired one takes no calls and does not count toward the limit, or a long-lived stream could block its
        replacement.
        """
        members, now = self.members, self.context.clock()
        if members and now - members[0].created >= MAX_AGE:  # the oldest is the first to expire
            self.clean_up(inf)
            return [member for member in members if now - member.created < MAX_AGE]
        return members

    def take(self) -> Member:
        """Return the connection for a call that starts now. The queue moves the call if it would have to wait there.

        That is the first one with a free stream, so that later ones go idle. If all are full the call gets a new one,
        up to the limit, and then counts on the least loaded.
        """
        usable = self.usable()
        capacity = _UNKNOWN_CAPACITY
        for chosen in usable:
            if (known := chosen.capacity()) is not None:  # a new connection probably has the limit of the one before it
                capacity = known
            if chosen.active < capacity:
                break
        else:
            if len(usable) < self.context.config.max_connections_per_endpoint:
                return self.open()
            chosen = min(usable, key=lambda member: member.active)
        if observed.connections is not None:
            self._emit(reused=1)
        return chosen

    def clean_up(self, max_idle: float) -> int:
        """Close the connections without calls that have expired or been idle for ``max_idle``. Return their number."""
        now = self.context.clock()
        unused = [
            member
            for member in self.members
            if not (member.active or member.pins)
            and (now - member.created >= MAX_AGE or now - member.tally.last_used >= max_idle)
        ]
        for member in unused:
            self.members.remove(member)
        for member in unused:  # closing one serves the queue, which must not see the others
            member.close()
        if observed.connections is not None:
            self._emit(closed=len(unused))
        return len(unused)

    def _emit(self, **counts: int) -> None:
        from orbit_net._rpc.client.state_stats import emit_pool  # noqa: PLC0415 - lazy import

        emit_pool(without_credentials(self.name), **counts)

    def open(self) -> Member:
        """Add a member, which is not connected yet."""
        context = self.context
        channel = context.make_channel(self.name)
        # A call may be created on one member and run on another, so its timers must outlive both.
        channel.context = replace(channel.context, timers=context.timers)
        member = Member(channel, context.clock())
        member.streams.on_capacity = self.queue.serve
        channel.attach(context.tasks)
        self.members.append(member)
        start_shared(context.tasks, member.run)
        if observed.connections is not None:
            self._emit(opened=1)
        return member

    def evictable(self, max_age: float) -> bool:
        """Return whether the endpoint has no connections and has been unused for ``max_age`` seconds."""
        return not self.members and self.context.clock() - self.tally.last_used >= max_age

    async def close(self) -> None:
        """Close all connections and wait for them to end."""
        # Close them all first, so that they drain concurrently.
        for member in self.members:
            member.channel.close()
        if observed.connections is not None:
            self._emit(closed=len(self.members))
        for member in self.members:
            await member.channel.transport.wait_idle()

    def stats(self) -> EndpointStats:
        """Return a snapshot of the endpoint's statistics."""
        self._check_probes()
        tally, breaker, traffic = self.tally, self.breaker, self.traffic
        return EndpointStats(
            total_requests=tally.started,
            total_errors=tally.errors,
            average_latency_ms=tally.latency * 1_000,
            connections=tuple(member.stats() for member in self.members),
            breaker=None if breaker is None else breaker.state,
            error_rate=traffic.error_rate(self.context.clock()),
            request_sizes=traffic.request_sizes,
            response_sizes=traffic.response_sizes,
        )

    def __repr__(self) -> str:
        busy = sum(member.active > 0 for member in self.members)
        connections = f"[Connections: {busy} busy, {len(self.members) - busy} idle]"
        return f"<Endpoint {without_credentials(self.name)} {connections}, {self.breaker!r}>"


def _on_breaker_change(name: str, before: BreakerState, after: BreakerState) -> None:
    if observed.connections is not None:
        from orbit_net._rpc.client.state_stats import emit_breaker  # noqa: PLC0415 - lazy import

        emit_breaker(without_credentials(name), before, after)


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
            start_shared(tasks, self._run)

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
