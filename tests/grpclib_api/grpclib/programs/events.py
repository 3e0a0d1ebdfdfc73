"""Listeners on both sides, and what they see in which order."""

# ruff: noqa: N802 - methods are called as in the proto

from grpclib import GRPCError, Status
from grpclib.events import (
    RecvInitialMetadata,
    RecvMessage,
    RecvRequest,
    RecvTrailingMetadata,
    SendInitialMetadata,
    SendMessage,
    SendRequest,
    SendTrailingMetadata,
    listen,
)
from grpclib.testing import ChannelFor
from relay.v1.relay_grpc import RelayBase, RelayStub
from relay.v1.relay_pb2 import Note, Reply


class Relay(RelayBase):
    async def Say(self, stream):
        note = await stream.recv_message()
        if note.text == "refuse":
            raise GRPCError(Status.PERMISSION_DENIED, "no")
        await stream.send_message(Reply(text=stream.metadata["token"]))

    async def Count(self, stream):
        await stream.send_initial_metadata()
        await stream.recv_message()
        await stream.send_message(Reply())

    async def Sum(self, stream):
        await stream.send_message(Reply())

    async def Chat(self, stream):
        async for _ in stream:
            await stream.send_message(Reply())


def record(seen, target, *kinds):
    async def take(event):
        seen.append((type(event).__name__, getattr(event, "method_name", None), getattr(event, "status", None)))

    for kind in kinds:
        listen(target, kind, take)


async def authorize(event):
    event.metadata["token"] = "secret"


async def main():
    here, there = [], []
    pair = ChannelFor([Relay()])
    async with pair as channel:
        record(here, channel, SendRequest, SendMessage, RecvInitialMetadata, RecvMessage, RecvTrailingMetadata)
        record(there, pair._server, RecvRequest, RecvMessage, SendInitialMetadata, SendMessage, SendTrailingMetadata)
        listen(channel, SendRequest, authorize)
        stub = RelayStub(channel)
        replies = [await stub.Say(Note()), await stub.Count(Note()), await stub.Sum([]), await stub.Chat([Note()])]
        try:
            await stub.Say(Note(text="refuse"))
        except GRPCError as error:
            replies.append(error.status)
    return [here, there, replies]
