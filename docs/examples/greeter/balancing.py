"""Three servers behind one channel: each call goes to the next one."""

import anyio

from generated.greeter import Hello, Reply
from generated.greeter.services import GreeterBase, GreeterStub
from orbit_net.client import Channel, RoundRobin
from orbit_net.server import Server


class Greeter(GreeterBase):
    """Responds with its location."""

    def __init__(self, place: str) -> None:
        self._place = place

    async def say(self, request: Hello) -> Reply:
        """Return a greeting."""
        return Reply(text=f"Hello from the {self._place}")


async def main() -> None:
    """Serve at three addresses, and call until each has answered."""
    async with (
        Server([Greeter("north")]) as north,
        Server([Greeter("south")]) as south,
        Server([Greeter("west")]) as west,
    ):
        targets = [target for server in (north, south, west) for target in await server.listen("127.0.0.1:0")]
        async with Channel("static:" + ",".join(targets), balancing=RoundRobin()) as channel:
            stub, seen = GreeterStub(channel), set[str]()
            while len(seen) < len(targets):  # round robin skips servers that are still connecting
                seen.add((await stub.say(Hello())).text)
            print(*sorted(seen), sep="\n")


anyio.run(main)
