"""A client interceptor can wait for the status of a unary call, and run the rest of the chain again."""

import anyio
import pytest
from grpclib.const import Cardinality

from orbit_net.client import CallCredentials, Channel, ConnectionPool
from orbit_net.errors import LocalProtocolError, RpcError
from orbit_net.interceptors import BearerToken, DefaultDeadline
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.memory import in_memory
from support.settle import assert_no_leaks

pytestmark = pytest.mark.anyio

HEDGED = {"methodConfig": [{"name": [{}], "hedgingPolicy": {"maxAttempts": 2, "hedgingDelay": "5s"}}]}


class Guarded(Echo):
    def __init__(self, seconds=0):
        self.seconds = seconds
        self.seen = []

    async def unary(self, request):
        tokens = current_call().metadata.getall("authorization", [])
        self.seen.append((tokens, request))
        await anyio.sleep(self.seconds)
        if tokens != ["Bearer new"]:
            current_call().abort(Status.UNAUTHENTICATED)
        return request * 100_000


async def refresh(call, proceed):
    call.metadata["authorization"] = "Bearer old"
    await proceed(call)
    if await call.wait_for_status() is Status.UNAUTHENTICATED:
        call.metadata["authorization"] = "Bearer new"
        await proceed(call)


async def repeat(call, proceed):
    await proceed(call)
    while await call.wait_for_status() is Status.UNAUTHENTICATED:
        await proceed(call)


@pytest.mark.parametrize("config", [None, HEDGED])
async def test_interceptor_refreshes_a_token_and_repeats_the_call(config):
    service = Guarded()
    async with in_memory(service, interceptors=[refresh], service_config=config) as (server, channel, stub):
        call = stub.unary(b"x")
        assert (await call, call.status) == (b"x" * 100_000, Status.OK)
        await assert_no_leaks(server, channel)
        assert channel.retries.budget.used == 0
    assert service.seen == [(["Bearer old"], b"x"), (["Bearer new"], b"x")]


@pytest.mark.parametrize("protocol", ["pool", "grpc-web", "connect"])
async def test_call_is_repeated_on_a_pool_and_over_web_protocols(protocol):
    async with Server([Guarded()], codec=RawCodec(), web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        options = {"codec": RawCodec(), "interceptors": [refresh, repeat_nothing]}
        if protocol == "pool":
            async with ConnectionPool(**options) as pool:
                assert len(await EchoStub(await pool.get_connection(target)).unary(b"x")) == 100_000
                assert (await pool.get_stats()).total_requests == 1
        else:
            async with Channel(target, protocol=protocol, **options) as channel:
                assert len(await EchoStub(channel).unary(b"x")) == 100_000


async def repeat_nothing(call, proceed):
    await proceed(call)
    assert await call.wait_for_status() in (Status.OK, Status.UNAUTHENTICATED)


@pytest.mark.parametrize("kind", [BearerToken, CallCredentials])
async def test_later_interceptors_run_again_without_their_earlier_metadata_and_hooks(kind):
    tokens, ends, service = iter(["old", "new"]), [], Guarded()

    async def provide(*context):
        return {"authorization": f"Bearer {next(tokens)}"} if context else next(tokens)

    async def mark(call, proceed):
        async def append(message):
            return message + b"!"

        call.on_send(append)
        call.on_end(lambda status, _: ends.append(status))
        await proceed(call)

    interceptors = [mark, repeat, DefaultDeadline(5), kind(provide, allow_plaintext=True), mark]
    async with in_memory(service, interceptors=interceptors) as (_, _, stub):
        await stub.unary(b"x")
    assert service.seen == [(["Bearer old"], b"x!!"), (["Bearer new"], b"x!!")]
    assert ends == [Status.UNAUTHENTICATED, Status.OK, Status.OK]


@pytest.mark.usefixtures("virtual_time")
async def test_all_repetitions_share_the_deadline():
    service = Guarded(seconds=2)
    async with in_memory(service, interceptors=[repeat]) as (server, channel, stub):
        with pytest.raises(RpcError, match="DEADLINE_EXCEEDED"):
            await stub.unary(b"x", timeout=5)
        await assert_no_leaks(server, channel)
    assert len(service.seen) == 3


async def test_application_gets_the_status_of_an_attempt_that_is_not_repeated():
    async with in_memory(Guarded(), interceptors=[repeat_nothing]) as (_, _, stub):
        with pytest.raises(RpcError, match="UNAUTHENTICATED"):
            await stub.unary(b"x")


async def test_call_without_a_connection_can_be_repeated():
    statuses = []

    async def twice(call, proceed):
        for _ in range(2):
            try:
                await proceed(call)
            except RpcError as error:
                statuses.append(error.status)

    async def refuse():
        raise ConnectionRefusedError

    async with Channel("memory:1", codec=RawCodec(), connector=refuse, interceptors=[twice]) as channel:
        with pytest.raises(RpcError, match="UNAVAILABLE"):
            await EchoStub(channel).unary(b"x")
    assert statuses == [Status.UNAVAILABLE] * 2


async def test_calls_that_cannot_be_repeated_do_not_wait_for_their_status():
    statuses = []

    async def look(call, proceed):
        await proceed(call)
        statuses.append(await call.wait_for_status())

    async with in_memory(interceptors=[look]) as (_, channel, stub):
        assert [reply async for reply in stub.count(b"1")] == [b"0"]
        assert await stub.sum([b"1"]) == b"1"
        async with channel.request("/test.Echo/Unary", Cardinality.UNARY_UNARY, bytes, bytes) as call:
            await call.send_request()
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"
    assert statuses == [None] * 3


@pytest.mark.parametrize("waits", [False, True])
async def test_call_that_has_not_failed_cannot_be_repeated(waits):
    async def twice(call, proceed):
        await proceed(call)
        if waits:
            await call.wait_for_status()
        await proceed(call)

    async with in_memory(interceptors=[twice]) as (_, _, stub):
        with pytest.raises(LocalProtocolError, match="wait_for_status"):
            await stub.unary(b"x")
