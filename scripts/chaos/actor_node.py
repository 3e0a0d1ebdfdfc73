"""An actor node process: ``actor_node.py BACKEND NAME HOST ETCD FOLDER``. Prints a line when it is ready.

The ledger's socket is in ``FOLDER``. A node whose name starts with ``c`` is a client and hosts no actors.
"""

from __future__ import annotations

import logging
import sys
import time
from collections import Counter
from pathlib import Path
from typing import Any

import anyio

sys.path.append(str(Path(__file__).resolve().parents[1]))

from clusters.json_codec import JsonCodec

from chaos.json_calls import JsonService, JsonStub, control_address, json_channel
from orbit_net.actors import ActorNode, current_invocation
from orbit_net.directory import EtcdNodeResolver, EtcdSettings
from orbit_net.errors import InvocationFailed, OrbitError
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server, ServerSettings

LEASE = 3
PACE = 0.02
"""Seconds that it takes to write a page."""


def book_on(node: ActorNode, ledger: JsonStub) -> type:
    """Return a class of actors that read their state when they are activated, and write it whole."""

    class Book:
        def __init__(self, reference: AddressableReference) -> None:
            self.key = str(reference.key.key)
            self.turns: list[float] = []

        async def on_activate(self) -> None:
            self.fence = current_invocation().fence
            pages = await ledger.call("claim", self.key, self.fence, node.node_id.key)
            if pages is None:
                raise InvocationFailed("this book lives elsewhere by now")
            self.pages = pages

        async def write(self, page: str) -> int:
            began = time.monotonic()
            await anyio.sleep(PACE)
            if not await ledger.call("save", self.key, self.fence, self.pages + 1, page, began):
                raise InvocationFailed("this book lives elsewhere by now")
            self.pages += 1
            return self.pages

        async def walk(self, path: list[str]) -> list[str]:
            """Invoke the next actor of the path, and return the nodes visited."""
            further = await node.ref("Book", path[0]).invoke("walk", path[1:]) if path else []
            return [node.node_id.key, *further]

        async def work(self, seconds: float) -> None:
            self.turns.append(time.monotonic())
            await anyio.sleep(seconds)

        async def begun_since(self, moment: float) -> int:
            """Return how many ``work`` calls started after the given time."""
            return sum(turn > moment for turn in self.turns)

    return Book


class Front:
    """The node's control service for scenarios."""

    def __init__(self, node: ActorNode, directory: EtcdNodeResolver) -> None:
        self._node, self._directory = node, directory

    async def invoke(self, key: str, method: str, arguments: list[Any], timeout: float) -> dict[str, Any]:
        """Invoke a book, and return its value or the error."""
        try:
            return {"value": await self._node.ref("Book", key, timeout=timeout).invoke(method, *arguments)}
        except OrbitError as error:
            return {"error": f"{type(error).__name__}: {error}"}

    async def storm(self, key: str, count: int, seconds: float, timeout: float) -> dict[str, Any]:
        """Invoke one book ``count`` times concurrently; return the outcomes and the finish time."""
        ends: Counter[str] = Counter()
        ref = self._node.ref("Book", key, timeout=timeout)

        async def one() -> None:
            try:
                await ref.invoke("work", seconds)
            except OrbitError as error:
                ends[type(error).__name__] += 1
            else:
                ends["served"] += 1

        async with anyio.create_task_group() as tasks:
            for _ in range(count):
                tasks.start_soon(one)
        return {"ends": ends, "ended": time.monotonic()}

    async def leased(self) -> bool:
        """Return whether the node has a lease."""
        return self._directory.lease is not None


async def run(name: str, host: str, etcd: str, folder: str) -> None:
    """Serve until killed."""
    node_id = NodeId(name)
    async with (
        json_channel(control_address(folder, "ledger")) as channel,
        EtcdNodeResolver([etcd], settings=EtcdSettings(lease=LEASE, timeout=60.0, try_timeout=2.0)) as directory,
        ActorNode(node_id, directory) as node,
        Server([node.service]) as server,
    ):
        node.register(book_on(node, JsonStub(channel)))
        front = Front(node, directory)
        services = [JsonService(front.invoke, front.storm, front.leased)]
        async with Server(services, codec=JsonCodec(), settings=ServerSettings(max_concurrent_streams=1_000)) as entry:
            [address] = await server.listen(f"{host}:0")
            await entry.listen(control_address(folder, name))
            hosted = NodeCapabilities(() if name.startswith("c") else ("Book",))
            await directory.join(NodeInfo(node_id, host, int(address.rpartition(":")[2]), hosted))
            print("ready", flush=True)
            await anyio.sleep_forever()


if __name__ == "__main__":
    backend, *arguments = sys.argv[1:]
    logging.getLogger("orbit_net").setLevel(logging.CRITICAL)  # injected faults would flood the log
    anyio.run(run, *arguments, backend=backend)
