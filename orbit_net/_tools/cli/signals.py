"""Ctrl-C, for commands whose end is not a failure: they put the terminal back, and tell what they have."""

from __future__ import annotations

import signal
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import anyio

from orbit_net._rpc.server.signals import SignalWatch

if TYPE_CHECKING:
    from collections.abc import AsyncIterator


@asynccontextmanager
async def stopping() -> AsyncIterator[anyio.CancelScope]:
    """Cancel the block when the process is told to stop, once; whoever presses Ctrl-C again ends the process.

    The scope that is given tells whether that has happened.
    """
    with SignalWatch((signal.SIGINT, signal.SIGTERM)) as watch:

        async def wait() -> None:
            await watch.wait()
            watch.leave()
            scope.cancel()

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(wait)
            with anyio.CancelScope() as scope:
                yield scope
            tasks.cancel_scope.cancel()
