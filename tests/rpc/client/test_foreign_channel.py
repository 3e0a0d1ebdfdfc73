"""A generated stub on grpclib's own channel makes unary calls, and names the channel that its streaming calls need."""

import grpclib.client
import pytest

from orbit_net.errors import ConfigurationError
from orbit_net.health import OrbitHealthService
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.server import Server


@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_streaming_call_on_a_channel_of_grpclib_names_the_channel_that_it_needs():
    async with Server([OrbitHealthService()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with grpclib.client.Channel("127.0.0.1", int(address.rpartition(":")[2])) as channel:
            assert (await HealthServiceStub(channel).check(HealthCheckRequest())).status.name == "SERVING"
            with pytest.raises(ConfigurationError, match=r"Watch cannot use grpclib's.*orbit_net\.client\.Channel"):
                HealthServiceStub(channel).watch(HealthCheckRequest())
            with pytest.raises(ConfigurationError, match="OpenStream cannot use"):
                ConnectionServiceStub(channel).open_stream([])
