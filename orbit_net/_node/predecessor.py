"""Waits for the process that still has a node's folder.

gunicorn's reload starts the new worker before it stops the old one, and ends altogether if a worker fails to start.
"""

from __future__ import annotations

import logging
import signal
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.threads import run_to_completion
from orbit_net._base.termination import can_handle_signals, exit_for
from orbit_net._rpc.server.signals import SignalWatch
from orbit_net._transports.common.wal.directory import is_locked

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

_WAIT: Final = 25.0
"""Seconds to wait: less than the 30 s after which gunicorn kills a worker that has not started."""
_PAUSE: Final = 0.1

_log: Final = logging.getLogger("orbit_net.node")


async def wait_for_predecessor(logs: Sequence[Path]) -> None:
    """Wait until no other process has one of ``logs``, or the time is over. Opening the node then reports that."""
    locked = await run_to_completion(_first_locked, logs)
    if locked is None:
        return
    _log.warning("%s is in use by another process: waiting up to %g s for it to stop", locked, _WAIT)
    # A web server acts on SIGTERM only once its lifespan has started.
    with SignalWatch([signal.SIGTERM] if can_handle_signals() else []) as watch, anyio.move_on_after(_WAIT):
        while await run_to_completion(_first_locked, logs):
            with anyio.move_on_after(_PAUSE):
                await watch.wait()
                _log.warning("exiting on SIGTERM, before the node has opened")
                exit_for(signal.SIGTERM)


def _first_locked(logs: Sequence[Path]) -> Path | None:
    return next(filter(is_locked, logs), None)
