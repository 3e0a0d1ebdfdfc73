"""What a call needs of its channel: given that, and no channel, it runs; the library's own calls get another one."""

from dataclasses import FrozenInstanceError, replace

import pytest
from grpclib.const import Cardinality
from grpclib.events import SendRequest, listen

from orbit_net._rpc.client.config.method_table import MethodTable
from orbit_net._rpc.client.lifecycle import Call
from orbit_net.client import Channel, ChannelSettings, ClientStream, MethodConfig, RoundRobin, ServiceConfig
from orbit_net.codec import Codec
from orbit_net.errors import ConnectError, LocalProtocolError, RpcError
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus
from orbit_net.status import Status
from support.echo import RawCodec
from support.fleet import FAST, fleet, ready
from support.memory import in_memory
from support.settle import until

pytestmark = pytest.mark.anyio

PATH = "/test.Echo/Unary"


def call_of(context, path=PATH):
    """Make a call of a context alone."""
    method = context.methods.find(path)
    return ClientStream(context, method, Call(context, method), Cardinality.UNARY_UNARY, bytes, bytes)


class Nowhere:
    """A transport that refuses every call."""

    last_error = None

    def submit(self, call):
        call.refuse(ConnectError("there is no network"))

    def withdraw(self, call):
        pass


def channel(**options):
    """Make a channel that has everything that its own calls must not see."""

    async def interceptor(call, proceed):
        raise AssertionError("seen")

    return Channel(
        "127.0.0.1:1",
        codec=RawCodec(),
        interceptors=[interceptor],
        service_config=ServiceConfig(methods=(MethodConfig(timeout=5.0),)),
        **options,
    )


async def test_a_call_needs_the_context_alone():
    """A call made of a context is like one of the channel."""
    async with in_memory() as (_, echo, _):
        async with call_of(echo.context) as call:
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"


async def test_another_transport():
    """What is replaced in a copy of the context holds for the calls that are made of that, and for no others."""
    async with in_memory() as (_, echo, stub):
        async with call_of(replace(echo.context, transport=Nowhere())) as call:
            with pytest.raises(RpcError, match="there is no network") as raised:
                await call.send_message(b"x")
        assert raised.value.status is Status.UNAVAILABLE
        assert await stub.unary(b"x") == b"x"


def test_it_is_what_the_channel_is_made_of():
    """The context has the channel's own parts, and is frozen."""
    mine = channel()
    context = mine.context
    assert context.transport is mine.transport
    assert context.codec is mine.codec
    assert (context.settings, context.timers, context.retries) == (mine.settings, mine.timers, mine.retries)
    assert context.secure is mine.secure is False
    assert context.chain is not None
    with pytest.raises(FrozenInstanceError):
        context.codec = RawCodec()


def test_aside():
    """The library's own calls are protobuf on one connection, without interceptors, listeners or a service config."""
    mine = channel(settings=ChannelSettings(authority="shop", user_agent="me"))
    listen(mine, SendRequest, None)
    there = Nowhere()
    aside = mine.context.aside(there)
    assert aside.transport is there
    assert isinstance(aside.codec, Codec)
    assert aside.chain is None
    assert not aside.events.listeners
    method = aside.methods.find(PATH)
    assert method.timeout is None
    assert (b":authority", b"shop") in method.template.fields
    assert (b"user-agent", b"me") in method.template.fields
    for shared in ("settings", "timers", "retries", "spawn", "secure"):
        assert getattr(aside, shared) == getattr(mine.context, shared)
    assert mine.context.events.listeners
    assert mine.context.methods.find(PATH).timeout == 5.0
    assert mine.context.transport is mine.transport


async def test_the_librarys_own_calls_are_not_the_users():
    """A health check is sent and understood whatever the codec is; interceptors and listeners see the user's calls."""
    seen = []
    registry = HealthRegistry()
    registry.set("shop", ServingStatus.SERVING)

    async def interceptor(call, proceed):
        seen.append(("interceptor", call.method))
        await proceed(call)

    async def listener(event):
        seen.append(("listener", event.method_name))

    async with fleet(
        2,
        server={"beside": lambda service: [GrpcHealthService(registry)]},
        service_config=ServiceConfig(balancing=RoundRobin(), health_check="shop"),
        interceptors=[interceptor],
    ) as (_, balanced, stub):
        listen(balanced, SendRequest, listener)
        balanced.connect()
        await until(lambda: ready(balanced) == 2)
        assert seen == []
        assert await stub.unary(b"x") in (b"0", b"1")
        assert seen == [("interceptor", PATH), ("listener", PATH)]


# --- the methods of a channel ------------------------------------------------------------------------


def table(settings=FAST, config=None):
    """Make an empty table."""
    return MethodTable(
        config or ServiceConfig(), settings, scheme=b"http", authority=b"shop", content_type=b"application/grpc"
    )


def test_a_method_is_made_once():
    """It is found by its path; with a compression of its own, by both; with the channel's, by the path alone."""
    methods = table(ChannelSettings(compression="gzip"))
    found = methods.find(PATH)
    assert found.compression == "gzip"
    assert methods.find(PATH) is methods.find_encoded(PATH, "gzip") is methods.known[PATH] is found
    plain = methods.find_encoded(PATH, "identity")
    assert plain.compression is None
    assert methods.find_encoded(PATH, "identity") is plain is not found
    assert not [name for name, _ in plain.template.fields if name == b"grpc-encoding"]
    assert (b"grpc-encoding", b"gzip") in found.template.fields
    assert repr(methods) == "<MethodTable of 'shop', 2 methods>"


@pytest.mark.parametrize("path", ["test.Echo/Unary", "/a b", "/é", "/a\n"])
def test_what_is_no_path(path):
    """It is refused before anything is sent, and not remembered."""
    methods = table()
    with pytest.raises(LocalProtocolError, match=r"is not of the form /package.Service/Method"):
        methods.find(path)
    assert not methods.known


def test_another_service_config():
    """Methods are made anew by it, in the same ``known``, which calls keep."""
    methods = table()
    known, before = methods.known, methods.find(PATH)
    methods.configure(ServiceConfig(methods=(MethodConfig(timeout=2.0),)))
    assert methods.known is known
    assert not known
    assert (before.timeout, methods.find(PATH).timeout) == (None, 2.0)


def test_it_does_not_grow_without_bound():
    """A program that makes up its paths costs no more than a thousand of them."""
    methods = table()
    for number in range(3_000):
        methods.find(f"/test.Echo/Method{number}")
        assert len(methods.known) <= 1_024
