"""Readiness and watchdog notifications to systemd through ``$NOTIFY_SOCKET``, as in sd_notify(3)."""

from __future__ import annotations

import logging
import os
import socket
from typing import Final

_log: Final = logging.getLogger("orbit_net.node")


def notify(*lines: str) -> None:
    """Send lines such as ``READY=1``, ``STOPPING=1`` and ``STATUS=…``. Does nothing without ``$NOTIFY_SOCKET``.

    Never blocks or raises: a failed notification must not stop the service.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address or not hasattr(socket, "AF_UNIX"):
        return
    # In the abstract namespace of Linux the name begins with a NUL, for which the variable has an "@".
    address = f"\0{address[1:]}" if address.startswith("@") else address
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as line:
            line.setblocking(False)
            line.sendto("\n".join(lines).encode(), address)
    except OSError as error:
        _log.warning("failed to notify systemd at %s of %s: %s", os.environ["NOTIFY_SOCKET"], lines[0], error)


def watchdog_pause() -> float | None:
    """Return the seconds between ``WATCHDOG=1`` pings, half of the watchdog timeout (sd_watchdog_enabled(3)).

    Returns None if the watchdog is not enabled for this process.
    """
    microseconds, process = os.environ.get("WATCHDOG_USEC", ""), os.environ.get("WATCHDOG_PID", "")
    if not microseconds.isdecimal() or not int(microseconds) or process not in ("", str(os.getpid())):
        return None
    return int(microseconds) / 2_000_000
