"""Progress updates: WINDOW_UPDATE frames that show the sender that a slow transfer is moving. Sans-IO.

Ordinary WINDOW_UPDATE frames can be rare: flow control returns credit in large amounts, and grants all the credit for a
large message in advance. So without progress updates, a sender on a slow link or with a slow reader could receive
nothing for minutes, and its timeouts would end the transfer.

A client sends progress updates for arriving data only if the server requests them. An orbit_net server requests them by
sending the custom HTTP/2 setting 0xF0B7.

Sending a progress update to a server that has not requested it could destroy a response. For example, a grpcio server
that is shutting down closes its socket while the end of the last response is still in the kernel's send buffer. Any
frame from the client then resets the TCP connection, and the rest of the response is lost.

Other frames can cause the same reset. So after such a server has sent GOAWAY, the client sends as little as possible.
It stops the PINGs that measure the link's bandwidth, and returns flow-control credit only when the server has run out.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._rpc.http2.frames import window_update_frame
from orbit_net._rpc.http2.stream import DONE

if TYPE_CHECKING:
    from orbit_net._rpc.http2.connection import H2Connection
    from orbit_net._rpc.http2.receive_window import ReceiveWindow

PROGRESS_BYTES: Final = 4_096
PROGRESS_INTERVAL: Final = 0.5
"""An update is due when ``PROGRESS_BYTES`` have arrived over at least this many seconds, and nothing was written."""


def confirm_arrival(wire: H2Connection) -> None:
    """Lend the connection one byte. Unlike a PING, that is within every peer's policy."""
    # Other servers end a drain by closing a socket that still holds responses. Any frame would then reset it.
    if wire.peer.wants_progress:
        _grant(wire, 0, wire.window, 1)


def confirm_reading(wire: H2Connection) -> bool:
    """Announce the credit of the readers that are behind, if its lack blocks the sender. Return whether any was."""
    behind = [stream for stream in wire.streams.values() if stream.unread and stream.receive_phase is not DONE]
    windows = [(0, wire.window), *[(stream.id, stream.receive_window) for stream in behind]] if behind else []
    closed = [(stream_id, window) for stream_id, window in windows if window.available <= 0 < window.owed]
    for stream_id, window in closed:
        _grant(wire, stream_id, window, window.owed)
    return bool(closed)


def _grant(wire: H2Connection, stream_id: int, window: ReceiveWindow, size: int) -> None:
    if increment := window.lend(window.available + size):
        wire.outbox.control(window_update_frame(stream_id, increment))
