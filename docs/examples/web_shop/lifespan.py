"""Runs a node in the lifespan of a web server."""

import logging
import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

import anyio

from orbit_net.errors import OrbitError
from orbit_net.node import EmbeddedNode


@asynccontextmanager
async def running(node: EmbeddedNode) -> AsyncGenerator[EmbeddedNode]:
    """Run a node during the block, and end the process if it fails."""
    async with node, anyio.create_task_group() as tasks:
        tasks.start_soon(exit_on_failure, node)
        yield node
        tasks.cancel_scope.cancel()


async def exit_on_failure(node: EmbeddedNode) -> None:
    """Exit with status 1. A supervisor might take a SIGTERM for a requested stop, and not restart it."""
    try:
        await node.wait_stopped()
    except OrbitError:  # the node has logged it
        logging.shutdown()
        os._exit(1)
