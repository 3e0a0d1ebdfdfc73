"""The connection breaks between two fields of a reply that has no length.

Changed in 0.4.0: A binary, uncompressed unary Connect reply
0.3.0: OK with the kind ''
now: UNAVAILABLE
"""

import asyncio

from _shop import Item, connect_call

from orbit_net.errors import RpcError

start = bytes(Item("tea", "green"))[: len(bytes(Item("tea")))]
try:
    reply = asyncio.run(connect_call(b"HTTP/1.1 200 OK\r\ncontent-type: application/proto\r\n\r\n" + start))
    print(f"OK with the kind {reply.kind!r}")
except RpcError as error:
    print(error.status.name)
