"""User code that returns while one of its cancel scopes is open costs a line in the log, and ends no server."""

import pytest

from support.programs import output_of

pytestmark = pytest.mark.slow

# In a process of its own: the event loop reports the abandoned generators whenever they are collected.
PROGRAM = """
import logging, sys
from contextlib import AsyncExitStack
import anyio
from orbit_net.actors import OrbitConnectionService
from orbit_net.client import Channel
from orbit_net.health import OrbitHealthService
from orbit_net.model import NodeId
from orbit_net.proto.orbit import shared
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.server import Server

loop, place, way = sys.argv[1:]
logging.getLogger().addHandler(logging.NullHandler())
logged = logging.Handler(logging.ERROR)
logged.emit = lambda record: seen.add("logged")
logging.getLogger("orbit_net").addHandler(logged)
sys.unraisablehook = lambda event: None
seen, channels = set(), []

async def with_timeout(address):
    with anyio.fail_after(30):
        yield

async def with_channel(address):
    async with Channel(address) as channel:
        async for change in HealthServiceStub(channel).watch(shared.HealthCheckRequest()):
            yield change

async def main():
    async def leave_open(where):
        if where != place:
            return
        if way == "shared_channel":
            if not channels:
                channels.append(await resources.enter_async_context(Channel(behind)))
            return
        async for _ in globals()[way](behind):
            return

    async def invoke(request):
        await leave_open("invocation")
        return "1"

    class Service(OrbitConnectionService):
        async def get_connection_info(self, request):
            await leave_open("handler")
            return await super().get_connection_info(request)

    actor = shared.AddressableReferenceProto(addressable_type="A", key=shared.KeyProto(string_key="k"))
    request = shared.InvocationRequestProto(reference=actor, method="m", arguments="[]")
    message = shared.MessageProto(message_id=1, content=shared.MessageContentProto(invocation_request=request))
    async with Server([OrbitHealthService()]) as backend, AsyncExitStack() as resources:
        [behind] = await backend.listen("127.0.0.1:0")
        async with Server([Service(NodeId("a"), invoke)]) as server:
            [address] = await server.listen("127.0.0.1:0")
            async with Channel(address) as channel:
                stub = ConnectionServiceStub(channel)
                for _ in range(3):
                    await stub.get_connection_info(shared.ConnectionInfoRequestProto(), timeout=30)
                    [reply] = [reply.content async for reply in stub.open_stream([message], timeout=30)]
                    print(reply.invocation_response.value)
                async with stub.open_stream(timeout=30) as stream:
                    for number in range(1, 41):
                        message.message_id = number
                        await stream.send_message(message)
                        assert (await stream.recv_message()).content.invocation_response.value == "1"
                    await stream.cancel()

anyio.run(main, backend=loop)
print(*seen)
"""


@pytest.mark.parametrize("way", ["with_timeout", "with_channel", "shared_channel"])
@pytest.mark.parametrize("place", ["handler", "invocation"])
def test_server_goes_on_after_user_code_has_left_a_scope_open(place, way, anyio_backend_name):
    output = output_of(PROGRAM, anyio_backend_name, place, way, warnings="ignore")
    assert output[:3] == ["1", "1", "1"]
    assert way != "with_timeout" or output[3:] == ["logged"]
