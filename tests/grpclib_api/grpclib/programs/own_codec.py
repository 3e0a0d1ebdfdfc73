"""A codec of one's own, services and methods without generated code, and a Unix socket."""

import json
import tempfile
from pathlib import Path

from grpclib import GRPCError, Status
from grpclib.client import Channel, StreamStreamMethod, UnaryStreamMethod, UnaryUnaryMethod
from grpclib.const import Cardinality, Handler
from grpclib.encoding.base import CodecBase, StatusDetailsCodecBase
from grpclib.metadata import Deadline
from grpclib.server import Server


class Json(CodecBase):
    __content_subtype__ = "json"

    def encode(self, message, message_type):
        return json.dumps(message).encode()

    def decode(self, data, message_type):
        return json.loads(data)


class Details(StatusDetailsCodecBase):
    def encode(self, status, message, details):
        return json.dumps([status.value, message, details]).encode()

    def decode(self, status, message, data):
        return json.loads(data)


class Things:
    async def get(self, stream):
        name = await stream.recv_message()
        if name == "nothing":
            raise GRPCError(Status.NOT_FOUND, "no", {"name": name})
        await stream.send_message({"name": name, "in time": stream.deadline.time_remaining() > 0})

    async def watch(self, stream):
        async for name in stream:
            await stream.send_message([name])

    def __mapping__(self):
        return {
            "/Things/Get": Handler(self.get, Cardinality.UNARY_UNARY, None, None),
            "/Things/List": Handler(self.watch, Cardinality.UNARY_STREAM, None, None),
            "/Things/Watch": Handler(self.watch, Cardinality.STREAM_STREAM, None, None),
        }


async def main():
    options = {"codec": Json(), "status_details_codec": Details()}
    seen = []
    with tempfile.TemporaryDirectory() as folder:
        path = str(Path(folder, "socket"))
        async with Server([Things()], **options) as server:
            await server.start(path=path)
            async with Channel(path=path, **options) as channel:
                get = UnaryUnaryMethod(channel, "/Things/Get", None, None)
                seen.append(await get("a", timeout=60))
                try:
                    await get("nothing")
                except GRPCError as error:
                    seen.append(error.details)
                seen.append(await UnaryStreamMethod(channel, "/Things/List", None, None)("b"))
                seen.append(await StreamStreamMethod(channel, "/Things/Watch", None, None)(["c", "d"]))
                call = channel.request(
                    "/Things/Get", Cardinality.UNARY_UNARY, None, None, deadline=Deadline.from_timeout(60)
                )
                async with call as stream:
                    await stream.send_message("e", end=True)
                    seen.append(await stream.recv_message())
    return seen
