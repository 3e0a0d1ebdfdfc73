"""A Connect error has a trailer, a header of the application, and a gateway's token.

Changed in 0.4.0: The `trailing_metadata` of a Connect error
Changed in 0.5.0: The `trailing_metadata` of a Connect error
0.3.0: reads None, forwards cost
0.4.0: reads daily, forwards cost quota x-gateway-token
now: reads daily, forwards cost
"""

import asyncio

from _shop import connect_call

from orbit_net.errors import RpcError

RESPONSE = (
    b"HTTP/1.1 409 Conflict\r\ncontent-type: application/json\r\ncontent-length: 18\r\n"
    b'trailer-cost: 7\r\nquota: daily\r\nx-gateway-token: made-up\r\n\r\n{"code":"aborted"}'
)
try:
    asyncio.run(connect_call(RESPONSE))
except RpcError as error:
    print(f"reads {error.trailing_metadata.get('quota')}, forwards", *error.trailing_metadata)
