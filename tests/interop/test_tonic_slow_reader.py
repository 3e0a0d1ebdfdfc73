"""Small messages reach a tonic peer that reads them slowly: an application's streams, ``OpenStream`` and ``Watch``.

The peer has Orbit-RS's production settings: keepalive pings every 30 s with a timeout of 10 s, and an adaptive window.
Some cases also use tonic's default windows. The reader's lag only provokes a failure; no assertion depends on a time.
"""

from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import anyio
import pytest

from orbit_net.actors import ActorNode
from orbit_net.client import Channel
from orbit_net.compiler import load_protos
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import RpcError
from orbit_net.health import HealthRegistry, OrbitHealthService, ServingStatus
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.proto.orbit.shared import InvocationRequestProto, MessageContentProto, MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.server import Server
from support.timeouts import HANG
from tonic_peer import missing, tonic, tonic_server

pytestmark = [pytest.mark.anyio, pytest.mark.gate, pytest.mark.skipif(bool(missing()), reason=str(missing()))]

PRODUCTION = {"adaptive": "true", "lag": 0.02, "lag_count": 10}
"""A reader that falls behind a burst, and then catches up. About 145 unread rows in frames of their own overrun it."""
DEFAULT_SERVER = {"adaptive": "false", "lag": 0.05, "lag_count": 10}
"""A server that 2,300 such rows overrun."""
DEFAULT_CLIENT = {"adaptive": "false", "lag": 0.18, "lag_count": 10}
"""A client that 11,500 such rows overrun."""
BACKLOG = {"adaptive": "true", "lag": 0.05, "count": 40}
"""A client that reads for 2 s after the last message was sent, in which hyper sends more than three pings."""


@pytest.fixture(scope="module")
def api():
    return load_protos(Path(__file__).parent / "tonic").rows


def rows(api, count):
    return (api.Row(number=number, text="the order is paid") for number in range(1, count + 1))


def source(api, *, stays_open=False):
    class Source(api.services.RowsBase):
        async def download(self, request):
            for row in rows(api, request.rows):
                yield row
            if stays_open:
                await anyio.sleep_forever()

    return Source()


@asynccontextmanager
async def serving(service, caplog):
    """Yield a server's address. Check its log, since tonic still reads its backlog after losing the connection."""
    async with Server([service]) as server:
        [target] = await server.listen("127.0.0.1:0")
        yield target
    assert "too_many_" not in caplog.text


@pytest.mark.parametrize("streams", [1, 10])
@pytest.mark.parametrize(
    ("reader", "total"), [(PRODUCTION, 1_000), (DEFAULT_SERVER, 5_000)], ids=["adaptive", "default"]
)
async def test_upload_reaches_a_slow_server(api, reader, total, streams):
    each = total // streams

    async def upload(stub):
        assert await stub.upload(rows(api, each), timeout=HANG) == api.Count(rows=each)

    async with tonic_server(**reader) as peer, Channel(peer.target) as channel, anyio.create_task_group() as tasks:
        for _ in range(streams):
            tasks.start_soon(upload, api.services.RowsStub(channel))


@pytest.mark.parametrize("streams", [1, 10])
@pytest.mark.parametrize(
    ("reader", "total"), [(PRODUCTION, 1_000), (DEFAULT_CLIENT, 15_000)], ids=["adaptive", "default"]
)
async def test_download_reaches_a_slow_client(api, caplog, reader, total, streams):
    each = total // streams
    async with serving(source(api), caplog) as target:
        events = await tonic("download", target, rows=each, streams=streams, **reader)
    assert events == [{"event": "downloaded", "rows": each}] * streams


async def test_bursts_on_eight_streams_reach_a_client_that_lags(api, caplog):
    class Bursts(api.services.RowsBase):
        async def download(self, request):
            for row in rows(api, request.rows):
                if row.number % 12 == 1:
                    await anyio.sleep(0.09)
                yield row

    async with serving(Bursts(), caplog) as target:
        events = await tonic("download", target, rows=96, streams=8, adaptive="true", lag=1, lag_count=1)
    assert events == [{"event": "downloaded", "rows": 96}] * 8


async def test_quiet_feed_survives_a_client_that_reads_its_backlog(api, caplog):
    async with serving(source(api, stays_open=True), caplog) as target:
        events = await tonic("download", target, rows=BACKLOG["count"], **BACKLOG)
    assert events == [{"event": "downloaded", "rows": BACKLOG["count"]}]


async def test_sender_that_awaits_between_rows_and_overruns_the_server_gets_the_cause_and_a_remedy(api):
    async def trickle():
        for row in rows(api, 2_000):
            yield row
            await anyio.sleep(0.001)

    async with tonic_server(adaptive="true", lag=HANG) as peer, Channel(peer.target) as channel:
        with pytest.raises(RpcError, match=r"too_many_data_frames .*send fewer and larger"):
            await api.services.RowsStub(channel).upload(trickle(), timeout=HANG)


async def test_invocations_on_open_stream_reach_a_slow_server():
    content = MessageContentProto(invocation_request=InvocationRequestProto(method="add", arguments="[1]"))
    requests = (MessageProto(message_id=number, content=content) for number in range(500))
    async with tonic_server(**PRODUCTION) as peer, Channel(peer.target) as channel:
        async with ConnectionServiceStub(channel).open_stream(requests, timeout=HANG) as answers:
            assert [answer.message_id async for answer in answers] == list(range(500))


class Counter:
    def __init__(self, reference):
        self.total = 0

    async def add(self, amount):
        self.total += amount
        return self.total


async def test_answers_on_open_stream_reach_a_slow_client(caplog):
    here = NodeInfo(NodeId("n1"), "127.0.0.1", 1, NodeCapabilities(("Counter",)))
    node = ActorNode(here.id, StaticNodeResolver([here], local=here.id))
    node.register(Counter)
    async with node, serving(node.service, caplog) as target:
        events = await tonic("invoke", target, arguments="[1]", count=500, patience=HANG, **PRODUCTION)
    assert [answer["body"] for answer in events.named("answer")] == [{"value": str(n)} for n in range(1, 501)]


@pytest.mark.parametrize("reader", [BACKLOG, {**PRODUCTION, "count": 500}], ids=["backlog", "burst"])
async def test_watch_of_a_flapping_service_reaches_a_slow_client(caplog, reader):
    statuses = [ServingStatus.SERVING, ServingStatus.NOT_SERVING] * (reader["count"] // 2)
    changes = iter(statuses)
    registry = HealthRegistry()
    registry.set("orbit", next(changes))

    class Flapping(OrbitHealthService):
        async def watch(self, request):
            async with aclosing(super().watch(request)) as responses:
                async for response in responses:
                    yield response
                    registry.set("orbit", next(changes, statuses[-1]))

    async with serving(Flapping(registry), caplog) as target:
        events = await tonic("watch", target, **reader)
    assert events == [{"event": "health", "status": status.name} for status in statuses]
