"""Stubs and services of betterproto2 on a channel and a server of grpclib."""

from generated_betterproto2.relay.v1 import Note, RelayBase, RelayStub, Reply
from grpclib.client import Channel
from grpclib.server import Server


class Relay(RelayBase):
    async def say(self, message):
        return Reply(text=message.text.upper())

    async def count(self, message):
        for number in range(message.number):
            yield Reply(number=number)

    async def sum(self, messages):
        return Reply(number=sum([message.number async for message in messages]))

    async def chat(self, messages):
        async for message in messages:
            yield Reply(text=message.text)


async def notes(*texts):
    for text in texts:
        yield Note(text=text, number=len(text))


async def main():
    server = Server([Relay()])
    await server.start("127.0.0.1", 0)
    channel = Channel("127.0.0.1", server._server.sockets[0].getsockname()[1])
    stub = RelayStub(channel)
    seen = [
        await stub.say(Note(text="a"), timeout=60),
        [reply async for reply in stub.count(Note(number=3))],
        await stub.sum(notes("a", "bc")),
        [reply async for reply in stub.chat(notes("a", "b"))],
    ]
    channel.close()
    server.close()
    await server.wait_closed()
    return seen
