"""Timeouts for slow HTTP/2 peers: handshake, incomplete frames and stalled streams.

Sans-IO: the time is an argument.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from grpclib.const import Status
from h2.errors import ErrorCodes

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, seconds, settle
from orbit_net.errors import RemoteProtocolError

if TYPE_CHECKING:
    from orbit_net._rpc.http2.connection import H2Connection
    from orbit_net._rpc.http2.events import Event
    from orbit_net._rpc.http2.stream import H2Stream


@set_module("orbit_net.server")
@dataclass(frozen=True, slots=True)
class PeerTimeoutSettings:
    """Timeouts for slow peers, in seconds or as timedeltas.

    Args:
        handshake: From connecting until the peer's SETTINGS, including the TLS handshake.
        frame: From the first to the last byte of a header block or a non-DATA frame.
        acknowledgement: Until the peer acknowledges our SETTINGS (RFC 9113 §6.5.3).
        stall: A stream that the peer's windows block for this long is reset (CVE-2019-9511, CVE-2019-9517). Infinity
            disables it.
    """

    handshake: Seconds = seconds(10.0)
    frame: Seconds = seconds(10.0)
    acknowledgement: Seconds = seconds(20.0)
    stall: Seconds = seconds(60.0)

    def __post_init__(self) -> None:
        settle(self, *self.__slots__, endless=True)


class PeerTimeouts:
    """Applies the peer timeouts to one connection, which was created at ``born``.

    Call :meth:`check` no later than :meth:`due`. It polls at the shortest timeout, so that no frame or message has to
    start a timer. While :attr:`quiet`, no check is needed until the next read or new stream.
    """

    __slots__ = ("_born", "_settings", "_stalled", "_wire")

    def __init__(self, wire: H2Connection, settings: PeerTimeoutSettings, *, born: float) -> None:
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
        return min([due, *[since + settings.stall for _, since in self._stalled.values()]])

    def check(self, now: float) -> list[Event]:
        """Fail the streams or the connection that have timed out, and return the events."""
        try:
            self._check_connection(now)
        except RemoteProtocolError as error:
            return self._wire.fail(error)
        text = (
            f"the peer's flow-control window stayed closed for {self._settings.stall:g} s (PeerTimeoutSettings.stall)"
        )
        stalled = self._find_stalled(now)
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
                continue
            self._stalled[stream.id] = (mark, since)
        return found


PatienceSettings = PeerTimeoutSettings
