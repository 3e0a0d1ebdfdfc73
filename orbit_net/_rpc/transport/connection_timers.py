"""The timers of one connection: keepalive, idle time, maximum age, peer timeouts and shutdown."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.public import set_module
from orbit_net._rpc.http2.connection_age import ConnectionAge, ConnectionAgeSettings
from orbit_net._rpc.http2.keepalive import Keepalive, KeepaliveAction, KeepaliveSettings
from orbit_net._rpc.http2.peer_timeouts import PeerTimeouts, PeerTimeoutSettings

if TYPE_CHECKING:
    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._rpc.http2.keepalive import ServerKeepaliveSettings
    from orbit_net._rpc.transport.connection import Connection


_KEEPALIVE_PING: Final = b"orbitliv"
_DRAIN_ACK_TIMEOUT: Final = 5.0
"""Seconds to wait for the PING acknowledgement between the two GOAWAYs of a drain."""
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
    """

    def __init__(self, connection: Connection, settings: UpkeepSettings, *, born: float, chance: float) -> None:
        wire, keepalive = connection.wire, settings.keepalive
        without_calls = not wire.client or bool(keepalive.permit_without_calls)
        self.dormant = False
        self.counts_idle = settings.life.max_idle is not None
        self._last_call_at = born
        self._connection = connection
        self._wire = wire
        self._keepalive = Keepalive(keepalive.interval, keepalive.timeout, without_calls=without_calls)
        self._age = ConnectionAge(settings.life, born=born, chance=chance)
        self._peer_timeouts = PeerTimeouts(wire, settings.patience, born=born)
        self._idle_since: float | None = born
        self._drain_due = _NEVER
        self._end_due = _NEVER
        self._stall = settings.patience.stall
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
            if anyio.current_time() >= due:
                await self._catch_up()
            self._was_nudged = False
            due = self.act(anyio.current_time())
            if self.dormant and self._connection.lives and not self._was_nudged and here.call_at is not None:
                self._due_at, self._is_resting = due, True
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

    def on_idle(self) -> None:
        """Record when the last call ended, which may be long after the last read or timer check."""
        try:
            self._last_call_at = anyio.current_time()
        except RuntimeError:  # called by the garbage collector, outside an event loop
            self._last_call_at = self._wire.guard.now

    def act(self, now: float) -> float:
        """Perform whatever is due at ``now``, and return the next due time."""
        connection = self._connection
        if not connection.lives:
            return self._finish(now)
        calls = connection.open_streams > 0
        self._idle_since = None if calls else self._last_call_at
        if self.dormant:
            self._writing_since = now  # the current write started after the connection woke
        connection.dispatch(self._peer_timeouts.check(now))
        self._keep_alive(now, calls=calls)
        self._check_age(now)
        self._watch_writer(now)
        self._finish_drain(now)
        connection.flush()
        quiet = connection.writer.idle and self._peer_timeouts.quiet
        self.dormant = quiet and now >= self._wire.guard.now + _DORMANT_AFTER
        return self._due(now, calls=calls)

    def _due(self, now: float, *, calls: bool) -> float:
        if not self._connection.lives:
            return _NEVER
        return min(
            # A call that starts now needs a ping one keepalive interval later.
            _NEVER if self.dormant else min(self._peer_timeouts.due(now), now + self._keepalive.interval),
            self._keepalive.due(self._wire.guard.now, calls=calls),
            # With open calls, the idle time starts now at the earliest.
            self._age.due(now if self._idle_since is None else self._idle_since),
            self._drain_due,
        )

    def _keep_alive(self, now: float, *, calls: bool) -> None:
        keepalive = self._keepalive
        match keepalive.act(now, self._wire.guard.now, calls=calls):
            case KeepaliveAction.PING:
                self._wire.ping(_KEEPALIVE_PING)
                self._wire.counters.keepalives += 1
            case KeepaliveAction.CLOSE:
                self._connection.give_up(
                    f"keepalive: the peer did not answer a ping within {keepalive.timeout:g} s", b"keepalive_timeout"
                )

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
        writer = self._connection.writer
        # Keepalive misses this case: such a peer may keep sending.
        if writer.idle or writer.writes != self._writes:
            self._writes, self._writing_since = writer.writes, now
        elif now >= self._writing_since + self._stall:
            self._connection.give_up(f"the peer read nothing for {self._stall:g} s", b"slow_reader")

    def _finish(self, now: float) -> float:
        """Bound the time for flushing a closing connection, and return that deadline."""
        if self._end_due == _NEVER:
            self._end_due = now + _FLUSH
        elif now >= self._end_due:
            self._connection.abort()
            return _NEVER
        return self._end_due

    def on_written(self) -> None:
        """Start the linger period: everything is written, and only the peer's close is outstanding."""
        self._end_due = min(self._end_due, anyio.current_time() + _LINGER)
        self.nudge()

    def _finish_drain(self, now: float) -> None:
        if not self._wire.drain_announced:
            self._drain_due = _NEVER
        elif self._drain_due == _NEVER:
            self._drain_due = now + _DRAIN_ACK_TIMEOUT
        # A client that never acknowledges the PING must not block the drain. Its calls in flight have arrived by now.
        elif now >= self._drain_due:
            self._drain_due = _NEVER
            self._wire.finish_drain()

    def on_ping_acknowledged(self, opaque: bytes, now: float) -> None:
        """Handle the acknowledgement of a keepalive ping."""
        if opaque == _KEEPALIVE_PING:
            self.nudge()  # the keepalive timeout is no longer due
