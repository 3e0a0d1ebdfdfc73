"""Clients against servers that misbehave on purpose, ours on both loops and grpcio's for comparison; and a client.

Source: gRPC's http2-interop-test-descriptions.
"""

import anyio
import grpc
import pytest
from hyperframe.frame import SettingsFrame

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server, ServerSettings
from support.grpcio_peer import CLIENT, in_thread
from support.rawpeer import message, request_headers
from testservice import cases
from testservice.generated import generated as generate
from testservice.misbehaving import SERVERS, FlowPeer, misbehaving, send_padded
from testservice.our_server import services

pytestmark = pytest.mark.anyio

AT_ONCE = 10
"""The calls of max_streams."""
NO_PADDING = "gRPC's C core refuses DATA with padding (unsupported data flags)"


@pytest.fixture(scope="module")
def protocol(tmp_path_factory):
    """The messages and services, by our generator and by grpcio's."""
    with generate(tmp_path_factory.mktemp("testservice")) as found:
        yield found


class _Ours:
    error = RpcError

    def __init__(self, channel, ours):
        self.m = ours.m
        self._stub = ours.TestServiceStub(channel, timeout=cases.LONGEST)

    async def call(self):
        reply = await self._stub.unary_call(cases.large(self.m))
        cases.check_zeros(reply.payload, cases.RESPONSE_SIZE)


class _Grpcio:
    error = grpc.RpcError

    def __init__(self, channel, theirs):
        self.m = theirs.m
        self._stub = theirs.TestServiceStub(channel)

    async def call(self):
        reply = await in_thread(self._stub.UnaryCall, cases.large(self.m), timeout=cases.LONGEST)
        cases.check_zeros(reply.payload, cases.RESPONSE_SIZE)


@pytest.mark.parametrize("client", ["orbit", "grpcio"])
@pytest.mark.parametrize("case", SERVERS)
async def test_client_passes_the_http2_interop_case_of_a_misbehaving_server(
    case, client, protocol, anyio_backend, record_property
):
    reason = NO_PADDING if case == "data_frame_padding" and client == "grpcio" else None
    record_property("interop", (case, f"{client}→http2_test", "plain", anyio_backend, reason))
    if reason:
        pytest.skip(f"not applicable: {reason}")
    async with misbehaving(case, protocol.ours.m) as (server, target):
        if client == "orbit":
            async with Channel(target) as channel:
                await _play(case, _Ours(channel, protocol.ours), server)
        else:
            with grpc.insecure_channel(target, options=CLIENT) as channel:
                await _play(case, _Grpcio(channel, protocol.theirs), server)
    assert server.faults == []


@pytest.mark.parametrize("window", [256, 1_000, 262_144])
async def test_server_accepts_a_padded_message_larger_than_its_window(window, protocol, anyio_backend, record_property):
    record_property("interop", ("data_frame_padding", "http2_test→orbit", "plain", anyio_backend, None))
    async with Server(services(protocol.ours), settings=ServerSettings(stream_window=window)) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with await anyio.connect_tcp("127.0.0.1", int(target.rpartition(":")[2])) as line:
            peer = FlowPeer(line)
            await peer.begin()
            await peer.read(SettingsFrame)
            await peer.send(peer.headers(1, request_headers("/grpc.testing.TestService/UnaryCall")))
            await send_padded(peer, 1, message(cases.large(protocol.theirs.m).SerializeToString()), end=True)
            _, body, trailers = await peer.response(1)
    assert trailers["grpc-status"] == "0"
    cases.check_zeros(protocol.theirs.m.SimpleResponse.FromString(body[5:]).payload, cases.RESPONSE_SIZE)


async def _play(case, client, server):
    if case.startswith("rst_"):
        with pytest.raises(client.error):
            await client.call()
        return
    await client.call()
    if case == "goaway":
        await client.call()
        assert server.connections == 2
    elif case == "max_streams":
        async with anyio.create_task_group() as tasks:
            for _ in range(AT_ONCE):
                tasks.start_soon(client.call)
        assert server.connections == 1
