"""Timeouts for slow HTTP/2 peers: handshake, incomplete frames and stalled streams.

Sans-IO: the time is an argument.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from h2.errors import ErrorCodes

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, seconds, settle
from orbit_net.errors import RemoteProtocolError

if TYPE_CHECKING:
    from orbit_net._rpc.http2.connection import H2Connection
    from orbit_net._rpc.http2.events import Event
    from orbit_net._rpc.http2.stream import H2Stream

_STALL_BUDGET: Final = 67_108_864
"""Bytes that a server keeps queued for live clients that have stalled, unless the program has set the timeout."""


class _Unset(float):
    """The default of a timeout, as opposed to the same number from a program."""

    __slots__ = ()


@set_module("orbit_net.server")
@dataclass(frozen=True, slots=True)
class PeerTimeoutSettings:
    """Timeouts for slow peers, in seconds or as timedeltas.

    Args:
        handshake: From connecting until the peer's SETTINGS, including the TLS handshake.
        frame: From the first to the last byte of a header block or a non-DATA frame.
        acknowledgement: Until the peer acknowledges our SETTINGS (RFC 9113 §6.5.3).
        stall: A stream that the peer's windows block for this long is reset (CVE-2019-9511, CVE-2019-9517), and
            a connection that the peer does not read is closed. Infinity disables it. If it is not given, it applies
            only to a peer that is unreachable, or while the server holds over 64 MiB for stalled peers: a slow reader
            may return credit minutes apart.
    """

    handshake: Seconds = seconds(10.0)
    frame: Seconds = seconds(10.0)
    acknowledgement: Seconds = seconds(20.0)
    stall: Seconds = seconds(_Unset(60.0))

    def __post_init__(self) -> None:
        settle(self, *[name for name in self.__slots__ if type(getattr(self, name)) is not _Unset], endless=True)


class StallBudget:
    """Decides whether a server keeps waiting for a live client that has stalled, by the memory of all such clients."""

    __slots__ = ("_held", "_total")

    def __init__(self) -> None:
        self._held: dict[object, int] = {}
        self._total = 0

    def spares(self, holder: object, size: int, settings: PeerTimeoutSettings) -> bool:
        """Record that ``holder`` keeps ``size`` stalled bytes. If it must drop them instead, return False."""
        self.release(holder)
        # Above the budget, those that hold more than an equal share go, so a hoarder cannot displace a slow reader.
        is_excess = self._total + size > _STALL_BUDGET and size * (len(self._held) + 1) > _STALL_BUDGET
        if is_excess or type(settings.stall) is not _Unset:
            return False
        self._held[holder] = size
        self._total += size
        return True

    def release(self, holder: object) -> None:
        """Record that ``holder`` has advanced or ended."""
        self._total -= self._held.pop(holder, 0)


class PeerTimeouts:
    """Applies the peer timeouts to one connection, which was created at ``born``.

    Call :meth:`check` no later than :meth:`due`. It polls at the shortest timeout, so that no frame or message has to
    start a timer. While :attr:`quiet`, no check is needed until the next read or new stream.
    """

    __slots__ = ("_born", "_budget", "_settings", "_stalled", "_wire")

    def __init__(
        self, wire: H2Connection, settings: PeerTimeoutSettings, *, born: float, budget: StallBudget | None = None
    ) -> None:
        self._budget = budget or StallBudget()
        self._wire = wire
        self._settings = settings
        self._born = born
        self._stalled: dict[int, tuple[object, float]] = {}

    @property
    def quiet(self) -> bool:
        """Whether no timeout is pending."""
        wire = self._wire
        settled = wire.peer.received and wire.state.settings_acknowledged and wire.unfinished_since is None
        return settled and not wire.streams and not wire.outbox.data_size

    def due(self, now: float) -> float:
        """Return when to check next."""
        settings, wire = self._settings, self._wire
        due = now + min(settings.frame, settings.acknowledgement, settings.stall)
        if not wire.peer.received:
            return min(due, self._born + settings.handshake)
        if not wire.state.settings_acknowledged:
            due = min(due, self._born + settings.acknowledgement)
        if wire.unfinished_since is not None:
            due = min(due, wire.unfinished_since + settings.frame)
        ends = [since + settings.stall for _, since in self._stalled.values()]
        return min([due, *[end for end in ends if end > now]])

    def wants_ping(self, now: float) -> bool:
        """Return whether a PING should find out if the silent peer of a blocked stream is alive."""
        stall = self._settings.stall
        return bool(self._stalled) and type(stall) is _Unset and now >= self._wire.guard.now + stall / 2

    def check(self, now: float, *, moved_at: float = -inf, is_reachable: bool = False) -> list[Event]:
        """Fail the streams or the connection that have timed out, and return the events.

        ``moved_at`` is when a queue on the link last advanced, and ``is_reachable`` whether TCP reaches the peer.
        """
        try:
            self._check_connection(now)
        except RemoteProtocolError as error:
            return self._wire.fail(error)
        text = (
            f"the peer's flow-control window stayed closed for {self._settings.stall:g} s (PeerTimeoutSettings.stall)"
        )
        stalled, stall = self._find_stalled(now), self._settings.stall
        self._budget.release(self)
        # The peer cannot return credit for data that is still on its way.
        if not stalled or now < moved_at + stall:
            return []
        # A message is kept whole until its last byte is sent.
        size = sum(stream.out_size + stream.out_offset for stream in stalled)
        if (is_reachable or now < self._wire.guard.now + stall) and self._budget.spares(self, size, self._settings):
            return []
        return self._wire.break_streams(stalled, ErrorCodes.ENHANCE_YOUR_CALM, text, Status.RESOURCE_EXHAUSTED)

    def _check_connection(self, now: float) -> None:
        """Raise :class:`RemoteProtocolError` if the handshake, the SETTINGS acknowledgement or a frame has timed out.

        A handshake timeout uses NO_ERROR, since the peer has violated no rule.
        """
        settings, wire = self._settings, self._wire
        if not wire.peer.received:
            if now >= self._born + settings.handshake:
                raise RemoteProtocolError(f"no SETTINGS within {settings.handshake:g} s", ErrorCodes.NO_ERROR)
            return
        if not wire.state.settings_acknowledged and now >= self._born + settings.acknowledgement:
            text = f"SETTINGS were not acknowledged within {settings.acknowledgement:g} s"
            raise RemoteProtocolError(text, ErrorCodes.SETTINGS_TIMEOUT)
        if wire.unfinished_since is not None and now >= wire.unfinished_since + settings.frame:
            raise RemoteProtocolError(f"a frame or header block took more than {settings.frame:g} s")

    def _find_stalled(self, now: float) -> list[H2Stream]:
        """Return the streams that have been blocked for too long. Any WINDOW_UPDATE counts as progress."""
        wire, before = self._wire, self._stalled
        if not wire.outbox.data_size:
            if before:
                self._stalled = {}
            return []
        self._stalled = {}
        found = []
        for stream in wire.streams.values():
            # A client that requests large responses and never opens its windows would pin them in memory
            # (CVE-2019-9511, CVE-2019-9517). Only closed windows count here: the driver detects a peer that does not
            # read the socket.
            if not stream.out_size or (stream.send_window > 0 and wire.outbox.window > 0):
                continue
            # Connection-level updates are progress only if the stream's own window is open.
            mark = (stream.grants, wire.outbox.grants if stream.send_window > 0 else None)
            seen, since = before.get(stream.id, (None, now))
            if seen != mark:
                since = now
            elif now >= since + self._settings.stall:
                found.append(stream)
            self._stalled[stream.id] = (mark, since)
        return found
