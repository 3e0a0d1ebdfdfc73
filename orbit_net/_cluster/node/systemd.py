"""What a service tells systemd, or whoever else has set ``$NOTIFY_SOCKET``: sd_notify(3), without its library."""

from __future__ import annotations

import logging
import os
import socket
from typing import Final

_log: Final = logging.getLogger("orbit_net.node")


def notify(*lines: str) -> None:
    """Send lines such as ``READY=1``, ``STOPPING=1`` and ``STATUS=…``; no effect where nobody has asked for them.

    Does not block, and does not raise: a service that cannot tell serves all the same.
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
        _log.warning("%s could not be told %s: %s", os.environ["NOTIFY_SOCKET"], lines[0], error)


def watchdog_pause() -> float | None:
    """Return the seconds between two ``WATCHDOG=1``: half of what systemd waits for them (sd_watchdog_enabled(3)).

    None where it does not wait for this process.
    """
    microseconds, process = os.environ.get("WATCHDOG_USEC", ""), os.environ.get("WATCHDOG_PID", "")
    if not microseconds.isdecimal() or not int(microseconds) or process not in ("", str(os.getpid())):
        return None
    return int(microseconds) / 2_000_000
