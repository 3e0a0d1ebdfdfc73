"""One endpoint of a pool: its connections, its circuit breaker and its counts."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._rpc.client.call_counters import CallStats
from orbit_net._rpc.client.pool.breaker import CircuitBreaker
from orbit_net._rpc.client.pool.plan import Standing, plan
from orbit_net._rpc.client.pool.probe import Prober
from orbit_net._rpc.client.pool.stats import ConnectionStats, EndpointStats
from orbit_net._rpc.client.pool.traffic import EndpointTraffic
from orbit_net._rpc.transport.redaction import without_credentials

if TYPE_CHECKING:
    from orbit_net._rpc.client.channel import Channel
    from orbit_net._rpc.client.pool.breaker import BreakerState
    from orbit_net._rpc.client.pool.context import PoolContext


_UNKNOWN_CAPACITY: Final = 100
"""How many calls a server is assumed to take at a time until it has said so, as clients of gRPC do."""
MAX_AGE: Final = 3_600.0
"""Seconds after which a connection takes no more calls: a name may mean another machine by then."""


class Member:
    """One connection of an endpoint: a channel that runs in the pool's task group, and its calls."""

    __slots__ = ("active", "channel", "created", "scope", "tally")

    def __init__(self, channel: Channel, now: float) -> None:
        self.channel = channel
        self.created = now
        self.tally = channel.tally = CallStats(now)
        self.active = 0
        self.scope = anyio.CancelScope()

    async def run(self) -> None:
        """Run what the channel does in the background until the member is closed."""
        with self.scope:
            await self.channel.run()

    def standing(self) -> Standing:
        """Return what the pool decides by."""
        capacity = self.channel.transport.capacity
        # Before the first SETTINGS: with none assumed, each of the first calls would open a connection of its own.
        capacity = _UNKNOWN_CAPACITY if capacity is None else capacity
        return Standing(self.active, capacity, self.created, self.tally.last_used)

    def close(self) -> None:
        """End the connection."""
        self.channel.close()
        self.scope.cancel()

    def stats(self) -> ConnectionStats:
        """Return the counts of this moment."""
        tally = self.tally
        return ConnectionStats(
            self.created, tally.last_used, self.active, tally.started, tally.errors, tally.latency * 1_000
        )


class Endpoint:
    """The connections to one endpoint. ``members`` are in the order of their opening."""

    def __init__(self, name: str, context: PoolContext) -> None:
        self.name = name
        self.context = context
        self.members: list[Member] = []
        self.tally = CallStats(context.clock())
        self.traffic = EndpointTraffic()
        self.breaker = None if context.breaker is None else CircuitBreaker(context.breaker, partial(_moved, name))
        self._prober: Prober | None = None
        if self.breaker is not None:
            self._prober = Prober(self.breaker, self._next, context.clock, context.config.connect_timeout)

    def ready(self) -> None:
        """Have at least one connection; opening it is left to the first call."""
        if not self.members:
            self._open()

    def _next(self) -> Channel | None:
        """Return the channel that the next call will take, to try the endpoint by; None when the pool is closed."""
        # The prober may wake after that, and nobody would close what it opens.
        return None if self.context.is_closed() else self.take().channel

    def begin(self, now: float) -> int | None:
        """Return the ticket of a call that may begin, or None while the circuit is open."""
        assert self.breaker is not None
        assert self._prober is not None
        self._prober.wanted_at = now
        return self.breaker.begin(now)

    def failed(self, ticket: int, now: float) -> None:
        """Count a call without an answer; one too many, and the endpoint is looked for in the background."""
        assert self.breaker is not None
        assert self._prober is not None
        self.breaker.failed(ticket, now)
        if self.breaker.isolated(now) is not None and not self.context.is_closed():
            self._prober.begin(self.context.tasks)

    def take(self) -> Member:
        """Return the connection for one more call, after opening and closing what the plan says."""
        decided = self._plan(call=True)
        assert decided is not None
        return decided

    def clean_up(self, max_idle: float) -> int:
        """Close what is idle or old; return how many connections that were."""
        before = len(self.members)
        self._plan(max_idle=max_idle)
        return before - len(self.members)

    def _plan(self, *, max_idle: float | None = None, call: bool = False) -> Member | None:
        members = self.members
        before = len(members)
        decided = plan(
            [member.standing() for member in members],
            self.context.clock(),
            limit=self.context.config.max_connections_per_endpoint,
            max_age=MAX_AGE,
            max_idle=max_idle,
            call=call,
        )
        # The plan speaks of positions: the new member comes last, and those that go are taken out from behind.
        chosen = None
        if decided.use is not None:
            chosen = members[decided.use] if decided.use < before else self._open()
        for number in reversed(decided.close):
            members.pop(number).close()
        if observed.connections is not None:
            self._tell(reused=int(decided.use is not None and decided.use < before), closed=len(decided.close))
        return chosen

    def _tell(self, **counts: int) -> None:
        from orbit_net._rpc.client.state_stats import tell_pool  # noqa: PLC0415 - few observe

        tell_pool(without_credentials(self.name), **counts)

    def _open(self) -> Member:
        context = self.context
        channel = context.make_channel(self.name)
        channel.attach(context.tasks)
        member = Member(channel, context.clock())
        self.members.append(member)
        context.tasks.start_soon(member.run)
        if observed.connections is not None:
            self._tell(opened=1)
        return member

    def forgettable(self, max_age: float) -> bool:
        """Whether nothing here is of use any more."""
        return not self.members and self.context.clock() - self.tally.last_used >= max_age

    async def close(self) -> None:
        """End all connections and wait for that."""
        # All are told first, and end at the same time.
        for member in self.members:
            member.channel.close()
        if observed.connections is not None:
            self._tell(closed=len(self.members))
        for member in self.members:
            await member.channel.transport.wait_idle()

    def stats(self) -> EndpointStats:
        """Return the counts of this moment."""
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


def _moved(name: str, before: BreakerState, after: BreakerState) -> None:
    if observed.connections is not None:
        from orbit_net._rpc.client.state_stats import tell_breaker  # noqa: PLC0415 - few observe

        tell_breaker(without_credentials(name), before, after)
