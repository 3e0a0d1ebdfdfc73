"""A node with the orders of ``support.orders``, in the release on the path. It ends with its standard input."""

import sys

import anyio

import orbit_net.actors
from orbit_net.node import EmbeddedNode


async def main(address, data):
    vars(orbit_net.actors).setdefault("index", lambda *fields: lambda kind: kind)  # 0.14.0 has none
    from support.orders import Order

    async with EmbeddedNode("a", {"a": address}, data=data, actors=[Order]) as node:
        await node.wait_ready()
        print(orbit_net.__file__, flush=True)
        await anyio.to_thread.run_sync(sys.stdin.read)


if __name__ == "__main__":
    anyio.run(main, *sys.argv[1:])
