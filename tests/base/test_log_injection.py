"""What strangers send reaches the log of either side as one line that a terminal only shows."""

import io
import logging
from contextlib import AsyncExitStack

import anyio
import pytest
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import InvocationFailed, OrbitError, RpcError
from orbit_net.interceptors import CallLogging
from orbit_net.messaging import ActorNode
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server, ServerSettings
from orbit_net.testing import ChannelFor, MemoryNetwork
from support.cluster import FAST, Ledger
from support.echo import Echo, EchoStub, RawCodec
from support.rawpeer import message, raw_client, request_headers

pytestmark = [pytest.mark.anyio, pytest.mark.once]

EVIL = "a\r\n2026-01-01 CRITICAL forged\x1b[2J\x9b1m\x07\x7f\x85\u2028\u202eb"


@pytest.fixture
def log():
    """Give what a file or a terminal would have of the whole log, a line each."""
    stream = io.StringIO(newline="")
    handler = logging.StreamHandler(stream)
    form = "%(levelname)s %(name)s %(message)s %(peer)s %(actor)s"
    handler.setFormatter(logging.Formatter(form, defaults={"peer": "", "actor": ""}))
    root = logging.getLogger()
    before = root.level
    root.addHandler(handler)
    root.setLevel(logging.DEBUG)
    yield stream.getvalue
    root.removeHandler(handler)
    root.setLevel(before)


def check(text, *, told=True):
    """Check that ``EVIL`` is in a log, as a part of lines that can be printed."""
    lines = text.split("\n")
    assert [line for line in lines if not line.isprintable()] == []
    assert [line for line in lines if line.startswith("2026-01-01 CRITICAL")] == []
    assert not told or "CRITICAL forged" in text


async def test_the_text_of_a_status(log):
    """grpc-message may say anything, and so may the exception of a handler, whose traceback the server logs."""

    class Rude(Echo):
        async def unary(self, request):
            raise GRPCError(Status.UNKNOWN, EVIL)

        async def sum(self, requests):
            raise ValueError(EVIL)

    options = {"interceptors": [CallLogging()], "server_interceptors": [CallLogging()]}
    async with ChannelFor([Rude()], RawCodec(), **options) as channel:
        with pytest.raises(RpcError) as caught:
            await EchoStub(channel).unary(b"")
        assert caught.value.message == EVIL
        assert str(caught.value).isprintable()
        check(log())
        with pytest.raises(RpcError):
            await EchoStub(channel).sum([b""])
        assert "Traceback" in log()
        check(log())


@pytest.mark.parametrize(
    "fields",
    [
        {"path": f"/test.Echo/{EVIL}"},
        {"path": "/test.Echo/\x1b[2J"},
        {"x_note": EVIL},
        {"user_agent": "\x1b[2J"},
        {"grpc_timeout": "\x1b[2J"},
        {"grpc_encoding": "\x1b[2J"},
        {"authority": "\x1b[2J"},
    ],
)
async def test_the_headers_of_a_request(log, fields):
    """Paths, metadata and whatever else a client says before it is known."""
    async with raw_client(interceptors=[CallLogging()]) as (_, peer):
        await peer.send(peer.headers(1, request_headers(**fields)), peer.data(1, message(b"x"), end=True))
        await peer.read()
    check(log(), told=False)


async def test_a_method_that_is_not_there(log):
    """Where methods are hidden, its path reaches the interceptors, and by them a logger of the user's."""
    order = [CallLogging(logging.getLogger("mine"))]
    async with raw_client(settings=ServerSettings(hide_methods=True), interceptors=order) as (_, peer):
        path = f"/{EVIL}".replace("\r\n", "")
        await peer.send(peer.headers(1, request_headers(path)), peer.data(1, message(b"x"), end=True))
        await peer.response(1)
    check(log())


async def test_the_names_of_nodes_and_actors(log):
    """Whoever joins a cluster says what it is called, and whoever invokes an actor what that is called."""
    names = [NodeId(f"{name}{EVIL}") for name in "ab"]
    infos = [NodeInfo(name, name.key[0], 1, NodeCapabilities((EVIL,))) for name in names]
    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        wires = MemoryNetwork(tasks)
        nodes = []
        for info in infos:
            node = ActorNode(info.id, StaticNodeResolver(infos, local=info.id), settings=FAST, connector=wires.connect)
            node.register(Ledger, name=EVIL)
            server = await stack.enter_async_context(Server([node.service]))
            wires.serve(info.target, server.serve_stream)
            nodes.append(await stack.enter_async_context(node))
        for number in range(8):
            actor = nodes[0].ref(EVIL, f"{number}{EVIL}")
            assert await actor.invoke("add", 1) == 1
            for method in ("crash", EVIL):
                with pytest.raises(InvocationFailed) as caught:
                    await actor.invoke(method)
                assert str(caught.value).isprintable()
        wires.down.update(info.target for info in infos)
        await wires.cut()
        with pytest.raises(OrbitError) as lost:
            for number in range(8):
                await nodes[0].ref(EVIL, f"{number}{EVIL}", timeout=0.1).invoke("add", 1)
        assert str(lost.value).isprintable()
        await wires.close()
    check(log())
