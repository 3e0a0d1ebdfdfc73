"""The cluster secret identifies a node's calls, and not the other calls on a proxy's connection."""

import dataclasses
import logging
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net._rpc.server import node_tokens
from orbit_net.client import Channel, ChannelSettings, ConnectionPool, RoundRobin, SubchannelPool
from orbit_net.errors import NetworkError, RpcError
from orbit_net.health import OrbitHealthService
from orbit_net.model import NodeId
from orbit_net.observe import CallEnded
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity, MemberGate
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
from support.echo import RawCodec
from support.event_recorder import Witness
from support.machine import needs_loopback_range
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

A, B = NodeId("a"), NodeId("b")
SECURITY = ClusterSecurity(secret=ClusterSecret("the secret of the cluster"))
TOKEN = "orbit-node-token"


class Guarded(OrbitHealthService):
    """Admits only the node whose key is the request's ``service``, and records what its handler sees."""

    def __init__(self):
        super().__init__()
        self.calls = []

    async def check(self, request):
        call = current_call()
        self.calls.append(call)
        if request.service:
            MemberGate(None, lambda _: True, SECURITY).check(call, NodeId(request.service))
        return await super().check(HealthCheckRequest())


class Documents:
    """A program's own service, which denies each call for a reason other than the node's identity."""

    PATH = "/app.Documents/Read"

    def __mapping__(self):
        return {self.PATH: Handler(self.read, Cardinality.UNARY_UNARY, HealthCheckRequest, HealthCheckRequest)}

    async def read(self, call):
        call.abort(Status.PERMISSION_DENIED, "the user may not read this")


class Proxy:
    """An HTTP/2 proxy that sends all calls on the channel ``upstream``, without the headers in ``removes``."""

    def __init__(self):
        self.upstream = self.target = None
        self.removes = ()
        self.requests = []

    def route(self, call):
        return Handler(self._forward, Cardinality.STREAM_STREAM, bytes, bytes)

    async def _forward(self, call):
        block = call._stream.headers
        headers = {name.decode(): value.decode() for name, value in (*block.pseudo.items(), *block.fields)}
        self.requests.append(headers)
        metadata = {
            key: value for key, value in headers.items() if key.startswith("orbit-") and key not in self.removes
        }
        metadata["x-forwarded-for"] = "192.0.2.1"
        is_handshake = call.method == node_tokens.HANDSHAKE
        try:
            async with self.upstream.request(
                call.method, Cardinality.STREAM_STREAM, bytes, bytes, metadata=metadata
            ) as upstream:
                await upstream.send_request()
                if is_handshake:
                    await call.send_message(await upstream.recv_message())
                await upstream.send_message(await call.recv_message(), end=True)
                async for reply in upstream:
                    await call.send_message(reply)
        except RpcError as error:
            trailers = upstream._call.stream.trailers.fields
            call.trailing_metadata = {key.decode(): value.decode() for key, value in trailers if key[:6] == b"orbit-"}
            call.abort(error.status, error.message)


class Deployment:
    """A server behind a proxy."""

    def __init__(self, stack):
        self._stack = stack
        self.service, self.proxy, self.target = Guarded(), Proxy(), None

    async def start_server(self):
        security = ClusterSecurity(secret=SECURITY.secret)
        self.server = await self._stack.enter_async_context(Server([security.service, self.service, Documents()]))
        [self.target] = await self.server.listen("127.0.0.1:0")
        await self.reconnect_proxy()

    async def reconnect_proxy(self):
        self.proxy.upstream = await self._stack.enter_async_context(Channel(self.target, codec=RawCodec()))

    async def channel(self, node=None, *, target=None, **settings):
        settings = ChannelSettings(**settings)
        settings = settings if node is None else SECURITY.introduced(node, settings)
        return await self._stack.enter_async_context(Channel(target or self.proxy.target, settings=settings))

    @property
    def handshakes(self):
        return [headers for headers in self.proxy.requests if headers[":path"] == node_tokens.HANDSHAKE]


@asynccontextmanager
async def deployed():
    async with AsyncExitStack() as stack:
        deployment = Deployment(stack)
        await deployment.start_server()
        settings = ServerSettings(response_headers="first-reply")
        front = Server([], codec=RawCodec(), settings=settings, router=deployment.proxy.route)
        await stack.enter_async_context(front)
        [deployment.proxy.target] = await front.listen("127.0.0.1:0")
        yield deployment


async def status_as(node, channel, **options):
    """Return the status of a call that only ``node`` may make. With None, anyone may."""
    try:
        request = HealthCheckRequest(service="" if node is None else node.key)
        await HealthServiceStub(channel).check(request, timeout=HANG, **options)
    except RpcError as error:
        return error.status
    return Status.OK


async def test_clients_of_one_proxy_connection_each_have_their_own_identity():
    async with deployed() as deployment:
        channels = {node: await deployment.channel(node) for node in (A, B, None)}
        for _ in range(2):
            for node, channel in channels.items():
                for claimed in (A, B):
                    expected = Status.OK if claimed == node else Status.PERMISSION_DENIED
                    assert await status_as(claimed, channel) is expected
        assert len({call.peer.address for call in deployment.service.calls}) == 1
        assert len(deployment.handshakes) == 2


async def test_token_counts_on_the_proxys_other_connections():
    async with deployed() as deployment:
        channel = await deployment.channel(A)
        assert await status_as(A, channel) is Status.OK
        await deployment.reconnect_proxy()
        assert await status_as(A, channel) is Status.OK
        assert await status_as(A, channel) is Status.OK
        first, second, third = (call.peer for call in deployment.service.calls)
    assert first.address != second.address
    assert second is third


async def test_token_of_a_direct_connection_counts_on_no_other():
    async with deployed() as deployment:
        assert await status_as(A, await deployment.channel(A, target=deployment.target)) is Status.OK
        copied = {TOKEN: deployment.service.calls[0]._stream.headers.get(TOKEN.encode()).decode()}
        other = await deployment.channel(target=deployment.target)
        assert await status_as(A, other, metadata=copied) is Status.UNAVAILABLE
        assert deployment.service.calls[1].peer.identity is None


async def test_connections_name_their_nodes_but_a_proxy_lends_that_to_no_call():
    async with deployed() as deployment:
        direct = await deployment.channel(A, target=deployment.target)
        assert [await status_as(claimed, direct) for claimed in (A, B)] == [Status.OK, Status.PERMISSION_DENIED]
        assert await status_as(B, await deployment.channel(B)) is Status.OK
        assert {connection.peer.identity for connection in deployment.server.connections} == {A, B}
        stranger = await deployment.channel()
        with Witness() as witness:
            assert await status_as(B, stranger) is not Status.OK
        assert deployment.service.calls[-1].peer.identity is None
        assert {event.peer.identity for event in witness.of(CallEnded, side="server")} == {None}


async def test_channels_of_one_subchannel_pool_share_a_connection_only_with_the_same_identity():
    async with deployed() as deployment, SubchannelPool() as shared, AsyncExitStack() as stack:
        for node in (A, B, None, A):
            settings = ChannelSettings(authenticate=node and SECURITY.prover(node))
            channel = Channel(deployment.target, settings=settings, balancing=RoundRobin(), subchannels=shared)
            await stack.enter_async_context(channel)
            assert await status_as(None, channel) is Status.OK
        assert [call.peer.identity for call in deployment.service.calls] == [A, B, None, A]
        assert len(shared.subchannels) == 3


@needs_loopback_range
async def test_token_from_a_proxy_counts_from_no_other_host():
    async with deployed() as deployment:
        assert await status_as(A, await deployment.channel(A)) is Status.OK
        copied = {TOKEN: deployment.handshakes[0][TOKEN]}
        host, _, port = deployment.target.rpartition(":")
        connector = partial(anyio.connect_tcp, host, int(port), local_host="127.0.0.2")
        async with Channel(deployment.target, connector=connector) as other:
            assert await status_as(A, other, metadata=copied) is Status.UNAVAILABLE


async def test_token_of_a_failed_handshake_counts_for_nothing():
    wrong = ClusterSecurity(secret=ClusterSecret("another secret than the cluster's"))
    async with deployed() as deployment:
        channel = await deployment.channel(authenticate=wrong.prover(A))
        with pytest.raises(NetworkError, match="invalid proof"):
            await HealthServiceStub(channel).check(HealthCheckRequest(), timeout=HANG)
        copied = {TOKEN: deployment.handshakes[0][TOKEN]}
        assert await status_as(A, await deployment.channel(), metadata=copied) is Status.UNAVAILABLE
        assert deployment.service.calls[0].peer.identity is None


async def test_node_repeats_its_handshake_with_a_server_that_has_restarted():
    async with deployed() as deployment, ConnectionPool(authenticate=SECURITY.prover(A)) as pool:
        channel, pooled = await deployment.channel(A), await pool.get_connection(deployment.proxy.target)
        assert await status_as(A, channel) is await status_as(A, pooled) is Status.OK
        await deployment.start_server()
        assert await status_as(None, channel) is Status.OK  # a call that needs no identity is not affected
        assert [await status_as(A, channel) for _ in range(2)] == [Status.UNAVAILABLE, Status.OK]
        assert await status_as(A, pooled) is Status.OK  # by its retry
        assert len({headers[TOKEN] for headers in deployment.handshakes}) == 4


async def test_denial_by_a_programs_service_keeps_its_status_and_renews_an_unknown_token():
    async with deployed() as deployment:
        channel = await deployment.channel(A)
        assert await status_as(A, channel) is Status.OK
        await deployment.start_server()
        with pytest.raises(RpcError, match="the user may not read this") as raised:
            types = HealthCheckRequest, HealthCheckRequest
            async with channel.request(Documents.PATH, Cardinality.UNARY_UNARY, *types, timeout=HANG) as call:
                await call.send_message(HealthCheckRequest(), end=True)
                await call.recv_message()
        assert raised.value.status is Status.PERMISSION_DENIED
        assert await status_as(A, channel) is Status.OK


async def test_node_whose_token_was_evicted_repeats_its_handshake(monkeypatch):
    monkeypatch.setattr(node_tokens, "_MAX_TOKENS", 1)
    async with deployed() as deployment:
        first, second = await deployment.channel(A), await deployment.channel(B)
        assert await status_as(A, first) is await status_as(B, second) is Status.OK
        assert [await status_as(A, first) for _ in range(2)] == [Status.UNAVAILABLE, Status.OK]


async def test_token_reaches_no_handler_observer_log_or_error(caplog):
    caplog.set_level(logging.DEBUG)
    async with deployed() as deployment:
        with Witness() as witness:
            channel = await deployment.channel(A)
            with pytest.raises(RpcError) as caught:
                await HealthServiceStub(channel).check(HealthCheckRequest(service="b"), timeout=HANG)
        [call], [handshake] = deployment.service.calls, deployment.handshakes
    # The proxy's own calls have the token as metadata.
    events = [event for event in witness.events if getattr(event, "target", "") != deployment.target]
    fields = [[getattr(event, field.name) for field in dataclasses.fields(event)] for event in events]
    seen = [list(call.metadata.items()), list(call.raw_metadata), call, call.peer, caught.value, fields, caplog.text]
    assert "x-forwarded-for" in repr(fields)
    assert handshake[TOKEN] not in repr(seen)
    assert A in [event.peer.identity for event in witness.of(CallEnded, side="server")]


async def test_handshake_has_the_authority_of_its_channel():
    async with deployed() as deployment:
        assert await status_as(A, await deployment.channel(A)) is Status.OK
        assert await status_as(A, await deployment.channel(A, authority="b.example.com")) is Status.OK
    names = [headers[":authority"] for headers in deployment.handshakes]
    assert names == [deployment.proxy.target, "b.example.com"]


async def test_channel_whose_name_is_not_ascii_still_proves_the_secret():
    async with deployed() as deployment:
        host, _, port = deployment.target.rpartition(":")
        connector, settings = partial(anyio.connect_tcp, host, int(port)), SECURITY.introduced(A, ChannelSettings())
        async with Channel("bücher.example:1", connector=connector, settings=settings, proxy=None) as channel:
            assert await status_as(A, channel) is Status.OK


async def test_identify_peer_overrides_the_identity_of_a_token():
    async with deployed() as deployment:
        channel = await deployment.channel(A)
        assert await status_as(A, channel) is Status.OK
        deployment.service.calls[0].identify_peer(B)
        assert await status_as(B, channel) is Status.OK


async def test_handshake_is_refused_behind_a_proxy_that_removes_the_token(caplog):
    async with deployed() as deployment:
        deployment.proxy.removes = [TOKEN]
        assert await status_as(A, await deployment.channel(A)) is Status.UNAVAILABLE
        assert not deployment.service.calls
    assert "lacks the header orbit-node-token" in caplog.text
