"""The progress of written bytes towards the peer, by which timers distinguish a slow link from a dead one.

For a TCP socket, Linux and macOS report how many bytes the peer has acknowledged. On other systems, and for a Unix
socket, bytes count as delivered once the socket has accepted them. For a custom byte stream, no progress can be
observed.

TCP acknowledgements without a backlog do not count as progress, because the host of a hung process still acknowledges a
small write, such as a PING.

The kernel has a timer for dead peers too, the socket option TCP_USER_TIMEOUT. When keepalive is enabled, that option is
set to the keepalive timeout (gRFC A18). In three situations, that option could make Linux close the connection to a
live peer. So the option is turned off for as long as one of these situations lasts:

- The connection is idle. With the option, one lost TCP keepalive probe would close the connection.
- Data is held up in the TCP send queue, but the queue is advancing.
- The peer's TCP window is closed, because the peer is not reading.
"""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final

from orbit_net._rpc.transport.sockets.socket import tune

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio.abc import ByteStream

    _SocketState = Callable[[], tuple[socket.socket, int, int]]

if sys.platform == "linux":
    from fcntl import ioctl
    from termios import TIOCOUTQ

_SIOCOUTQNSD: Final = 0x894B
"""Linux's request for the bytes that a TCP socket has accepted but not yet sent."""
_SO_NWRITE: Final = 0x1024
_TCP_INFO: Final = struct.Struct("2xBB20xI")
"""From Linux's ``tcp_info``: consecutive retransmissions, unanswered probes, and segments in flight."""
_MIN_SPAN: Final = 0.2
"""Seconds that bytes must stay undelivered to count as a queue."""


class Delivery:
    """Samples the send queue of one byte stream, if it is a :class:`SocketStream` or TLS over one.

    Attributes:
        raw: The socket, or None.
        delivered: The bytes that have reached the peer's host.
        backlog: The bytes that were written and have not.
        moved_at: When a queue was last seen to advance. Bytes that are delivered without queueing do not count, since
            the host of a hung process acknowledges those too.
        is_reachable: Whether TCP watches the peer's host, and has no sign that it is gone.
    """

    __slots__ = (
        "_in_flight",
        "_mark",
        "_socket_state",
        "_user_timeout",
        "backlog",
        "delivered",
        "is_reachable",
        "moved_at",
        "raw",
    )

    def __init__(self, transport: ByteStream) -> None:
        self._socket_state: _SocketState | None = getattr(transport, "_socket_state", None)
        self.raw: socket.socket | None = None if self._socket_state is None else self._socket_state()[0]
        self.delivered = self.backlog = self._in_flight = self._user_timeout = 0
        self.moved_at = -inf
        self.is_reachable = False
        self._mark = (-inf, 0, 0)

    @property
    def is_tcp(self) -> bool:
        """Whether the bytes go to a TCP socket."""
        return self.raw is not None and self.raw.family in (socket.AF_INET, socket.AF_INET6)

    def sample(self, now: float) -> bool:
        """Update the attributes. Return whether bytes were delivered since the previous sample."""
        if self._socket_state is None:
            return False
        raw, taken, unsent = self._socket_state()
        queued, retries, self._in_flight = _send_queue(raw) if self.is_tcp else (0, 0, 0)
        before, self.delivered = self.delivered, taken - queued
        self.backlog, self.is_reachable = queued + unsent, retries < 3
        marked_at, head, tail = self._mark
        if now >= marked_at + _MIN_SPAN:
            if head < self.delivered < tail:
                self.moved_at = now
            self._mark = (now, self.delivered, taken + unsent)
        return self.delivered > before

    def limit(self, timeout: float, now: float, *, is_quiet: bool) -> None:
        """Set TCP_USER_TIMEOUT to ``timeout`` seconds (gRFC A18), or suspend it where it would drop a live peer.

        Linux also applies it to a reader that keeps its TCP window closed or nearly so, and on a quiet connection it
        replaces the count of keepalive probes, so that one lost probe would be fatal.
        """
        option = getattr(socket, "TCP_USER_TIMEOUT", None)
        is_suspended = (not self._in_flight or now < self.moved_at + timeout / 2) if self.backlog else is_quiet
        value = 0 if is_suspended or timeout == inf else min(max(1, round(timeout * 1000)), 2**31 - 1)
        if value != self._user_timeout and option is not None and self.raw is not None and self.is_tcp:
            self._user_timeout = value
            tune(self.raw, socket.IPPROTO_TCP, option, value)


def free_send_space(transport: ByteStream) -> int:
    """Return a low estimate of the bytes that a byte stream's socket would accept now; 0 where unknown."""
    socket_state = getattr(transport, "_socket_state", None)
    if sys.platform == "linux" and socket_state is not None:
        raw, _, unsent = socket_state()
        with suppress(OSError, ValueError):  # it is closed, or a sandbox lacks these calls
            queued: int = struct.unpack("i", ioctl(raw.fileno(), TIOCOUTQ, bytes(4)))[0]
            # With tcp_notsent_lowat, a socket that waits for the network accepts far less than its buffer holds.
            if queued and raw.family != socket.AF_UNIX and any(ioctl(raw.fileno(), _SIOCOUTQNSD, bytes(4))):
                return 0
            # socket(7): half of the reported size is for the kernel's bookkeeping.
            capacity: int = raw.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) // 2
            return 0 if unsent else max(capacity - queued, 0)
    return 0


def _send_queue(raw: socket.socket) -> tuple[int, int, int]:
    """Return a TCP socket's unacknowledged bytes, unanswered retries, and segments in flight; 0 where unknown."""
    with suppress(OSError, ValueError, struct.error):  # it is closed, or a sandbox lacks these calls
        if sys.platform == "linux":
            [queued] = struct.unpack("i", ioctl(raw.fileno(), TIOCOUTQ, bytes(4)))
            if queued:
                info = raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
                retransmissions, probes, in_flight = _TCP_INFO.unpack(info)
                return queued, max(retransmissions, probes), in_flight
        elif sys.platform == "darwin":
            return raw.getsockopt(socket.SOL_SOCKET, _SO_NWRITE), 0, 0
    return 0, 0, 0
