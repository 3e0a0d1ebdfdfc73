"""A service and a client in the shape of grpclib's README: all four kinds of call, by a stub and by its streams."""

# ruff: noqa: N802 - methods are called as in the proto

from grpclib.client import Channel
from grpclib.server import Server, Stream
from relay.v1.relay_grpc import RelayBase, RelayStub
from relay.v1.relay_pb2 import Note, Reply


class Relay(RelayBase):
    async def Say(self, stream: Stream[Note, Reply]) -> None:
        note = await stream.recv_message()
        await stream.send_message(Reply(text=f"Hello, {note.text}!"))

    async def Count(self, stream: Stream[Note, Reply]) -> None:
        note = await stream.recv_message()
        for number in range(note.number):
            await stream.send_message(Reply(number=number))

    async def Sum(self, stream: Stream[Note, Reply]) -> None:
        total = 0
        async for note in stream:
            total += note.number
        await stream.send_initial_metadata(metadata={"total": str(total)})
        await stream.send_message(Reply(number=total))
        await stream.send_trailing_metadata(metadata={"who": stream.metadata["who"], "who-bin": b"\xff"})

    async def Chat(self, stream: Stream[Note, Reply]) -> None:
        async with stream:
            async for note in stream:
                await stream.send_message(Reply(text=note.text.upper()))


async def by_the_stub(stub):
    return [
        await stub.Say(Note(text="Dr. Strange")),
        await stub.Count(Note(number=3)),
        await stub.Sum([Note(number=1), Note(number=2)], metadata={"who": "me"}),
        await stub.Chat([Note(text="a"), Note(text="b")], timeout=60),
        await stub.Chat([]),
        len((await stub.Say(Note(text=5_000_000 * "x"))).text),
    ]


async def by_its_streams(stub):
    seen = []
    async with stub.Count.open(timeout=60) as stream:
        await stream.send_message(Note(number=2), end=True)
        seen.append([reply.number async for reply in stream])
    async with stub.Sum.open(metadata=[("who", "you")]) as stream:
        await stream.send_request()
        await stream.send_message(Note(number=7))
        await stream.end()
        await stream.recv_initial_metadata()
        seen += [stream.initial_metadata["total"], await stream.recv_message()]
        await stream.recv_trailing_metadata()
        seen += [stream.trailing_metadata["who"], stream.trailing_metadata["who-bin"], stream.peer.addr()[0]]
    async with stub.Chat.open() as stream:
        for text in "xyz":
            await stream.send_message(Note(text=text))
            seen.append((await stream.recv_message()).text)
        await stream.end()
        seen.append(await stream.recv_message())
    return seen


async def main():
    server = Server([Relay()])
    await server.start("127.0.0.1", 0)
    port = server._server.sockets[0].getsockname()[1]

    seen = []
    async with Channel("127.0.0.1", port) as channel:
        seen += [await by_the_stub(RelayStub(channel)), await by_its_streams(RelayStub(channel))]

        # As some do after an error.
        channel.close()
        seen.append((await RelayStub(channel).Say(Note(text="anew"))).text)

    # Without a block, as long-lived programs have it.
    channel = Channel(host="localhost", port=port)
    stub = RelayStub(channel)
    seen.append((await stub.Say(Note(text="again"))).text)
    channel.close()
    seen.append((await stub.Say(Note(text="and again"))).text)
    channel.close()

    server.close()
    await server.wait_closed()
    return seen
