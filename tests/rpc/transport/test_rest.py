"""A connection without calls keeps no task but the reader's, and nobody notices. In virtual time."""

import sys
from contextvars import ContextVar

import anyio
import pytest
from hyperframe.frame import GoAwayFrame, HeadersFrame, PingFrame

from orbit_net._rpc.http2 import HeaderTemplate, KeepaliveSettings, LifeSettings, ServerKeepaliveSettings
from orbit_net._rpc.transport.connection_timers import ConnectionTimers
from orbit_net.net import Connection, UpkeepSettings
from orbit_net.testing import virtual_time
from support.memory import memory_pair
from support.rawpeer import RawPeer, request_headers
from support.settle import until

pytestmark = pytest.mark.anyio

REQUEST = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a.B/C"), (b"te", b"trailers")])
RESPONSE = HeaderTemplate([(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-status", b"0")])
REST = 60.0
whose: ContextVar[str] = ContextVar("whose", default="nobody's")


def tasks_now():
    """Return how many tasks asyncio has; trio's connections keep theirs."""
    asyncio = sys.modules["asyncio"]
    return len(asyncio.all_tasks())


class Resting:
    """A connection that has begun and rests, and its peer."""

    def __init__(self, tasks, *, client, **options):
        ours, theirs = memory_pair()
        self.requests = []
        keepalive = KeepaliveSettings() if client else ServerKeepaliveSettings()
        upkeep = UpkeepSettings(**{"keepalive": keepalive} | options)
        self.connection = Connection(ours, client=client, upkeep=upkeep, on_request=self.requests.append)
        self.peer = RawPeer(theirs)
        tasks.start_soon(self.connection.run)

    async def rest(self):
        """Say hello, and wait until all is quiet."""
        await (self.peer.accept() if self.connection.client else self.peer.begin())
        await until(lambda: self.connection.ready and self.connection.wire.state.settings_acknowledged)
        await anyio.sleep(REST)
        assert self.connection.writer.idle


@pytest.fixture
async def resting():
    """Make them; they are cancelled at the end."""
    made = []

    async def make(**options):
        made.append(Resting(tasks, **options))
        await made[-1].rest()
        return made[-1]

    async with virtual_time(), anyio.create_task_group() as tasks:
        yield make
        tasks.cancel_scope.cancel()
    for one in made:
        await one.peer.stream.aclose()


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("client", [True, False])
async def test_only_the_reader_stays(resting, client):
    """Writer and upkeep have tasks while there is something to do, and none in between."""
    one = await resting(client=client)
    least = tasks_now()
    for _ in range(3):
        await one.peer.send(PingFrame(0, b"12345678"))
        await one.peer.read(PingFrame)
        await anyio.sleep(1.0)
        assert tasks_now() > least
        await anyio.sleep(REST)
        assert tasks_now() == least


async def test_a_call_ends_the_rest_of_a_client(resting, monkeypatch):
    """Its headers leave at once, and what looks after the connection has not the context of the call."""
    seen, act = [], ConnectionTimers.act
    monkeypatch.setattr(ConnectionTimers, "act", lambda self, now: seen.append(whose.get()) or act(self, now))
    one = await resting(client=True)
    for number in (1, 3):
        whose.set("a caller's")
        stream = one.connection.open_stream(REQUEST)
        assert (await one.peer.read(HeadersFrame)).stream_id == stream.id == number
        stream.release()
        await anyio.sleep(REST)
    assert set(seen) == {"nobody's"}


async def test_a_request_ends_the_rest_of_a_server(resting):
    """It is answered as any other."""
    one = await resting(client=False)
    for number in (1, 3):
        await one.peer.send(one.peer.headers(number, request_headers(), end=True))
        await until(lambda: len(one.requests) > 0)
        stream = one.requests.pop()
        stream.send_trailers(RESPONSE)
        assert (await one.peer.read(HeadersFrame)).stream_id == number
        stream.release()
        await anyio.sleep(REST)


@pytest.mark.parametrize(
    ("client", "end"),
    [(client, end) for client in (True, False) for end in ("close", "idle", "eof")] + [(False, "drain")],
)
async def test_whatever_ends_the_connection_finds_it(resting, client, end):
    """It says GOAWAY, and is over soon."""
    life = LifeSettings(max_idle=5 * REST) if end == "idle" else LifeSettings()
    one = await resting(client=client, life=life)
    match end:
        case "close":
            one.connection.close()
        case "drain":
            one.connection.drain()
        case "eof":
            await one.peer.stream.aclose()
    if end != "eof":
        await one.peer.read(GoAwayFrame)
        await one.peer.until_closed()
    with anyio.fail_after(6 * REST):
        await one.connection.wait_closed()
    one.connection.wake_writer()  # which is nobody any more
    one.connection.drain()
    await anyio.sleep(REST)
