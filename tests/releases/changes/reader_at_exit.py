"""A client leaves a call's block after its upload, while another of its tasks waits for the reply.

Changed in 0.8.0: Leaving a call's block waits
0.7.0: lost
now: received
"""

from contextlib import suppress

import anyio
from grpclib.const import Cardinality, Handler

from orbit_net.client import Channel
from orbit_net.errors import OrbitError
from orbit_net.proto.google.protobuf import Empty
from orbit_net.server import Server


class Importer:
    async def load(self, stream):
        async for _ in stream:
            pass
        await anyio.sleep(1)
        await stream.send_message(Empty())

    def __mapping__(self):
        return {"/test.Importer/Load": Handler(self.load, Cardinality.STREAM_STREAM, Empty, Empty)}


async def read(stream):
    try:
        await stream.recv_message()
        print("received")
    except OrbitError:
        print("lost")


async def main():
    async with Server([Importer()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel, anyio.create_task_group() as tasks:
            with suppress(OrbitError):
                async with channel.request("/test.Importer/Load", Cardinality.STREAM_STREAM, Empty, Empty) as stream:
                    await stream.send_message(Empty(), end=True)
                    tasks.start_soon(read, stream)
                    await anyio.sleep(0.1)


anyio.run(main)
