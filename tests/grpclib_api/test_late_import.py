"""On trio, betterproto's stubs that are imported after the channel has opened."""

import pytest

from support.programs import output_of

pytestmark = pytest.mark.slow

PROGRAM = """
import sys
import anyio
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.proto.orbit.shared import MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceBase
from orbit_net.server import Server

class Echo(ConnectionServiceBase):
    async def open_stream(self, stream):
        async for message in stream:
            await stream.send_message(message)

async def main():
    if sys.argv[1] == "hidden":
        sys.modules["betterproto2.grpclib.grpclib_client"] = None
    async with Server([Echo()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            if sys.argv[1] == "hidden":
                del sys.modules["betterproto2.grpclib.grpclib_client"]
            from betterproto2.grpclib import ServiceStub
            for _ in range(2):
                path, requests = "/orbit.shared.ConnectionService/OpenStream", [MessageProto(message_id=7)]
                replies = ServiceStub(channel)._stream_stream(path, requests, MessageProto, MessageProto)
                try:
                    print(*[reply.message_id async for reply in replies])
                except ConfigurationError:
                    print("refused")

anyio.run(main, backend="trio")
"""


@pytest.mark.parametrize(("package", "results"), [("installed", ["7", "7"]), ("hidden", ["refused", "7"])])
def test_a_late_import_sends_its_requests_or_fails_one_call(package, results):
    assert output_of(PROGRAM, package, warnings="ignore") == results
