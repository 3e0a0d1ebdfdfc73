"""A proxy that reloads refuses a call twice, without processing it.

Changed in 0.4.0: A call that the server refused unprocessed
0.3.0: UNAVAILABLE
now: OK
"""

import asyncio
from itertools import count

from _shop import Item, stub_of
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import StreamEnded

from orbit_net.errors import RpcError

attempts = count(1)


async def serve(reader, writer):
    peer = H2Connection(H2Configuration(client_side=False))
    peer.initiate_connection()
    while data := await reader.read(65_536):
        for stream in [event.stream_id for event in peer.receive_data(data) if isinstance(event, StreamEnded)]:
            if next(attempts) <= 2:
                peer.reset_stream(stream, ErrorCodes.REFUSED_STREAM)
            else:
                peer.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
                peer.send_data(stream, bytes(5))
                peer.send_headers(stream, [("grpc-status", "0")], end_stream=True)
        writer.write(peer.data_to_send())
    writer.close()


async def main():
    async with stub_of(serve) as stub:
        try:
            await stub.get(Item())
            print("OK")
        except RpcError as error:
            print(error.status.name)


asyncio.run(main())
