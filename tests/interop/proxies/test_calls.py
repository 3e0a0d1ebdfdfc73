"""Calls, streams and health checks through HAProxy, Caddy and nginx, configured as in the manual."""

import itertools
import random
import re
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.actors import OrbitConnectionService
from orbit_net.client import Channel
from orbit_net.codec import Codec
from orbit_net.errors import CallReset, RpcError
from orbit_net.health import GrpcHealthService, OrbitHealthService
from orbit_net.model import NodeId
from orbit_net.proto.orbit.shared import (
    ConnectionInfoRequestProto,
    HealthCheckRequest,
    MessageContentProto,
    MessageProto,
)
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub
from support.proxies import DEPLOY, Caddy, HAProxy, Nginx, needs_namespace, running_proxy
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.release, needs_namespace]

each_proxy = pytest.mark.parametrize("kind", [HAProxy, Caddy, Nginx])
with_idle_timeout = pytest.mark.parametrize("kind", [HAProxy, Nginx])
IDLE_TIMEOUT = [(" 1h", " 1s")]


class BytesOrProtobuf:
    def encode(self, message, kind):
        return message if kind is bytes else Codec().encode(message, kind)

    def decode(self, data, kind):
        return data if kind is bytes else Codec().decode(data, kind)


class Backend(Echo):
    """Counts the runs of each unary request."""

    def __init__(self):
        self.runs = Counter()
        self.health = OrbitHealthService()

    async def unary(self, request):
        self.runs[request] += 1
        if request == b"fail":
            current_call().abort(Status.NOT_FOUND, "no such thing")
        return request


@asynccontextmanager
async def deployed(kind, site, *backends, edits=()):
    """Yield a proxy in front of a server for each backend, and a channel to that proxy."""
    async with AsyncExitStack() as stack:
        upstreams = []
        for backend in backends:
            streams = OrbitConnectionService(NodeId("a"), lambda request: request.arguments)
            services = [backend, backend.health, GrpcHealthService(backend.health.registry), streams]
            server = await stack.enter_async_context(Server(services, codec=BytesOrProtobuf(), web=True))
            upstreams += await server.listen("127.0.0.1:0")
        proxy = await stack.enter_async_context(running_proxy(kind, site, *upstreams, edits=edits))
        async with Channel(proxy.target, tls=site.for_client(), codec=BytesOrProtobuf()) as channel:
            await HealthServiceStub(channel).check(HealthCheckRequest(), wait_for_ready=True, timeout=HANG)
            yield proxy, channel


@each_proxy
async def test_all_four_call_types_and_an_error_pass(kind, site):
    async with deployed(kind, site, Backend(), Backend()) as (_, channel):
        stub, large = EchoStub(channel), bytes(1_500_000)
        assert await stub.unary(large) == large
        assert [int(reply) async for reply in stub.count(b"500")] == list(range(500))
        assert await stub.sum([b"1"] * 500) == b"500"
        async with stub.chat() as chat:
            for message in (b"one", large, large):
                await chat.send_message(message)
                assert await chat.recv_message() == message
            await chat.end()
        with pytest.raises(RpcError, match="no such thing") as caught:
            await stub.unary(b"fail")
    assert (type(caught.value), caught.value.status) == (RpcError, Status.NOT_FOUND)


@each_proxy
async def test_health_watch_gets_each_change(kind, site):
    backend = Backend()
    backend.health.registry.set("payments", True)
    async with (
        deployed(kind, site, backend) as (_, channel),
        HealthServiceStub(channel).watch(HealthCheckRequest(service="payments")) as changes,
    ):
        assert (await anext(changes)).status.name == "SERVING"
        backend.health.registry.set("payments", False)
        assert (await anext(changes)).status.name == "NOT_SERVING"


@pytest.mark.parametrize("kind", [HAProxy, Caddy])
async def test_proxy_sends_no_calls_to_a_server_while_it_is_not_serving(kind, site):
    first, second = Backend(), Backend()

    async def until_calls_reach(*expected):
        with anyio.fail_after(HANG):
            while True:
                first.runs.clear(), second.runs.clear()
                for _ in range(20):
                    await EchoStub(channel).unary(b"x")
                if tuple(one for one in (first, second) if one.runs) == expected:
                    return

    async with deployed(kind, site, first, second) as (_, channel):
        await until_calls_reach(first, second)
        await first.health.set_serving_status(False)
        await until_calls_reach(second)
        await first.health.set_serving_status(True)
        await until_calls_reach(first, second)


@each_proxy
async def test_reloads_under_load_lose_and_repeat_no_call(kind, site):
    first, second, numbers, answered, done = Backend(), Backend(), itertools.count(), [], anyio.Event()

    async def call(stub):
        while not done.is_set():
            answered.append(await stub.unary(b"%d" % next(numbers), timeout=HANG))

    async with (
        deployed(kind, site, first, second) as (proxy, channel),
        anyio.create_task_group() as tasks,
        EchoStub(channel).chat() as chat,
    ):
        await chat.send_message(b"before")
        assert await chat.recv_message() == b"before"
        for _ in range(8):
            tasks.start_soon(call, EchoStub(channel))
        for _ in range(3):
            await proxy.reload()
            goal = len(answered) + 100
            await until(lambda goal=goal: len(answered) > goal)
        done.set()
        await chat.send_message(b"after", end=True)
        assert await chat.recv_message() == b"after"
    assert first.runs + second.runs == Counter(set(answered))


@with_idle_timeout
async def test_subscriber_of_the_manual_resumes_after_the_proxy_ends_its_quiet_stream(kind, site):
    class Feed(Backend):
        async def count(self, request):
            yield b"%d" % (int(request) + 1)
            await anyio.sleep_forever()

    @asynccontextmanager
    async def subscribe(topic, **options):
        async with EchoStub(channel).count(topic, **options) as replies:
            yield (SimpleNamespace(number=int(reply)) async for reply in replies)

    def show(story):
        shown.append(story.number)
        if len(shown) == 3:
            scope.cancel()

    shown = []
    page = (DEPLOY.parent / "grpc/streams.md").read_text("utf-8")
    [code] = re.findall(r"```py\n(async def follow\(.*?)```", page, re.DOTALL)
    names = {"anyio": anyio, "random": random.Random(1), "CallReset": CallReset, "RpcError": RpcError, "Status": Status}
    names |= {"show": show, "NewsStub": object, "Topic": lambda after: b"%d" % after}
    exec(code, names)
    async with deployed(kind, site, Feed(), edits=IDLE_TIMEOUT) as (_, channel):
        with anyio.move_on_after(HANG) as scope:
            await names["follow"](SimpleNamespace(subscribe=subscribe))
    assert shown == [1, 2, 3]


@with_idle_timeout
async def test_info_requests_keep_a_stream_open_for_longer_than_a_quiet_one(kind, site):
    heartbeat = MessageProto(message_id=-1, content=MessageContentProto(info_request=ConnectionInfoRequestProto()))

    async def exchange(stream):
        await stream.send_message(heartbeat)
        assert (await stream.recv_message()).content.info_response is not None

    async with (
        deployed(kind, site, Backend(), edits=IDLE_TIMEOUT) as (_, channel),
        ConnectionServiceStub(channel).open_stream() as busy,
    ):

        async def beat_until_a_quiet_stream_ends():
            async with ConnectionServiceStub(channel).open_stream() as quiet:
                await exchange(quiet)
                while True:
                    await exchange(busy)
                    with anyio.move_on_after(0.1):
                        await quiet.recv_message()

        await exchange(busy)
        with anyio.fail_after(HANG), pytest.raises(CallReset):
            await beat_until_a_quiet_stream_ends()
        await exchange(busy)
