"""What a client catches, and what a handler goes through, in the clauses that grpclib's users write."""

# ruff: noqa: N802 - methods are called as in the proto

import anyio
from google.rpc.error_details_pb2 import ErrorInfo
from grpclib import GRPCError, Status
from grpclib.client import Channel
from grpclib.exceptions import ProtocolError, StreamTerminatedError
from grpclib.server import Server
from relay.v1.relay_grpc import RelayBase, RelayStub
from relay.v1.relay_pb2 import Note, Reply


class Relay(RelayBase):
    def __init__(self):
        self.inner = None
        self.begun = anyio.Event()
        self.cleaned = anyio.Event()

    async def Say(self, stream):
        note = await stream.recv_message()
        match note.text:
            case "refuse":
                raise GRPCError(Status.NOT_FOUND, "nöbody", [ErrorInfo(reason="away")])
            case "break":
                raise RuntimeError("a secret")
            case "reset":
                await stream.cancel()
            case "nothing":
                return
            case "pass on":
                await self.inner.Say(Note(text="refuse"))
            case "wrong type":
                await stream.send_message(Note())
            case "wait":
                await self.wait()
        await stream.send_message(Reply(text=note.text))

    async def wait(self):
        self.begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=True):
                await anyio.sleep(0.01)
            self.cleaned.set()

    async def Count(self, stream):
        await stream.recv_message()
        await stream.send_message(Reply(number=1))
        await self.wait()

    async def Sum(self, stream):
        raise NotImplementedError

    async def Chat(self, stream):
        async for note in stream:
            await stream.send_message(Reply(text=note.text))


async def outcome(call):
    try:
        await call
    except TimeoutError:
        return "too late"
    except ConnectionRefusedError:
        return "refused"
    except StreamTerminatedError:
        return "terminated"
    except ProtocolError:
        return "misused"
    except GRPCError as error:
        return error.status, error.message, error.details
    return "fine"


async def raises(kind, call):
    try:
        await call
    except kind:
        return kind


async def misuse(stub):
    async with stub.Chat.open() as stream:
        await stream.send_request()
        yield await outcome(stream.send_request())
        await stream.send_message(Note(), end=True)
        yield await outcome(stream.send_message(Note()))
        yield await outcome(stream.end())
    async with stub.Say.open() as stream:
        yield await outcome(stream.end())
        yield await outcome(stream.recv_message())
        await stream.send_message(Note())
        yield await outcome(stream.send_message(Note()))


async def main():
    service = Relay()
    server = Server([service])
    await server.start("127.0.0.1", 0)
    port = server._server.sockets[0].getsockname()[1]
    async with Channel("127.0.0.1", port) as channel:
        stub = service.inner = RelayStub(channel)
        texts = ("refuse", "break", "reset", "nothing", "pass on", "wrong type")
        seen = [
            *[await outcome(stub.Say(Note(text=text))) for text in texts],
            await raises(TypeError, stub.Say(Reply())),
            await raises(ValueError, stub.Say(Note(), metadata={"bad key": "x"})),
            await raises(TypeError, stub.Say(Note(), metadata={"key": 5})),
            await outcome(stub.Sum([])),
            [each async for each in misuse(stub)],
            await outcome(stub.Say(Note(text="wait"), timeout=0.2)),
        ]

        service.begun, service.cleaned = anyio.Event(), anyio.Event()
        async with stub.Count.open() as stream:
            await stream.send_message(Note(), end=True)
            await stream.recv_message()
            await service.begun.wait()
            await stream.cancel()
        await service.cleaned.wait()

        service.begun = anyio.Event()
        async with anyio.create_task_group() as tasks:

            async def lose():
                seen.append(await outcome(stub.Say(Note(text="wait"))))

            tasks.start_soon(lose)
            await service.begun.wait()
            channel.close()

    server.close()
    await server.wait_closed()
    channel = Channel("127.0.0.1", port)
    seen.append(await outcome(RelayStub(channel).Say(Note())))
    # Whoever waits for a server asks again and again, and it may be there the next time.
    async with Server([service]) as server:
        await server.start("127.0.0.1", port)
        seen.append(await outcome(RelayStub(channel).Say(Note())))
        channel.close()
    return seen
