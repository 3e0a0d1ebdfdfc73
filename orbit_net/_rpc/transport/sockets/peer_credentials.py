"""The process, user and group at the other end of a Unix socket, as the kernel recorded them for the connection."""

from __future__ import annotations

import socket
import struct
import sys
from contextlib import suppress
from typing import Final, NamedTuple

_UCRED: Final = struct.Struct("iII")
"""Linux's ``struct ucred``: process, user and group. Other systems with SO_PEERCRED have another order."""
_NO_ID: Final = 2**32 - 1
"""The user that Linux reports for a socket without a peer."""

_XUCRED: Final = struct.Struct("IIh16I")
"""``struct xucred`` of macOS and FreeBSD: version, user, number of groups, and the groups, the effective one first."""
_XUCRED_VERSION: Final = 0
_SOL_LOCAL: Final = 0
_LOCAL_PEERCRED: Final = 1
_LOCAL_PEERPID: Final = 2


class PeerCredentials(NamedTuple):
    """The IDs of a peer, each None if the system does not report it."""

    pid: int | None = None
    uid: int | None = None
    gid: int | None = None


def peer_credentials(raw: socket.socket | None) -> PeerCredentials:
    """Return the IDs of a socket's peer. They are all None unless it is a connected Unix socket."""
    if raw is None or raw.family != getattr(socket, "AF_UNIX", None):
        return PeerCredentials()
    with suppress(OSError, struct.error):  # the socket is closed, or a sandbox lacks the option
        if sys.platform.startswith(("linux", "android")):
            return _of_linux(raw)
        if sys.platform.startswith(("darwin", "freebsd")):
            return _of_bsd(raw)
    return PeerCredentials()


def _of_linux(raw: socket.socket) -> PeerCredentials:
    if not hasattr(socket, "SO_PEERCRED"):  # PyPy lacks it, and its value depends on the processor
        return PeerCredentials()
    pid, uid, gid = _UCRED.unpack(raw.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    if uid == _NO_ID:
        return PeerCredentials()
    return PeerCredentials(pid or None, uid, gid)  # 0 is a process outside our PID namespace


def _of_bsd(raw: socket.socket) -> PeerCredentials:
    version, uid, groups, gid, *_ = _XUCRED.unpack(raw.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size))
    if version != _XUCRED_VERSION:
        return PeerCredentials()
    pid = None
    if sys.platform.startswith("darwin"):
        with suppress(OSError):  # the peer has closed its end
            pid = raw.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID)
    return PeerCredentials(pid, uid, gid if groups else None)
