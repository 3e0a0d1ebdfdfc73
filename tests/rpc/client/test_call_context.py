"""The call context, its variant for internal calls, and the method table."""

import re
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


async def test_call_built_from_a_call_context_works_without_the_channel():
    async with in_memory() as (_, echo, _):
        async with call_of(echo.context) as call:
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"


async def test_replacing_transport_in_a_context_copy_does_not_affect_the_channel():
    async with in_memory() as (_, echo, stub):
        async with call_of(replace(echo.context, transport=Nowhere())) as call:
            with pytest.raises(RpcError, match="there is no network") as raised:
                await call.send_message(b"x")
        assert raised.value.status is Status.UNAVAILABLE
        assert await stub.unary(b"x") == b"x"


def test_client_call_context_is_immutable_and_shares_the_channels_transport_and_codec():
    mine = channel()
    context = mine.context
    assert context.transport is mine.transport
    assert context.codec is mine.codec
    assert (context.settings, context.timers, context.retries) == (mine.settings, mine.timers, mine.retries)
    assert context.secure is mine.secure is False
    assert context.chain is not None
    with pytest.raises(FrozenInstanceError):
        context.codec = RawCodec()


def test_channel_internal_rpcs_skip_interceptors_listeners_and_service_config():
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


async def test_health_checks_bypass_user_codec_interceptors_and_listeners():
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


def test_channel_caches_request_headers_by_path_and_compression():
    methods = table(ChannelSettings(compression="gzip"))
    found = methods.find(PATH)
    assert found.compression == "gzip"
    assert methods.find(PATH) is methods.find(PATH, "gzip") is methods.known[PATH] is found
    plain = methods.find(PATH, "identity")
    assert plain.compression is None
    assert methods.find(PATH, "identity") is plain is not found
    assert not [name for name, _ in plain.template.fields if name == b"grpc-encoding"]
    assert (b"grpc-encoding", b"gzip") in found.template.fields
    assert re.search(r"shop.* 2 methods", repr(methods))


@pytest.mark.parametrize("path", ["test.Echo/Unary", "/a b", "/é", "/a\n"])
def test_method_table_rejects_invalid_paths_without_caching_them(path):
    methods = table()
    with pytest.raises(LocalProtocolError, match=r"is not of the form /package.Service/Method"):
        methods.find(path)
    assert not methods.known


def test_new_service_config_clears_the_method_cache_in_place():
    """Methods are made anew by it, in the same ``known``, which calls keep."""
    methods = table()
    known, before = methods.known, methods.find(PATH)
    methods.configure(ServiceConfig(methods=(MethodConfig(timeout=2.0),)))
    assert methods.known is known
    assert not known
    assert (before.timeout, methods.find(PATH).timeout) == (None, 2.0)


def test_method_cache_holds_at_most_1024_paths():
    methods = table()
    for number in range(3_000):
        methods.find(f"/test.Echo/Method{number}")
        assert len(methods.known) <= 1_024
