"""A TCP proxy on loopback that a test can turn into a closed port or a black hole."""

from contextlib import asynccontextmanager, suppress

import anyio

from orbit_net._base.aio.tasks import Signal
from support.etcd_server import free_ports

__all__ = ["TcpLink", "tcp_link"]


class TcpLink:
    """Forwards connections from :attr:`port` to the port ``target``."""

    def __init__(self, target, tasks):
        [self.port] = free_ports(1)
        self._target = target
        self._tasks = tasks
        self._listening = self._closed = None
        self._is_silent = False
        self._restored = Signal()

    async def refuse(self):
        """Close all connections, and refuse new ones."""
        listening, self._listening = self._listening, None
        listening.cancel()
        await self._closed.wait()

    async def silence(self):
        """Stall all traffic. Data in flight arrives when the link is restored."""
        self._is_silent = True

    async def restore(self):
        """Forward again."""
        self._is_silent = False
        self._restored.set()
        if self._listening is None:
            await self._tasks.start(self._listen)

    async def _listen(self, task_status):
        self._closed = anyio.Event()
        async with await anyio.create_tcp_listener(local_host="127.0.0.1", local_port=self.port) as listener:
            with anyio.CancelScope() as self._listening:
                task_status.started()
                await listener.serve(self._forward)
        self._closed.set()

    async def _flows(self):
        while self._is_silent:
            await self._restored.wait()

    async def _forward(self, client):
        async def copy(source, sink):
            with suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
                async for data in source:
                    await self._flows()
                    await sink.send(data)
            await self._flows()
            tasks.cancel_scope.cancel()

        async with client:
            await self._flows()
            with suppress(OSError):
                server = await anyio.connect_tcp("127.0.0.1", self._target)
                async with server, anyio.create_task_group() as tasks:
                    tasks.start_soon(copy, client, server)
                    tasks.start_soon(copy, server, client)


@asynccontextmanager
async def tcp_link(target):
    """Run a :class:`TcpLink`."""
    async with anyio.create_task_group() as tasks:
        link = TcpLink(target, tasks)
        await link.restore()
        yield link
        tasks.cancel_scope.cancel()
