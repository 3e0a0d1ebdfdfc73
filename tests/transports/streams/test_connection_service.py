"""The connection service, and its wire compatibility with Orbit-RS."""

from pathlib import Path

import anyio
import pytest

from orbit_net.actors import OrbitConnectionService, current_message
from orbit_net.client import Channel
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError, InvocationFailed, RpcError
from orbit_net.health import OrbitHealthService
from orbit_net.model import MessageConverter, NodeId, NodeLeaseConverter
from orbit_net.proto.orbit.shared import (
    AddressableReferenceProto,
    ConnectionInfoRequestProto,
    ErrorProto,
    HealthCheckRequest,
    HealthCheckResponseServingStatus,
    InvocationRequestProto,
    KeyProto,
    MessageContentProto,
    MessageProto,
    NodeIdProto,
    NodeLeaseProto,
)
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub, HealthServiceStub
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.cluster import Ledger, cluster
from support.settle import until

pytestmark = pytest.mark.anyio


class Actors:
    """Counts how many invocations run at once; ``gate`` holds those of the method ``wait``."""

    def __init__(self):
        self.running = self.most = self.begun = 0
        self.gate = anyio.Event()

    async def invoke(self, request):
        self.begun += 1
        self.running += 1
        self.most = max(self.most, self.running)
        try:
            if request.method == "fail":
                raise InvocationFailed("out of coffee", actor_type="Barista", method="fail")
            if request.method == "crash":
                raise RuntimeError("secret")
            if request.method == "wait":
                await self.gate.wait()
            return request.arguments
        finally:
            self.running -= 1


@pytest.fixture
async def served():
    actors = Actors()
    service = OrbitConnectionService(NodeId("n1", "space"), actors.invoke, max_in_flight=4)
    async with Server([service]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            yield actors, ConnectionServiceStub(channel)


def invocation(number, method="echo", arguments="[]", attempts=0):
    reference = AddressableReferenceProto("Barista", KeyProto(string_key="1"))
    request = InvocationRequestProto(reference=reference, method=method, arguments=arguments)
    source = NodeIdProto(key="caller", namespace="default")
    content = MessageContentProto(invocation_request=request)
    return MessageProto(message_id=number, source=source, content=content, attempts=attempts)


async def answers(stub, *messages):
    async with stub.open_stream(timeout=10) as stream:
        for message in messages:
            await stream.send_message(message)
        await stream.end()
        return [answer async for answer in stream]


async def test_connection_info_returns_the_configured_node_id(served):
    _, stub = served
    for _ in range(2):
        info = await stub.get_connection_info(ConnectionInfoRequestProto())
        assert (info.node_id.key, info.node_id.namespace) == ("n1", "space")
    question = MessageProto(message_id=7, content=MessageContentProto(info_request=ConnectionInfoRequestProto()))
    [answer] = await answers(stub, question)
    assert (answer.message_id, answer.content.info_response.node_id.key) == (7, "n1")


async def test_invocation_response_echoes_the_message_id_and_attempt_count(served):
    [answer] = await answers(served[1], invocation(42, arguments='{"a": 1}', attempts=3))
    assert answer.content.invocation_response.value == '{"a": 1}'
    assert (answer.message_id, answer.attempts, answer.source.key) == (42, 3, "n1")
    assert answer.target.unicast_target.target.key == "caller"


@pytest.mark.parametrize("arguments", ["[1]", '[{"value":1,"type_name":"dynamic"}]'])
async def test_fields_that_the_model_lacks_reach_the_callback(arguments):
    added, seen = b"\x92\x03\x04acme", []  # field 50

    async def invoke(request):
        current_message().message_id = -1  # each call returns a copy
        seen.extend((bytes(request), bytes(current_message())))
        return request.arguments

    message = invocation(1, arguments=arguments)
    message.source = None  # as from Orbit-RS, whose arguments are unwrapped
    message.content.invocation_request = InvocationRequestProto.parse(bytes(message.content.invocation_request) + added)
    message = MessageProto.parse(bytes(message) + added)
    async with ChannelFor([OrbitConnectionService(NodeId("n1"), invoke)]) as channel:
        [answer] = await answers(ConnectionServiceStub(channel), message)
    assert answer.content.invocation_response.value == "[1]"
    assert seen == [bytes(invocation(1, arguments="[1]").content.invocation_request) + added, bytes(message)]


async def test_failed_invocation_response_carries_its_reason_and_platform(served):
    [answer] = await answers(served[1], invocation(1, "fail"))
    error = answer.content.invocation_response_error
    assert error.description == "out of coffee"
    assert "Python" in error.platform or "PyPy" in error.platform


async def test_unexpected_exception_text_is_logged_but_not_sent_to_the_caller(served, caplog):
    [answer] = await answers(served[1], invocation(1, "crash"))
    description = answer.content.invocation_response_error.description
    assert "RuntimeError" in description
    assert "secret" not in description
    assert "secret" in caplog.text


async def test_stream_runs_invocations_concurrently_up_to_max_in_flight(served):
    actors, stub = served
    async with stub.open_stream(timeout=10) as stream:
        for number in range(3):
            await stream.send_message(invocation(number, "wait"))
        await stream.send_message(invocation(3))
        assert (await stream.recv_message()).message_id == 3
        for number in range(4, 20):
            await stream.send_message(invocation(number, "wait"))
        await stub.get_connection_info(ConnectionInfoRequestProto())
        assert actors.running <= 4
        actors.gate.set()
        await stream.end()
        assert {answer.message_id async for answer in stream} == {*range(20)} - {3}
    assert (actors.begun, actors.most) == (20, 4)


async def test_stream_ignores_unsolicited_responses_and_rejects_empty_messages(served):
    lost = MessageProto(message_id=1, content=MessageContentProto(error=ErrorProto(description="?")))
    empty = MessageProto(message_id=2, source=NodeIdProto(key="caller", namespace="default"))
    [answer] = await answers(served[1], lost, empty)
    assert answer.message_id == 2
    assert "no content" in answer.content.error.description


def padding(size):
    """Return arguments for which the memory quota charges twice ``size`` bytes, and 4 KiB."""
    return f'["{"x" * size}"]'


def with_least_quota(actors):
    """Return an in-memory channel to a service at which a client has the minimum memory quota, 64 KiB."""
    return ChannelFor([OrbitConnectionService(NodeId("n1"), actors.invoke, max_unanswered=1)])


@pytest.mark.usefixtures("virtual_time")
async def test_answered_invocations_do_not_count_against_the_quota_of_their_stream():
    messages = [invocation(number, arguments=padding(20_000)) for number in range(3)]
    for message in messages:
        message.source = None  # the stream of an anonymous peer is paused while it holds too much
    async with with_least_quota(Actors()) as channel:
        responses = await answers(ConnectionServiceStub(channel), *messages)
    assert [response.content.invocation_response.value for response in responses] == [padding(20_000)] * 3


@pytest.mark.usefixtures("virtual_time")
async def test_cancelled_stream_releases_the_quota_of_invocations_with_the_same_message_id():
    actors = Actors()
    async with with_least_quota(actors) as channel:
        stub = ConnectionServiceStub(channel)
        async with stub.open_stream(timeout=10) as other:  # shares the client's quota, and keeps its account open
            await other.recv_initial_metadata()
            async with stub.open_stream(timeout=10) as stream:
                for _ in range(2):
                    await stream.send_message(invocation(1, "wait", padding(10_000)))
                await until(lambda: actors.running == 2, seconds=1)
                await stream.cancel()
            await anyio.wait_all_tasks_blocked()
            await other.send_message(invocation(2, arguments=padding(25_000)))
            await other.end()
            [response] = [response async for response in other]
    assert response.content.error is None
    assert response.content.invocation_response.value == padding(25_000)


@pytest.mark.usefixtures("virtual_time")
async def test_stream_opened_after_finish_ends_without_waiting_for_the_peer():
    service = OrbitConnectionService(NodeId("n1"), Actors().invoke)
    async with ChannelFor([service]) as channel:
        service.finish()
        async with ConnectionServiceStub(channel).open_stream(timeout=10) as stream:
            with pytest.raises(RpcError, match="shutting down"):
                await stream.recv_message()


@pytest.mark.usefixtures("virtual_time")
async def test_queued_invocation_is_not_run_once_the_timeout_of_its_message_has_expired():
    def message(number, method, arguments, timeout_ms=0):
        reference = AddressableReferenceProto("Ledger", KeyProto(int32_key=1))
        request = InvocationRequestProto(reference=reference, method=method, arguments=arguments)
        content = MessageContentProto(invocation_request=request)
        return MessageProto(message_id=number, content=content, timeout_ms=timeout_ms)

    async with cluster("n1") as (_, wires), Channel("n1:1", connector=wires.connector("n1:1")) as channel:
        gate = Ledger.gates["gate"] = anyio.Event()
        async with ConnectionServiceStub(channel).open_stream(timeout=10) as stream:
            await stream.send_message(message(1, "wait", '["gate"]'))
            await stream.send_message(message(2, "add", '[1, "expired"]', timeout_ms=900))
            await stream.send_message(message(3, "add", '[1, "in time"]', timeout_ms=1_100))
            await stream.end()
            await anyio.sleep(1)
            gate.set()
            assert {response.message_id async for response in stream} >= {1, 3}
    assert list(Ledger.log.values()) == [["begun", "in time"]]


async def test_actor_stream_responds_to_a_plain_protobuf_peer_instead_of_echoing():
    async with cluster("n1") as ([node], wires):
        async with Channel("n1:1", connector=lambda: wires.connect("n1:1")) as channel:
            stub = ConnectionServiceStub(channel)
            ids = {(await stub.get_connection_info(ConnectionInfoRequestProto())).node_id.key for _ in range(2)}
            assert ids == {"n1"}
            reference = AddressableReferenceProto("Ledger", KeyProto(int32_key=1))
            request = InvocationRequestProto(reference=reference, method="add", arguments="[5]")
            content = MessageContentProto(invocation_request=request)
            async with stub.open_stream() as stream:
                await stream.send_message(MessageProto(message_id=9, content=content, attempts=2))
                answer = await stream.recv_message()
                assert (answer.message_id, answer.attempts, answer.source.key) == (9, 2, "n1")
                assert answer.content.invocation_response.value == "5"
                broken = MessageProto(message_id=10, content=content, source=NodeIdProto(namespace="x"))
                await stream.send_message(broken)
                answer = await stream.recv_message()
                assert answer.message_id == 10
                assert "MessageProto.source.key" in answer.content.error.description
                await stream.end()
                assert await stream.recv_message() is None
        assert node.actors.active
    assert list(Ledger.log.values()) == [[None]]


async def test_unknown_health_service_fails_check_but_keeps_watch_open():
    async with Server([OrbitHealthService()]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            stub = HealthServiceStub(channel)
            with pytest.raises(RpcError) as caught:
                await stub.check(HealthCheckRequest(service="ghost"), timeout=10)
            assert caught.value.status is Status.NOT_FOUND
            async with stub.watch(HealthCheckRequest(service="ghost"), timeout=10) as watch:
                assert (await anext(watch)).status == HealthCheckResponseServingStatus.SERVICE_UNKNOWN
                with anyio.move_on_after(0.05) as scope:
                    await anext(watch)
                assert scope.cancelled_caught, "it stays open"


@pytest.mark.parametrize("nanos", [b"\xff\xff\xff\xff\x07", b"\x80\x94\xeb\xdc\x03", b"\xff" * 9 + b"\x01"])
async def test_lease_timestamp_with_out_of_range_nanos_fails_to_decode(nanos):
    moment = b"\x10" + nanos
    lease = Codec().decode(b"\x12" + bytes([len(moment)]) + moment, NodeLeaseProto)
    lease.node_id = NodeIdProto(key="n1", namespace="default")
    with pytest.raises(DecodeError, match=r"NodeLeaseProto\.expires_at.*nanos"):
        NodeLeaseConverter.from_proto(lease)


async def test_actor_message_without_source_or_target_node_is_decoded():
    message = MessageProto(message_id=1, content=MessageContentProto(info_request=ConnectionInfoRequestProto()))
    read = MessageConverter.from_proto(message)
    assert (read.source, read.target, read.attempts) == (None, None, 0)


@pytest.mark.parametrize(
    ("result", "arrives"),
    [("x" * 100, True), ("語" * 33, True), ("語" * 34, False), ("x" * 101, False)],
    ids=["ASCII", "99 bytes", "102 bytes", "101 characters"],
)
async def test_result_is_limited_by_its_bytes(result, arrives):
    service = OrbitConnectionService(NodeId("n1"), lambda _: result, max_message=100)
    async with ChannelFor([service]) as channel:
        replies = [reply async for reply in ConnectionServiceStub(channel).open_stream([invocation(1), invocation(2)])]
    assert [reply.content.invocation_response is not None for reply in replies] == [arrives] * 2


async def test_request_that_a_drain_rejects_gets_the_reply_that_the_manual_quotes():
    actors = Actors()
    service = OrbitConnectionService(NodeId("a"), actors.invoke)
    async with ChannelFor([service]) as channel, ConnectionServiceStub(channel).open_stream() as stream:
        await stream.send_message(invocation(1, "wait"))
        await until(lambda: actors.running)
        service.finish()
        await stream.send_message(invocation(2))
        text = (await stream.recv_message()).content.error.description
        actors.gate.set()
        assert (await stream.recv_message()).message_id == 1
        with pytest.raises(RpcError, match="shutting down"):
            await stream.recv_message()
    assert actors.begun == 1
    assert f"`{text}`" in (Path(__file__).parents[3] / "docs/transports/streams.md").read_text("utf-8")
