"""A pool with a short keepalive interval watches the health of a node.

Changed in 0.8.0: A server with an Orbit service allows
0.7.0: disconnected
now: open
"""

import anyio

from orbit_net import orbit_rs as orbit
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.server import Server


async def main():
    config = orbit.TransportConfig(keep_alive_interval=10)
    async with Server([orbit.OrbitHealthService()]) as server, orbit.ConnectionPool(config) as pool:
        [address] = await server.listen("127.0.0.1:0")
        stub = orbit.HealthServiceStub(await pool.get_connection(address))
        try:
            with anyio.move_on_after(45):  # 0.7.0 disconnects at the fourth ping
                async for _ in stub.watch(HealthCheckRequest(service="orbit")):
                    pass
        except orbit.OrbitError:
            return "disconnected"
        return "open"


print(anyio.run(main))
