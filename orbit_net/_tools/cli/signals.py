"""Graceful Ctrl-C handling for commands that must restore the terminal or print partial results."""

from __future__ import annotations

from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import anyio

from orbit_net._rpc.server.signals import STOP_SIGNALS, SignalWatch

if TYPE_CHECKING:
    from collections.abc import AsyncIterator


@asynccontextmanager
async def stopping() -> AsyncIterator[anyio.CancelScope]:
    """Cancel the block on the first SIGINT or SIGTERM. A second signal ends the process.

    The yielded scope shows whether a signal arrived.
    """
    with SignalWatch(STOP_SIGNALS) as watch:

        async def wait() -> None:
            await watch.wait()
            watch.leave()
            scope.cancel()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            with anyio.CancelScope() as scope:
                yield scope
            tasks.cancel_scope.cancel()
