"""A client sends two messages on a stream, and then blocks until the server has both.

Changed in 0.8.0: A streamed message is [in the socket]
0.7.0: late
now: in time
"""

import threading

import anyio
from grpclib.const import Cardinality, Handler

from orbit_net import sync
from orbit_net.client import Channel
from orbit_net.proto.google.protobuf import Empty

arrived = threading.Event()


class Recorder:
    async def record(self, stream):
        for _ in range(2):
            await stream.recv_message()
        arrived.set()
        await stream.send_message(Empty())

    def __mapping__(self):
        return {"/test.Recorder/Record": Handler(self.record, Cardinality.STREAM_UNARY, Empty, Empty)}


async def main(address):
    async with (
        Channel(address) as channel,
        channel.request("/test.Recorder/Record", Cardinality.STREAM_UNARY, Empty, Empty) as stream,
    ):
        for _ in range(2):
            await stream.send_message(Empty())
        print("in time" if arrived.wait(5) else "late")
        await stream.end()
        await stream.recv_message()


with sync.Server([Recorder()]) as server:
    anyio.run(main, *server.listen("127.0.0.1:0"))
