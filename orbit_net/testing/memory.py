"""In-memory byte streams, connectors and networks, for deterministic tests without sockets."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import anyio
from anyio.streams.buffered import BufferedByteReceiveStream
from anyio.streams.stapled import StapledByteStream

from orbit_net._base.public import set_module
from orbit_net.errors import ConnectError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine

    from anyio.abc import ByteStream

    from orbit_net._base.aio.tasks import Tasks

__all__ = ["MemoryConnector", "MemoryNetwork", "memory_pair"]


def memory_pair(capacity: int = 16) -> tuple[ByteStream, ByteStream]:
    """Return the two ends of an in-memory connection. Each direction buffers ``capacity`` writes.

    Close both ends after use.
    """
    there: Any
    back: Any
    there, arrivals = anyio.create_memory_object_stream[bytes](capacity)
    back, answers = anyio.create_memory_object_stream[bytes](capacity)
    return (
        StapledByteStream(there, BufferedByteReceiveStream(answers)),
        StapledByteStream(back, BufferedByteReceiveStream(arrivals)),
    )


@set_module("orbit_net.testing")
class MemoryConnector:
    """An in-memory connector for a :class:`~orbit_net.client.Channel`, which passes each connection to ``accept``.

    ``accept`` (such as ``server.serve_stream``) runs in ``tasks``. ``wrap`` wraps the channel's end, for example in a
    :class:`~orbit_net.testing.FaultyStream`. ``connects`` counts the connection attempts, and ``links`` has the
    channel's end of each connection.

    Example::

        async with Server([Greeter()]) as server, anyio.create_task_group() as tasks:
            async with Channel("memory:1", connector=MemoryConnector(tasks, server.serve_stream)) as channel:
                reply = await GreeterStub(channel).say(Hello(name="Ada"))
            server.close()
    """

    def __init__(
        self,
        tasks: Tasks,
        accept: Callable[[ByteStream], Coroutine[Any, Any, None]],
        *,
        wrap: Callable[[ByteStream], ByteStream] | None = None,
    ) -> None:
        self.connects = 0
        self.links: list[ByteStream] = []
        self._tasks = tasks
        self._accept = accept
        self._wrap = wrap

    async def __call__(self) -> ByteStream:
        """Create a connection and return the channel's end."""
        self.connects += 1
        ours, theirs = memory_pair()
        if self._wrap is not None:
            ours = self._wrap(ours)
        self.links.append(ours)
        self._tasks.start_soon(self._accept, theirs)
        return ours

    def __repr__(self) -> str:
        return f"<MemoryConnector {self.connects} connects>"


@set_module("orbit_net.testing")
class MemoryNetwork:
    """An in-memory network of servers, addressed by target. Accepted connections run in ``tasks``.

    Targets in ``down`` refuse new connections. ``connects`` lists the target of every attempt, including refused ones.
    ``streams`` has the (client, server) ends of each connection that has not been cut. Call :meth:`close` before
    ``tasks`` exits.

    Example::

        network = MemoryNetwork(tasks)
        network.serve("node-1:1", server.serve_stream)
        channel = Channel("node-1:1", connector=network.connector("node-1:1"))
        network.down.add("node-1:1")
        await network.cut()
    """

    def __init__(self, tasks: Tasks) -> None:
        self.connects: list[str] = []
        self.streams: list[tuple[ByteStream, ByteStream]] = []
        self.down: set[str] = set()
        self._tasks = tasks
        self._accept: dict[str, Callable[[ByteStream], Coroutine[Any, Any, None]]] = {}

    def serve(self, target: str, accept: Callable[[ByteStream], Coroutine[Any, Any, None]]) -> None:
        """Pass new connections to ``target`` to ``accept(stream)``, replacing any earlier handler."""
        self._accept[target] = accept

    async def connect(self, target: str) -> ByteStream:
        """Connect to ``target``. Raises :class:`ConnectError` if it is down or has no server."""
        self.connects.append(target)
        if target in self.down or target not in self._accept:
            raise ConnectError(f"cannot connect: no in-memory server listens at {target}")
        ours, theirs = self._pair(target)
        self.streams.append((ours, theirs))
        self._tasks.start_soon(self._accept[target], theirs)
        return ours

    def _pair(self, target: str) -> tuple[ByteStream, ByteStream]:
        return memory_pair()

    def connector(self, target: str) -> Callable[[], Awaitable[ByteStream]]:
        """Return the connector of a channel to ``target``."""
        return partial(self.connect, target)

    async def cut(self) -> None:
        """Break every open connection at both ends."""
        streams, self.streams = self.streams, []
        for pair in streams:
            for end in pair:
                await end.aclose()

    async def close(self) -> None:
        """Break all connections and refuse new ones."""
        self._accept.clear()
        await self.cut()

    def __repr__(self) -> str:
        return f"<MemoryNetwork {len(self._accept)} targets, {len(self.down)} down, {len(self.streams)} connections>"
