"""The timers of one connection: keepalive, idle time, maximum age, peer timeouts and shutdown.

Some timers detect a dead or stalled peer. They restart whenever there is progress, so they do not end a transfer that
is slow but moving. Progress means that the peer has sent something, or that :class:`Delivery` has seen our own bytes
advance towards the peer.

Progress does not extend a connection's maximum age, or the grace period of a closing connection. When the grace period
ends, the connection is closed even if a transfer is still making progress.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend, wake_time
from orbit_net._base.public import set_module
from orbit_net._rpc.http2.connection_age import ConnectionAge, ConnectionAgeSettings
from orbit_net._rpc.http2.keepalive import (
    Keepalive,
    KeepaliveAction,
    KeepalivePacer,
    KeepaliveSettings,
    LimitedKeepalive,
    PacedKeepalive,
    PingLimiter,
)
from orbit_net._rpc.http2.peer_timeouts import PeerTimeouts, PeerTimeoutSettings
from orbit_net._rpc.http2.progress import confirm_reading

if TYPE_CHECKING:
    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._rpc.http2.keepalive import ServerKeepaliveSettings
    from orbit_net._rpc.http2.peer_timeouts import StallBudget
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.delivery import Delivery


_KEEPALIVE_PING: Final = b"orbitliv"
_STALL_PING: Final = b"orbitstl"
_DRAIN_ACK_TIMEOUT: Final = 5.0
"""Seconds to wait for the PING acknowledgement between the two GOAWAYs of a drain."""
_MAX_DRAIN_ACK: Final = 60.0
"""The most seconds to wait for it behind a transfer, during which a client could keep starting calls."""
_DELIVERY: Final = 20.0
"""Seconds without progress after which a drained connection abandons the responses that are on their way."""
_LAST_FRAMES: Final = 256
"""A backlog of up to this many bytes may be only the GOAWAYs and the PING of a drain."""
_MIN_POLL: Final = 0.25
"""Seconds between checks during a transfer. After it, the interval grows."""
_QUIET_ITERATIONS: Final = 5
"""Loop iterations without I/O after which the socket counts as empty. Data needs a few to reach the reader."""
_MAX_ITERATIONS: Final = 100
"""The most loop iterations to wait for a peer that never pauses."""
_FLUSH: Final = 5.0
"""Seconds allowed for flushing the last frames."""
_LINGER: Final = 1.0
"""Seconds that a closing connection keeps reading. Closing with unread data would send a TCP reset."""
_DORMANT_AFTER: Final = 5.0
"""Seconds without calls or traffic after which a connection becomes dormant."""
_FROZEN: Final = 1.0
"""Seconds by which the timers must be late for the process to count as having been frozen."""
_NEVER: Final = float("inf")


@set_module("orbit_net.net")
@dataclass(frozen=True, slots=True)
class UpkeepSettings:
    """The keepalive, idle, maximum age and timeout settings of one HTTP/2 connection.

    They are derived from ``ChannelSettings`` or ``ServerSettings``.
    """

    keepalive: KeepaliveSettings | ServerKeepaliveSettings = field(default_factory=KeepaliveSettings)
    life: ConnectionAgeSettings = field(default_factory=ConnectionAgeSettings)
    patience: PeerTimeoutSettings = field(default_factory=PeerTimeoutSettings)
    adaptive_window: bool = False


class ConnectionTimers:
    """Runs the sans-IO timer policies of :mod:`orbit_net._rpc.http2` for the connection that owns it.

    While ``dormant``, no peer timeout is pending and only age and keepalive are due, so the connection must call
    :meth:`nudge` on the next call or read. On asyncio a dormant connection also stops its timer and writer tasks, which
    saves a fifth of its memory. If ``counts_idle`` is set, it must call :meth:`on_idle` when its last call ends.
    While ``is_catching_up``, a channel starts no call on it.
    """

    def __init__(
        self,
        connection: Connection,
        settings: UpkeepSettings,
        delivery: Delivery,
        stalls: StallBudget,
        *,
        born: float,
        chance: float,
    ) -> None:
        wire, keepalive = connection.wire, settings.keepalive
        without_calls = not wire.client or bool(keepalive.permit_without_calls)
        self.dormant = self.is_catching_up = False
        self.counts_idle = settings.life.max_idle is not None
        self._last_call_at = born
        self._connection = connection
        self._wire = wire
        self._keepalive = Keepalive(keepalive.interval, keepalive.timeout, without_calls=without_calls)
        self._ping_interval = keepalive.interval
        self._pacer = KeepalivePacer(self._keepalive, keepalive) if isinstance(keepalive, PacedKeepalive) else None
        self._limiter = PingLimiter(keepalive) if isinstance(keepalive, LimitedKeepalive) else None
        self._age = ConnectionAge(settings.life, born=born, chance=chance)
        self._peer_timeouts = PeerTimeouts(wire, settings.patience, born=born, budget=stalls)
        self.delivery = delivery
        self._stalls = stalls
        self._user_timeout = keepalive.timeout if keepalive.interval < _NEVER and delivery.is_tcp else _NEVER
        self._transfer_at = self._pinged_at = self._late_ping_at = -_NEVER
        self._drain_began = _NEVER
        self._is_hurried = wire.client
        self._idle_since: float | None = born
        self._drain_due = _NEVER
        self._end_due = _NEVER
        self._patience = settings.patience
        self._writes = 0
        self._writing_since = born
        self._nudged: Wakeup | None = None
        self._was_nudged = False
        self._due_at: float | None = None
        self._is_resting = False
        self._alarm: Any = None

    async def run(self) -> None:
        """Run the timers until cancelled, or until the connection goes dormant on asyncio."""
        here = current_backend()
        due, new_wakeup = self._due_at, here.new_wakeup
        if due is None:
            due = self._due(self._last_call_at, calls=False)
        else:
            # An eager task would otherwise run inside the call or read that woke it.
            await anyio.lowlevel.checkpoint()
        while True:
            # Create the event first: act() itself may cause a nudge, when it ends a stream and a queued call opens one.
            nudged = self._nudged = new_wakeup()
            if self.is_catching_up or anyio.current_time() >= due:
                await self._catch_up()
            self._was_nudged = False
            now = anyio.current_time()
            due = self._due_at = wake_time(self.act(now), now)
            if self.is_catching_up and self._alive_at >= self._late_ping_at:
                self.is_catching_up = False
                self._connection.notify_owner()
            if self.dormant and self._connection.lives and not self._was_nudged and here.call_at is not None:
                self._is_resting = True
                self._alarm = here.call_at(due, self.nudge) if due < _NEVER else None
                self._connection.rest()
                return
            with anyio.CancelScope(deadline=due):
                await nudged.wait()

    async def _catch_up(self) -> None:
        """Let the reader and writer catch up before a timeout is blamed on the peer.

        After the loop was blocked or the machine slept, deadlines have expired although a ping's acknowledgement may be
        waiting in the socket, or a GOAWAY in our queue.
        """
        guard, writer, quiet = self._wire.guard, self._connection.writer, 0
        for _ in range(_MAX_ITERATIONS):
            before = guard.now, writer.writes
            await anyio.lowlevel.checkpoint()
            quiet = quiet + 1 if (guard.now, writer.writes) == before else 0
            if quiet == _QUIET_ITERATIONS:
                return

    def lateness(self, now: float) -> float:
        """Return the seconds since the timers fell due; negative if they have not."""
        return -_NEVER if self._due_at is None else now - self._due_at

    def add_suspension(self, seconds: float) -> None:
        """Count time that the event loop's clock has missed towards the idle timeout and keepalive."""
        self._last_call_at -= seconds
        self._wire.guard.now -= seconds
        if self._due_at is not None:
            self._due_at -= seconds

    def catch_up_soon(self) -> None:
        """Set ``is_catching_up`` until pending input and due timers have taken effect."""
        self.is_catching_up = True
        self.nudge()

    def nudge(self) -> None:
        """Check the timers now, because the connection's state has changed."""
        self._was_nudged = True
        if self._is_resting and self._connection.tasks is not None:
            self.stop()
            self._connection.tasks.begin(self.run)
        elif self._nudged is not None:
            self._nudged.set()

    def stop(self) -> None:
        """Cancel the scheduled wake-up of a dormant connection."""
        self._is_resting = False
        if self._alarm is not None:
            self._alarm.cancel()
            self._alarm = None

    def close(self) -> None:
        """Stop for good, because the connection has closed."""
        self.stop()
        self._stalls.release(self)
        self._stalls.release(self._peer_timeouts)

    def hurry(self) -> None:
        """Stop waiting for responses to be delivered, because a grace period has ended."""
        if not self._is_hurried:
            self._is_hurried = True
            self.nudge()

    def on_transfer(self, now: float) -> None:
        """Note that data arrives in bulk, so that a reader may fall behind."""
        self._transfer_at = now
        if self._due_at is not None and self._due_at > now + 2 * _MIN_POLL:
            self.nudge()

    def on_idle(self) -> None:
        """Record when the last call ended, which may be long after the last read or timer check."""
        try:
            self._last_call_at = anyio.current_time()
        except RuntimeError:  # called by the garbage collector, outside an event loop
            self._last_call_at = self._wire.guard.now

    def act(self, now: float) -> float:
        """Perform whatever is due at ``now``, and return the next due time."""
        connection, delivery, writer = self._connection, self.delivery, self._connection.writer
        has_advanced = delivery.sample(now)
        # On a dormant connection, the current write started after it woke.
        if has_advanced or writer.idle or writer.writes != self._writes or self.dormant:
            self._writes, self._writing_since = writer.writes, now
        is_silent = now >= self._wire.guard.now + _DORMANT_AFTER
        delivery.limit(self._user_timeout, now, is_quiet=is_silent)
        if not connection.lives:
            return self._finish(now)
        calls = connection.open_streams > 0
        self._idle_since = None if calls else self._last_call_at
        if confirm_reading(self._wire) or (has_advanced and delivery.backlog > _LAST_FRAMES):
            self._transfer_at = now
        timeouts = self._peer_timeouts
        connection.dispatch(timeouts.check(now, moved_at=delivery.moved_at, is_reachable=delivery.is_reachable))
        if timeouts.wants_ping(now) and self._pinged_at <= self._wire.guard.now:
            self._pinged_at = now
            self._wire.ping(_STALL_PING)
        self._keep_alive(now, calls=calls)
        self._check_age(now)
        self._watch_writer(now)
        self._finish_drain(now)
        connection.flush()
        self.dormant = is_silent and writer.idle and timeouts.quiet and delivery.backlog <= _LAST_FRAMES
        return self._due(now, calls=calls)

    def _due(self, now: float, *, calls: bool) -> float:
        if not self._connection.lives:
            return _NEVER
        poll = max(_MIN_POLL, min(now - self._transfer_at, self._user_timeout) / 2)
        return min(
            # A call that starts now needs a ping one keepalive interval later.
            _NEVER if self.dormant else min(self._peer_timeouts.due(now), now + min(poll, self._ping_interval)),
            self._keepalive.due(self._alive_at, calls=calls),
            # With open calls, the idle time starts now at the earliest.
            self._age.due(now if self._idle_since is None else self._idle_since),
            self._drain_due,
        )

    @property
    def _alive_at(self) -> float:
        return max(self._wire.guard.now, self.delivery.moved_at)

    def _keep_alive(self, now: float, *, calls: bool) -> None:
        keepalive = self._keepalive
        if self._pacer is None:
            action = keepalive.act(now, self._alive_at, calls=calls)
        else:
            is_host_up = self.delivery.is_tcp and self.delivery.is_reachable
            data_at = self._wire.guard.data_at
            action = self._pacer.act(now, self._alive_at, calls=calls, data_at=data_at, is_host_up=is_host_up)
        match action:
            case KeepaliveAction.PING:
                self._probe(now)
                # Without its pings, a NAT may have dropped the connection. New calls wait for the response.
                if self._wire.client and self.lateness(now) >= _FROZEN:
                    self.is_catching_up, self._late_ping_at = True, now
            case KeepaliveAction.CLOSE:
                self._connection.give_up(
                    f"keepalive: the peer did not answer a ping within {keepalive.timeout:g} s", b"keepalive_timeout"
                )

    def _probe(self, now: float) -> None:
        """Send a frame that the peer must acknowledge."""
        wire = self._wire
        sent = wire.counters.opened + wire.counters.messages_sent
        if self._limiter is None or self._limiter.admit(now, sent=sent, data_at=wire.guard.data_at):
            wire.ping(_KEEPALIVE_PING)
            wire.counters.keepalives += 1
        elif wire.state.failure is None:
            wire.outbox.settings([])

    def _check_age(self, now: float) -> None:
        retirement = self._age.act(now, self._idle_since)
        if retirement is None:
            return
        if retirement.abort:
            self._connection.close("the connection reached its maximum age", debug=retirement.reason)
        elif self._wire.client:
            # An idle client can just close. A server drains, because a call may be in flight.
            self._connection.close("the connection was idle", debug=retirement.reason)
        else:
            self._connection.drain(retirement.reason)

    def _watch_writer(self, now: float) -> None:
        """Close the connection if the peer stops reading the socket, whatever its windows (CVE-2019-9511)."""
        # Keepalive misses this case: such a peer may keep sending.
        stall, delivery = self._patience.stall, self.delivery
        if now < self._writing_since + stall:
            self._stalls.release(self)
            return
        size = delivery.backlog + self._wire.outbox.data_size
        if not (delivery.is_reachable and self._stalls.spares(self, size, self._patience)):
            self._connection.give_up(f"the peer read nothing for {stall:g} s", b"slow_reader")

    def _finish(self, now: float) -> float:
        """Bound the time for flushing a closing connection, and return when to check again."""
        if self._end_due == _NEVER:
            self._end_due = now + _FLUSH
        if now < self._end_due:
            return self._end_due
        if self._is_delivering(now):
            return now + _LINGER
        self._connection.abort()
        return _NEVER

    def _is_delivering(self, now: float) -> bool:
        """Return whether the last responses of a drain are still on their way, within the grace period.

        A closed socket would answer the client's next WINDOW_UPDATE with a TCP reset, and discard them.
        """
        if self._is_hurried or self._connection.error is not None:
            return False
        if (retirement := self._age.act(now, None)) is not None and retirement.abort:
            return False
        # Credit also shows the progress of data that a proxy has buffered. After its close, TLS does not decrypt it.
        credited_at = self._wire.guard.credited_at
        heard_at = max(credited_at, getattr(self._connection.attributes, "_discarded_at", credited_at))
        if credited_at > self._drain_began and now < heard_at + _DELIVERY:
            return True
        return self.delivery.backlog > _LAST_FRAMES and now < self._writing_since + _DELIVERY

    def on_written(self) -> None:
        """Start the linger period: everything is written, and only the peer's close is outstanding."""
        self._end_due = min(self._end_due, anyio.current_time() + _LINGER)
        self.nudge()

    def _finish_drain(self, now: float) -> None:
        self._drain_due, guard = _NEVER, self._wire.guard
        if self._wire.goaway_sent is not None:
            self._drain_began = min(self._drain_began, now)
        if not self._wire.drain_announced:
            return
        # A client that never acknowledges the PING must not block the drain. Once no transfer delays them, its calls in
        # flight have arrived.
        moved_at = max(self._drain_began, guard.data_at, guard.credited_at, self.delivery.moved_at)
        due = min(moved_at + _DRAIN_ACK_TIMEOUT, self._drain_began + _MAX_DRAIN_ACK)
        if now < due:
            self._drain_due = due
        else:
            self._wire.finish_drain()

    def on_ping_acknowledged(self, opaque: bytes, now: float) -> None:
        """Handle the acknowledgement of a keepalive ping."""
        if opaque == _KEEPALIVE_PING:
            self.nudge()  # the keepalive timeout is no longer due
