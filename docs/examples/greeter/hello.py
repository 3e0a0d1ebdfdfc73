"""Hello world: a server, a channel, one call.

The package ``generated`` comes from:

    orbit-net gen --proto-path . --out generated greeter.proto
"""

import anyio

from generated.greeter import Hello, Reply
from generated.greeter.services import GreeterBase, GreeterStub
from orbit_net.client import Channel
from orbit_net.server import Server


class Greeter(GreeterBase):
    """The service of greeter.proto."""

    async def say(self, request: Hello) -> Reply:
        """Return a greeting."""
        return Reply(text=f"Hello, {request.name}")


async def main() -> None:
    """Start a server on a free port, and call it."""
    async with Server([Greeter()]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            reply = await GreeterStub(channel).say(Hello(name="Ada"), timeout=5)
            print(reply.text)


if __name__ == "__main__":
    anyio.run(main)
