"""A liveness probe checks a healthy server whose concurrency limit is in use.

Changed in 0.5.0: `ConcurrencyLimit` does not count
0.4.0: RESOURCE_EXHAUSTED
now: OK
"""

from contextlib import suppress

from _shop import ShopBase, ShopStub, run_in_virtual_time

from orbit_net.errors import RpcError
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.testing import ChannelFor


class Shop(ShopBase):
    async def trade(self, stream):
        await stream.recv_message()


async def main():
    site = ChannelFor([Shop(), GrpcHealthService(HealthRegistry())], server_interceptors=[ConcurrencyLimit(1)])
    async with site as channel, ShopStub(channel).trade() as stream:
        await stream.recv_initial_metadata()
        with suppress(RpcError):
            await (check := HealthStub(channel).check(HealthCheckRequest()))
        print(check.status.name)


run_in_virtual_time(main)
