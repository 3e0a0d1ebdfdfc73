"""What has to happen on a connection when nothing happens: one task that sleeps until the next thing is due."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.public import set_module
from orbit_net._rpc.http2.bdp import BandwidthEstimator
from orbit_net._rpc.http2.connection_age import ConnectionAge, LifeSettings
from orbit_net._rpc.http2.keepalive import Keepalive, KeepaliveAction, KeepaliveSettings
from orbit_net._rpc.http2.peer_timeouts import PatienceSettings, PeerTimeouts

if TYPE_CHECKING:
    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._rpc.http2 import Connection as Wire
    from orbit_net._rpc.http2 import Event
    from orbit_net._rpc.http2.keepalive import ServerKeepaliveSettings
    from orbit_net._rpc.transport.recurring_tasks import RecurringTasks
    from orbit_net._rpc.transport.writer import Writer


_KEEPALIVE_PING: Final = b"orbitliv"
_PROBE: Final = b"orbitbdp"
_DRAIN_ANSWER: Final = 5.0
"""Seconds that a peer has for the one PING of a drain; it may be gone, and a drain has to come to its end."""
_QUIET_TURNS: Final = 5
"""Turns of the event loop without anything read, after which nothing lies there: from socket to reader takes some."""
_MOST_TURNS: Final = 100
"""A peer that sends without a pause is heard out for some megabytes."""
_FLUSH: Final = 5.0
"""Seconds that the last frames may take to leave."""
_LINGER: Final = 1.0
"""Seconds that a finished connection goes on reading, lest the system resets it before the peer has read all."""
_RESTFUL: Final = 5.0
"""Seconds without a call and without a byte after which a connection rests: calls come one after the other."""
_NEVER: Final = float("inf")


@set_module("orbit_net.net")
@dataclass(frozen=True, slots=True)
class UpkeepSettings:
    """The policies of one connection, for its driver; users set them in ChannelSettings and ServerSettings."""

    keepalive: KeepaliveSettings | ServerKeepaliveSettings = field(default_factory=KeepaliveSettings)
    life: LifeSettings = field(default_factory=LifeSettings)
    patience: PatienceSettings = field(default_factory=PatienceSettings)
    adaptive_window: bool = False


class MaintainedConnection(Protocol):
    """What the policies look at, and what they do: the verbs of an :class:`orbit_net.net.Connection`."""

    wire: Wire
    writer: Writer
    tasks: RecurringTasks | None

    @property
    def lives(self) -> bool:
        """Whether the end has not begun."""

    @property
    def open_streams(self) -> int:
        """How many calls there are."""

    def dispatch(self, events: list[Event]) -> None:
        """Hand on what a policy has made of the peer's silence."""

    def rest(self) -> None:
        """Do without tasks that wait for nothing in particular."""

    def flush(self) -> None:
        """Have written what was queued, and end a connection that has nothing left to do."""

    def give_up(self, message: str, debug: bytes) -> None:
        """End because the peer is gone."""

    def abort(self) -> None:
        """End without another word."""

    def drain(self, reason: bytes = b"") -> None:
        """Finish gracefully."""

    def close(self, message: str = ..., error_code: int = ..., debug: bytes = ...) -> None:
        """End now."""


class ConnectionTimers:
    """Executes the pure policies of :mod:`orbit_net._rpc.http2` on one connection that was made at ``born``.

    While ``dormant`` nothing is under way that could take too long, and it sleeps until its age or keepalive is due: so
    it has to be told by :meth:`nudge` of the next call, and of whatever is read. Where the event loop can call it when
    it is due, it has no task then, and the connection rests: most are idle, and that is a fifth of their memory. While
    ``counts_idle``, the end of the last call has to be told to :meth:`on_idle`.
    """

    def __init__(
        self, connection: MaintainedConnection, settings: UpkeepSettings, *, born: float, chance: float
    ) -> None:
        wire, keepalive = connection.wire, settings.keepalive
        without_calls = not wire.client or bool(keepalive.permit_without_calls)
        self.dormant = False
        self.counts_idle = settings.life.max_idle is not None
        self._last_call_at = born
        self.estimator: BandwidthEstimator | None = None
        if settings.adaptive_window:
            self.estimator = BandwidthEstimator(wire.settings.stream_window)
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
        self._is_stirred = False
        self._due_at: float | None = None
        self._is_resting = False
        self._alarm: Any = None

    async def run(self) -> None:
        """Act whenever something is due, until cancelled, or until the connection rests."""
        here = current_backend()
        due, new_wakeup = self._due_at, here.new_wakeup
        if due is None:
            due = self._due(self._last_call_at, calls=False)
        else:
            # A task that is eager would act within the call, or the read, by which the rest has ended.
            await anyio.lowlevel.checkpoint()
        while True:
            # The event is there before anything is looked at, for a nudge may come from within: what a policy ends
            # makes room for a call that waits, whose stream wakes the keepalive. A Signal would have forgotten it.
            nudged = self._nudged = new_wakeup()
            if anyio.current_time() >= due:
                await self._hear_out()
            self._is_stirred = False
            due = self.act(anyio.current_time())
            if self.dormant and self._connection.lives and not self._is_stirred and here.call_at is not None:
                self._due_at, self._is_resting = due, True
                self._alarm = here.call_at(due, self.nudge) if due < _NEVER else None
                self._connection.rest()
                return
            with anyio.CancelScope(deadline=due):
                await nudged.wait()

    async def _hear_out(self) -> None:
        """Let the reader take what has arrived, and the writer send what it can, before a silence of the peer is judged
        that may be our own.

        A handler computes for half a minute, or the machine sleeps: then the answer to a ping lies in the socket, a
        GOAWAY in our queue, and their deadlines have passed, when this task, the reader and the writer get their turns.
        """
        guard, writer, quiet = self._wire.guard, self._connection.writer, 0
        for _ in range(_MOST_TURNS):
            before = guard.now, writer.writes
            await anyio.lowlevel.checkpoint()
            quiet = quiet + 1 if (guard.now, writer.writes) == before else 0
            if quiet == _QUIET_TURNS:
                return

    def nudge(self) -> None:
        """Act now: something has begun."""
        self._is_stirred = True
        if self._is_resting and self._connection.tasks is not None:
            self.stop()
            self._connection.tasks.begin(self.run)
        elif self._nudged is not None:
            self._nudged.set()

    def stop(self) -> None:
        """Rest no more: the connection is over, or something has begun."""
        self._is_resting = False
        if self._alarm is not None:
            self._alarm.cancel()
            self._alarm = None

    def on_idle(self) -> None:
        """Note when the last call has ended: the last bytes may have come long before, and the last look too."""
        try:
            self._last_call_at = anyio.current_time()
        except RuntimeError:  # ended by the garbage collector, which may run where no event loop does
            self._last_call_at = self._wire.guard.now

    def act(self, now: float) -> float:
        """Do what is due at ``now``; return when to come again."""
        connection = self._connection
        if not connection.lives:
            return self._finish(now)
        calls = connection.open_streams > 0
        self._idle_since = None if calls else self._last_call_at
        if self.dormant:
            self._writing_since = now  # what is being written was not there before
        connection.dispatch(self._peer_timeouts.check(now))
        self._keep_alive(now, calls=calls)
        self._check_age(now)
        self._watch_writer(now)
        self._finish_drain(now)
        connection.flush()
        quiet = connection.writer.idle and self._peer_timeouts.quiet
        self.dormant = quiet and now >= self._wire.guard.now + _RESTFUL
        return self._due(now, calls=calls)

    def _due(self, now: float, *, calls: bool) -> float:
        if not self._connection.lives:
            return _NEVER
        return min(
            # A call that begins now asks for a ping as soon as the keepalive's time is over.
            _NEVER if self.dormant else min(self._peer_timeouts.due(now), now + self._keepalive.interval),
            self._keepalive.due(self._wire.guard.now, calls=calls),
            # With calls now, it cannot be idle for long enough before this.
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
            # Without calls a client has nobody to warn; a server's client may be
            # sending one right now, hence the two steps.
            self._connection.close("the connection was idle", debug=retirement.reason)
        else:
            self._connection.drain(retirement.reason)

    def _watch_writer(self, now: float) -> None:
        """Give up a peer that reads nothing at all (CVE-2019-9511); its windows may be as open as can be."""
        writer = self._connection.writer
        # Keepalive does not see this peer: it may send pings and requests all day and never read an answer.
        if writer.idle or writer.writes != self._writes:
            self._writes, self._writing_since = writer.writes, now
        elif now >= self._writing_since + self._stall:
            self._connection.give_up(f"the peer read nothing for {self._stall:g} s", b"slow_reader")

    def _finish(self, now: float) -> float:
        """Leave the last frames their time to leave; return when it is over."""
        if self._end_due == _NEVER:
            self._end_due = now + _FLUSH
        elif now >= self._end_due:
            self._connection.abort()
            return _NEVER
        return self._end_due

    def on_written(self) -> None:
        """Note that everything has left: only the peer's end is still to come."""
        self._end_due = min(self._end_due, anyio.current_time() + _LINGER)
        self.nudge()

    def _finish_drain(self, now: float) -> None:
        if not self._wire.drain_announced:
            self._drain_due = _NEVER
        elif self._drain_due == _NEVER:
            self._drain_due = now + _DRAIN_ANSWER
        # A client that is stopped, or that answers no PING, must not keep a server from its end: what it has sent by
        # now has had several round trips to arrive.
        elif now >= self._drain_due:
            self._drain_due = _NEVER
            self._wire.finish_drain()

    # --- the adaptive window ---------------------------------------------------------------------

    def on_received(self, size: int, now: float) -> None:
        """Count what has arrived, and measure the line when that says something."""
        if self.estimator is not None and self.estimator.received(size, now):
            self._wire.ping(_PROBE)

    def on_ping_acknowledged(self, opaque: bytes, now: float) -> None:
        """Take the answer to one of our pings."""
        if opaque == _KEEPALIVE_PING:
            self.nudge()  # what is due next is no longer the end
        elif opaque == _PROBE and self.estimator is not None:
            size = self.estimator.answered(now)
            if size is not None:
                self._wire.grow_windows(size)
