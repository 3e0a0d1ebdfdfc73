"""On trio, betterproto's stubs that are imported after the channel has opened: a warning, and no harm to listeners."""

import pytest

from support.programs import output_of

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, gc, logging, sys
import anyio
from orbit_net.client import Channel
from orbit_net.proto.orbit.shared import MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceBase, ConnectionServiceStub
from orbit_net.server import Server

when, stub = sys.argv[1:]
logging.basicConfig(stream=sys.stdout, format="%(message)s")
if when == "early":
    import betterproto2.grpclib

class Pushes(ConnectionServiceBase):
    async def open_stream(self, stream):
        await stream.send_message(MessageProto(message_id=-1))

async def main():
    async with Server([Pushes()]) as server:
        [address] = await server.listen("127.0.0.1:0")
        async with Channel(address) as channel:
            from betterproto2.grpclib import ServiceStub
            for _ in range(2):
                if stub == "betterproto":
                    path = "/orbit.shared.ConnectionService/OpenStream"
                    pushes = ServiceStub(channel)._stream_stream(path, [], MessageProto, MessageProto)
                    print(*[push.message_id async for push in pushes])
                    continue
                async with ConnectionServiceStub(channel).open_stream() as stream:
                    await stream.send_request()
                    print(*[push.message_id async for push in stream])
                    await stream.end()

anyio.run(main, backend="trio")
if stub == "own":  # an asyncio loop that the call had created would now be reported as unclosed
    asyncio.run(asyncio.sleep(0))
    gc.collect()
"""


@pytest.mark.parametrize("stub", ["own", "betterproto"])
@pytest.mark.parametrize(("when", "warnings"), [("early", 0), ("late", 1)])
def test_late_import_warns_once_and_calls_that_only_listen_work(when, warnings, stub):
    words = output_of(PROGRAM, when, stub, warnings="error" if stub == "own" else "ignore")
    assert words[-2:] == ["-1", "-1"]
    assert " ".join(words).count("import the stubs before you open the channel") == warnings
