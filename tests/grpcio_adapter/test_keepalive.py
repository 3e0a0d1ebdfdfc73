"""A channel limits its pings as grpcio does, whose schedule takes minutes to observe."""

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net.grpcio._options import _Options, _settings
from orbit_net.grpclib.config import server_settings
from orbit_net.testing import ChannelFor, virtual_time
from support.failing_peer import PATH, RawCodec

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

PAUSE = 35
PAUSES = 5


class Service:
    def __mapping__(self):
        return {PATH: Handler(self.handle, Cardinality.STREAM_STREAM, bytes, bytes)}

    async def handle(self, stream):
        if await stream.recv_message() == b"server":
            for _ in range(PAUSES):
                await anyio.sleep(PAUSE)
                await stream.send_message(b"data")
        await anyio.sleep_forever()


async def count_pings(limit, sender):
    options = {"grpc.keepalive_time_ms": 10_000, "grpc.http2.bdp_probe": 0}
    if limit is not None:
        options["grpc.http2.max_pings_without_data"] = limit
    settings = _settings(_Options(options.items()), None, "test")
    async with (
        virtual_time(),
        ChannelFor([Service()], RawCodec(), settings=settings, server_settings=server_settings()) as channel,
        channel.request(PATH, Cardinality.STREAM_STREAM, bytes, bytes) as stream,
    ):
        await stream.send_message(sender)
        for _ in range(PAUSES):
            await anyio.sleep(PAUSE)
            if sender == b"client":
                await stream.send_message(b"data")
        await stream.cancel()
        return channel.subchannel.connection.counters.keepalives


@pytest.mark.parametrize(("limit", "pings"), [(None, 4), (1, 3), (8, 9)])
async def test_quiet_call_is_pinged_once_a_minute_beyond_the_limit(limit, pings):
    assert await count_pings(limit, b"neither") == pings


@pytest.mark.parametrize(
    ("limit", "sender", "least"),
    [(0, b"neither", 15), (-1, b"neither", 15), (None, b"client", 9), (None, b"server", 6)],
)
async def test_pings_continue_with_data_or_without_a_limit(limit, sender, least):
    assert await count_pings(limit, sender) >= least
