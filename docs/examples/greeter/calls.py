"""The four kinds of call, and an error status."""

from collections.abc import AsyncIterator

import anyio

from generated.greeter import Hello, Reply
from generated.greeter.services import GreeterBase, GreeterStub
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server, ServerStream, current_call
from orbit_net.status import Status


class Greeter(GreeterBase):
    """Says hello, in four ways."""

    async def say(self, request: Hello) -> Reply:
        """Unary: one request, one response."""
        if not request.name:
            current_call().abort(Status.INVALID_ARGUMENT, "the name is empty")
        return Reply(text=f"Hello, {request.name}")

    async def repeat(self, request: Hello) -> AsyncIterator[Reply]:
        """Server streaming: each yielded message is sent."""
        for number in (1, 2, 3):
            yield Reply(text=f"{number}: hello, {request.name}")

    async def gather(self, requests: AsyncIterator[Hello]) -> Reply:
        """Client streaming: the iterator ends when the client half-closes."""
        names = [request.name async for request in requests]
        return Reply(text=f"Hello, {' and '.join(names)}")

    async def chat(self, stream: ServerStream[Hello, Reply]) -> None:
        """Bidirectional: receive and send in any order."""
        async for request in stream:
            await stream.send_message(Reply(text=f"Hello, {request.name}"))


async def call(stub: GreeterStub) -> None:
    """Make each kind of call."""
    reply = await stub.say(Hello(name="Ada"), timeout=5)
    print("unary:           ", reply.text)

    async with stub.repeat(Hello(name="Bob")) as replies:  # leaving the block early ends the call
        print("server streaming:", [reply.text async for reply in replies])

    reply = await stub.gather(Hello(name=name) for name in ("Ada", "Bob"))  # an async iterator does as well
    print("client streaming:", reply.text)

    async with stub.chat() as stream:
        for name in ("Cyd", "Dee"):
            await stream.send_message(Hello(name=name))
            answer = await stream.recv_message()  # None when the server has ended its side
            print("both streaming:  ", answer and answer.text)
        await stream.end()

    try:
        await stub.say(Hello())
    except RpcError as error:
        print("refused:         ", error.status.name, "-", error.message)


async def main() -> None:
    """Serve, and call."""
    async with Server([Greeter()]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            await call(GreeterStub(channel))


if __name__ == "__main__":
    anyio.run(main)
