"""Runs a worker's replica of the coordinator. Copy this file as it is."""

import logging
import os
import signal
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any

import anyio

from orbit_net.errors import StorageError, TransactionAborted
from orbit_net.model import AddressableReference
from orbit_net.net import TlsConfig
from orbit_net.server import Server
from orbit_net.transactions import TransactionCoordinator, TransactionNode

RETRY_FOR = 10.0
"""Seconds for which a request retries conflicts and outages. Keep it well below the worker's timeout."""

log = logging.getLogger(__name__)


class Replica:
    """Opens a node from ``new_node`` and serves it. In an outage of the shared log, it keeps trying."""

    def __init__(self, new_node: Callable[[], TransactionNode], address: str, tls: TlsConfig | None = None) -> None:
        self.new_node, self.address, self.tls = new_node, address, tls
        self.coordinator: TransactionCoordinator | None = None

    async def transact(self, operations: Iterable[Any]) -> Mapping[AddressableReference, str]:
        """Commit the operations, or raise."""
        if self.coordinator is None:
            raise TransactionAborted("the replica is waiting for its log, or has not been started", retryable=True)
        return await self.coordinator.transact(operations, within=RETRY_FOR)

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        """Run the replica during the block. Entering raises for a cause that will not pass, such as a password."""
        async with anyio.create_task_group() as tasks:
            has_tried = anyio.Event()
            tasks.start_soon(self._run, has_tried)
            await has_tried.wait()
            yield
            tasks.cancel_scope.cancel()

    async def _run(self, has_tried: anyio.Event) -> None:
        while True:
            try:
                async with self.new_node() as node, Server([node.service], tls=self.tls) as server:
                    await server.listen(self.address, reuse_port=True)  # participants ask any worker for outcomes
                    self.coordinator = node.coordinator
                    has_tried.set()
                    await node.wait_stopped()
            except Exception as error:
                if isinstance(error, StorageError) and error.retryable:
                    log.warning("waiting for the shared log: %s", error)
                elif has_tried.is_set():
                    log.exception("the replica has failed, so this worker exits")
                    os.kill(os.getpid(), signal.SIGTERM)
                    return
                else:
                    raise
            finally:
                self.coordinator = None
            has_tried.set()
            await anyio.sleep(1)
