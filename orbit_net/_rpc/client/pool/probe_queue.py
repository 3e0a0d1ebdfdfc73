"""The calls that wait beside the probes of a half-open circuit breaker.

A half-open breaker allows few concurrent calls. The peer is probably back, so the other calls wait here in FIFO order,
within their own timeouts. Each successful probe lets more of them start, and a failed one rejects them all.

A probe may also have no result for a long time, and the reason decides what is right:

==================================== =================================================================================
The probe has no result, because…    The other calls
==================================== =================================================================================
only that call is slow or hung       start as further probes, one every ``_INTERVAL``
the peer is black-holed or frozen    are rejected, except while the probe is so new that it may still be connecting
all handlers of the peer are hung    cannot be told from slow ones at first. Once the breaker is stalled, new calls
                                     are rejected as in the row above
==================================== =================================================================================
"""

from __future__ import annotations

from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.client.pool.breaker import BreakerState

if TYPE_CHECKING:
    from orbit_net._rpc.client.pool.breaker import CircuitBreaker
    from orbit_net._rpc.client.pool.endpoint import Endpoint
    from orbit_net._rpc.client.pool.pooled_connection import PooledCall
    from orbit_net._rpc.client.transport import PendingCall
    from orbit_net._rpc.transport.timers import Timer

_INTERVAL: Final = 0.25
"""Seconds between further probes: more than a usual call takes, and less than a usual timeout."""


class ProbeQueue:
    """Gives the waiting calls of ``endpoint`` their tickets of ``breaker``. No method blocks.

    Invariant: the timer runs exactly while ``waiting`` is not empty.
    """

    __slots__ = ("_breaker", "_endpoint", "_timer", "waiting")

    def __init__(self, endpoint: Endpoint, breaker: CircuitBreaker) -> None:
        self.waiting: OrderedDict[PendingCall, PooledCall] = OrderedDict()
        self._endpoint = endpoint
        self._breaker = breaker
        self._timer: Timer | None = None

    def accepts(self, now: float, *, is_for_actor: bool) -> bool:
        """Return whether a new call that got no ticket waits. Otherwise it is rejected."""
        breaker = self._breaker
        if breaker.state is not BreakerState.HALF_OPEN:
            return False
        if breaker.has_new_probe(now):
            return True
        return self._is_peer_up and (is_for_actor or not breaker.is_stalled(now))

    @property
    def _is_peer_up(self) -> bool:
        return self._endpoint.liveness.is_responsive and not self._endpoint.is_reconnecting

    def add(self, owner: PooledCall, call: PendingCall) -> None:
        """Queue an attempt of ``owner``. The breaker may have changed since the call started."""
        self.waiting[call] = owner
        self.serve()

    def withdraw(self, call: PendingCall) -> None:
        """Remove ``call``, if it is queued."""
        self.waiting.pop(call, None)
        self._set_timer()

    def serve(self) -> None:
        """Start calls while the breaker has tickets, or reject them all if it is open or the pool is closed."""
        endpoint = self._endpoint
        while self.waiting:
            if endpoint.context.is_closed():
                self._reject_first("the connection pool is closed")
            elif self._breaker.state is BreakerState.OPEN:
                self._reject_first(endpoint.rejection)
            elif endpoint.is_reconnecting or (ticket := self._breaker.begin(endpoint.context.clock())) is None:
                break
            else:
                self._start_first(ticket)
        self._set_timer()

    def expire(self) -> None:
        """Handle probes that have had no result for an interval. Called by the timer."""
        self._timer = None
        endpoint = self._endpoint
        endpoint.check_probes()
        now = endpoint.context.clock()
        if self.waiting and self._is_peer_up:
            self._start_first(self._breaker.add_probe(now))
        elif not self._breaker.has_new_probe(now):
            while self.waiting:
                self._reject_first(endpoint.rejection)
        self._set_timer()

    def _start_first(self, ticket: int) -> None:
        call, owner = self.waiting.popitem(last=False)
        owner.admit(call, ticket)

    def _reject_first(self, reason: str) -> None:
        call, owner = self.waiting.popitem(last=False)
        owner.reject(call, reason)

    def _set_timer(self) -> None:
        timers = self._endpoint.context.timers
        if self.waiting and self._timer is None:
            self._timer = timers.add(timers.now() + _INTERVAL, self)
        elif not self.waiting and self._timer is not None:
            timers.cancel(self._timer)
            self._timer = None
