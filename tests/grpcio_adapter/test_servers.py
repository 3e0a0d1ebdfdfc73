"""The blocking and the async server of the adapter, called by the native client."""

import contextvars
import errno
import gc
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net import grpcio as grpc
from orbit_net.client import Channel, TlsConfig
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.grpcio import _context
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.observe import CallEnded
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.reflection import Reflection
from orbit_net.server import Server
from orbit_net.status import Status
from support.certificates import Authority
from support.echo import EchoStub, RawCodec
from support.event_recorder import Witness
from support.settle import until

pytestmark = pytest.mark.anyio

KINDS = {"Unary": "unary_unary", "Count": "unary_stream", "Sum": "stream_unary", "Chat": "stream_stream"}
both_servers = pytest.mark.parametrize("aio", [False, True], ids=["blocking", "aio"])


def echo(**behaviors):
    methods = {name: getattr(grpc, f"{KINDS[name]}_rpc_method_handler")(each) for name, each in behaviors.items()}
    return grpc.method_handlers_generic_handler("test.Echo", methods)


@asynccontextmanager
async def serving(handler, *, aio, credentials=None, tls=None, threads=2, **options):
    with ThreadPoolExecutor(threads, "pool") as pool:
        server = (grpc.aio if aio else grpc).server(pool, [handler], **options)
        port = server.add_secure_port("127.0.0.1:0", credentials or grpc.insecure_server_credentials())
        server.target = f"127.0.0.1:{port}"
        await server.start() if aio else server.start()
        try:
            async with Channel(server.target, codec=RawCodec(), tls=tls) as channel:
                yield server, EchoStub(channel)
        finally:
            await stop(server, None)


async def stop(server, grace):
    if isinstance(server, grpc.aio.Server):
        await server.stop(grace)
    else:
        await reached(server.stop(grace))


async def reached(event):
    assert await anyio.to_thread.run_sync(event.wait, 5)


async def failure_of(call):
    with pytest.raises(RpcError) as failure:
        await call
    return failure.value.status, failure.value.message


async def collect(replies):
    return [reply async for reply in replies]


async def check_all_kinds(stub):
    assert await stub.unary(b"a") == b"a"
    assert await collect(stub.count(b"100")) == [b"%d" % number for number in range(100)]
    assert await stub.sum([b"a", b"b"]) == b"ab"
    assert await collect(stub.chat([b"a", b"b"])) == [b"a", b"b"]


PLAIN = echo(
    Unary=lambda request, _: request,
    Count=lambda request, _: (b"%d" % number for number in range(int(request))),
    Sum=lambda requests, _: b"".join(requests),
    Chat=lambda requests, _: requests,
)


@pytest.mark.slow
@both_servers
async def test_server_runs_synchronous_handlers_of_all_four_rpc_kinds(aio):
    async with serving(PLAIN, aio=aio, compression=grpc.Compression.Gzip) as (_, stub):
        await check_all_kinds(stub)


@both_servers
async def test_unary_response_takes_no_write_of_its_own(aio, monkeypatch):
    async def reply(request, context):
        return request

    writers = []
    monkeypatch.setattr("orbit_net._rpc.transport.writer.Writer.write_now", lambda writer: writers.append(writer))
    async with serving(echo(Unary=reply if aio else lambda request, _: request), aio=aio) as (_, stub):
        assert await stub.unary(b"x") == b"x"
    assert not writers


async def test_aio_server_runs_both_iterator_and_read_write_handlers():
    async def unary(request, context):
        await context.send_initial_metadata([("a", "b")])
        return request

    async def count(request, _):
        for number in range(int(request)):
            yield b"%d" % number

    async def join(requests, _):
        return b"".join(await collect(requests))

    async def chat(_, context):
        while (request := await context.read()) is not grpc.aio.EOF:
            await context.write(request)

    async with serving(echo(Unary=unary, Count=count, Sum=join, Chat=chat), aio=True) as (_, stub):
        await check_all_kinds(stub)


@both_servers
async def test_synchronous_handler_failures_get_grpcios_status_and_text(aio, caplog):
    def unary(request, context):
        if request == b"abort":
            context.abort(grpc.StatusCode.NOT_FOUND, "gone")
        if request == b"trailers":
            context.set_trailing_metadata([("Upper", "case")])
            return b""
        raise ValueError("bad")

    async with serving(echo(Unary=unary), aio=aio) as (_, stub):
        assert await failure_of(stub.unary(b"abort")) == (Status.NOT_FOUND, "gone")
        assert await failure_of(stub.sum([])) == (Status.UNIMPLEMENTED, "Method not found!")
        assert not caplog.records
        text = "Unexpected <class 'ValueError'>: bad" if aio else "Exception calling application: bad"
        assert await failure_of(stub.unary(b"")) == (Status.UNKNOWN, text)
        assert await failure_of(stub.unary(b"trailers")) == (Status.INTERNAL, "Invalid metadata")
    assert "ValueError: bad" in caplog.text


async def test_grpcio_aio_handler_cannot_change_the_status_after_abort():
    done = anyio.Event()

    async def unary(_, context):
        context.add_done_callback(lambda ended: ended.done() and not ended.cancelled() and done.set())
        with pytest.raises(grpc.aio.AbortError):
            await context.abort(grpc.StatusCode.ABORTED, "first")
        with pytest.raises(grpc.aio.UsageError):
            await context.abort(grpc.StatusCode.INTERNAL, "second")
        return b""

    async with serving(echo(Unary=unary), aio=True) as (_, stub):
        assert await failure_of(stub.unary(b"")) == (Status.ABORTED, "first")
        await done.wait()


async def test_cancelled_async_handler_cleans_up_and_leaves_its_task_usable(anyio_backend_name, caplog):
    cleaned = anyio.Event()

    async def chat(_, context):
        try:
            await context.write(b"")
            await anyio.sleep_forever()
        finally:
            with anyio.CancelScope(shield=anyio_backend_name == "trio"):
                await anyio.sleep(0.02)
            if context.cancelled():
                cleaned.set()

    async def unary(request, _):
        await anyio.sleep(0.001)
        return request

    async with serving(echo(Chat=chat, Unary=unary), aio=True) as (server, stub):
        async with stub.chat() as call:
            await call.recv_message()
            await call.cancel()
        await cleaned.wait()
        assert await stub.unary(b"a") == b"a"
        cleaned = anyio.Event()
        async with stub.chat() as call:
            await call.recv_message()
            await server.stop(None)
            assert cleaned.is_set()
            assert (await failure_of(call.recv_message()))[0] is Status.UNAVAILABLE
    assert not [record for record in caplog.records if record.name == "orbit_net.server"]


@both_servers
async def test_cancellation_ends_the_request_iterator_and_runs_callbacks_off_the_loop(aio):
    seen, called, woken = {}, threading.Event(), threading.Event()

    def chat(requests, context):
        context.add_callback(lambda: (seen.update(thread=threading.current_thread().name), called.set()))
        yield b""
        with pytest.raises(grpc.RpcError):
            next(requests)
        seen.update(active=context.is_active(), client=context._state.client)
        woken.set()

    async with serving(echo(Chat=chat), aio=aio, threads=1) as (_, stub):
        async with stub.chat() as call:
            await call.recv_message()
            await call.cancel()
        await reached(called)
        await reached(woken)
    assert seen == {"thread": "orbit_net.grpcio.server_0", "active": False, "client": "cancelled"}


@both_servers
async def test_slow_client_holds_back_a_generator(aio):
    sent = []

    def count(*_):
        while True:
            sent.append(1)
            yield bytes(10_000)

    async with serving(echo(Count=count, Unary=lambda *_: b""), aio=aio) as (_, stub), stub.count(b"") as replies:
        await anext(replies)
        for _ in range(30):
            await stub.unary(b"")
        assert len(sent) < 60


@both_servers
async def test_calls_above_maximum_concurrent_rpcs_get_resource_exhausted(aio):
    handler = echo(Chat=lambda requests, _: requests, Unary=lambda request, _: request)
    async with serving(handler, aio=aio, maximum_concurrent_rpcs=1) as (_, stub):
        async with stub.chat() as call:
            await call.send_message(b"")
            await call.recv_message()
            assert (await failure_of(stub.unary(b"")))[0] is Status.RESOURCE_EXHAUSTED
            await call.end()
            assert await call.recv_message() is None
        assert await stub.unary(b"a") == b"a"


@pytest.mark.parametrize("listed", [True, False])
async def test_sync_grpcio_interceptor_can_set_context_variables_and_change_the_handler_type(listed):
    user = contextvars.ContextVar("user")

    class Authenticate(grpc.ServerInterceptor):
        def intercept_service(self, continuation, details):
            assert threading.current_thread().name.startswith("pool" if listed else "orbit_net.grpcio.server")
            if "user" not in dict(details.invocation_metadata):
                deny = lambda _, context: context.abort(grpc.StatusCode.UNAUTHENTICATED, "who?")  # noqa: E731
                return grpc.unary_unary_rpc_method_handler(deny)
            user.set(dict(details.invocation_metadata)["user"])
            return continuation(details)

    table = echo(Chat=lambda *_: iter([user.get().encode()]))

    class Unlisted(grpc.GenericRpcHandler):
        service = staticmethod(table.service)

    async with serving(table if listed else Unlisted(), aio=False, interceptors=[Authenticate()]) as (_, stub):
        assert await collect(stub.chat([], metadata={"user": "ada"})) == [b"ada"]
        async with stub.chat() as call:
            await call.send_message(b"")
            assert await failure_of(call.recv_message()) == (Status.UNAUTHENTICATED, "who?")


async def test_grpcio_non_blocking_handler_with_its_own_pool_holds_no_thread():
    senders = []

    def count(_request, _context, send):
        senders.append(send)
        send(threading.current_thread().name.encode())

    with ThreadPoolExecutor(1, "own") as count.experimental_thread_pool:
        count.experimental_non_blocking = True
        async with serving(echo(Count=count), aio=False) as (_, stub):
            async with stub.count(b"") as first, stub.count(b"") as second:
                assert await anext(first) == await anext(second) == b"own_0"
                for send in senders:
                    send(b"last")
                    send(None)
                assert await collect(first) == await collect(second) == [b"last"]


@both_servers
async def test_graceful_stop_finishes_open_calls_and_a_second_stop_cancels_them(aio):
    async with serving(PLAIN, aio=aio) as (server, stub), stub.chat() as first, stub.chat() as second:
        for call in (first, second):
            await call.send_message(b"")
            await call.recv_message()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stop, server, 30)
            await anyio.wait_all_tasks_blocked()
            await first.send_message(b"late", end=True)
            assert await collect(first) == [b"late"]
            assert await server.wait_for_termination(0) if aio else server.wait_for_termination(0)
            await stop(server, None)
        assert (await failure_of(second.recv_message()))[0] is Status.UNAVAILABLE
        assert not (await server.wait_for_termination() if aio else server.wait_for_termination())


@pytest.mark.parametrize("started", [False, True])
def test_unreferenced_server_releases_its_port(started):
    exclusive = [("grpc.so_reuseport", 0)]
    server, other = grpc.server(None, options=exclusive), grpc.server(None, options=exclusive)
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    with pytest.raises(RuntimeError, match=f"Failed to bind.*{errno.EADDRINUSE}"):
        other.add_insecure_port(address)
    terminated = server._terminated
    if started:
        server.start()
    del server
    if sys.implementation.name != "cpython":
        gc.collect()
    assert not started or terminated.wait(5)
    assert other.add_insecure_port(address)
    assert other.stop(None).is_set()


def test_grpcio_server_options_map_to_native_settings():
    options = {"max_receive_message_length": -1, "max_connection_age_ms": 1_500, "max_metadata_size": 80_000, "new": 1}
    settings = grpc.server(None, options=[(f"grpc.{name}", value) for name, value in options.items()])._native.settings
    assert (settings.max_receive_message, settings.life.max_age, settings.max_header_list) == (2**31 - 1, 1.5, 100_000)
    with pytest.raises(ValueError, match="affects security"):
        grpc.server(None, options=[("grpc.authorization_policy_provider", 1)])
    for unsupported in (lambda: grpc.server(None, xds=True), grpc.alts_server_credentials):
        with pytest.raises(NotImplementedError):
            unsupported()


def identify(_, context):
    return b" ".join([*context.auth_context()["transport_security_type"], *(context.peer_identities() or ())])


@pytest.mark.slow
@pytest.mark.private_names
async def test_certificate_is_chosen_by_name_and_replaced_by_the_fetcher():
    authority, fetched = Authority(), []

    def configuration(*hosts):
        pairs = [authority.issue(hosts=[host]) for host in hosts]
        return grpc.ssl_server_certificate_configuration([(p.key_pem(), p.chain) for p in pairs], authority.pem)

    async def call(name):
        tls = TlsConfig(ca=authority.pem, certificate=client.chain, private_key=client.key_pem(), server_name=name)
        async with Channel(server.target, codec=RawCodec(), tls=tls) as channel:
            return await EchoStub(channel).unary(b"")

    client = authority.issue(hosts=["client.test"])
    credentials = grpc.dynamic_ssl_server_credentials(
        configuration("a.test", "b.test"), lambda: fetched.pop() if fetched else None, True
    )
    async with serving(echo(Unary=identify), aio=True, credentials=credentials) as (server, _):
        assert await call("a.test") == await call("b.test") == b"ssl client.test"
        fetched.append(configuration("c.test"))
        assert await call("c.test") == b"ssl client.test"
        assert (await failure_of(call("a.test")))[0] is Status.UNAVAILABLE


@pytest.mark.slow
async def test_channel_matches_the_common_name_of_a_certificate_without_dns_names():
    authority = Authority()
    pair = authority.issue("old.test", hosts=None)
    credentials = grpc.ssl_server_credentials([(pair.key_pem(), pair.chain)])

    async def call(name):
        options = [("grpc.ssl_target_name_override", name)]
        async with grpc.aio.secure_channel(
            server.target, grpc.ssl_channel_credentials(authority.pem), options
        ) as channel:
            return await channel.unary_unary("/test.Echo/Unary")(b"").code()

    async with serving(PLAIN, aio=True, credentials=credentials) as (server, _):
        assert await call("old.test") is grpc.StatusCode.OK
        assert await call("other.test") is grpc.StatusCode.UNAVAILABLE


async def test_local_credentials_admit_only_their_kind_of_connection():
    tcp, unix = map(grpc.local_server_credentials, (grpc.LocalConnectionType.LOCAL_TCP, grpc.LocalConnectionType.UDS))
    async with serving(echo(Unary=identify), aio=True, credentials=tcp) as (_, stub):
        assert await stub.unary(b"") == b"local"
    async with serving(echo(Unary=identify), aio=True, credentials=unix) as (_, stub):
        assert (await failure_of(stub.unary(b"")))[0] is Status.UNAVAILABLE


@both_servers
async def test_native_service_is_added_to_a_running_server(aio):
    async with serving(PLAIN, aio=aio) as (server, stub), Channel(server.target) as channel:
        server.add_service(GrpcHealthService(HealthRegistry()))
        assert (await HealthStub(channel).check(HealthCheckRequest())).status.name == "SERVING"
        assert await stub.unary(b"a") == b"a"
        assert "test.Echo" in Reflection([server.servicers]).names


@both_servers
async def test_observers_see_calls_of_servicers(aio):
    with Witness(CallEnded) as witness:
        async with serving(echo(Unary=lambda request, _: request), aio=aio) as (_, stub):
            await stub.unary(b"")
            await failure_of(stub.sum([]))
    seen = [(event.method, event.status, event.registered) for event in witness.of(CallEnded, side="server")]
    assert seen == [("/test.Echo/Unary", Status.OK, True), ("/test.Echo/Sum", Status.UNIMPLEMENTED, False)]


@pytest.mark.slow
def test_reflection_describes_servicers_from_the_default_pool():
    from google.protobuf import descriptor_pb2, descriptor_pool

    file = descriptor_pb2.FileDescriptorProto(name="servicers.proto", package="servicers", service=[{"name": "Known"}])
    descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
    servicers = grpc.Servicers()
    servicers.add_registered_method_handlers("servicers.Known", {"Get": grpc.unary_unary_rpc_method_handler(print)})
    assert Reflection([servicers]).index.defining("servicers.Known")


def test_grpcio_server_with_interceptors_rejects_a_native_service_that_would_bypass_them():
    server = grpc.server(None, interceptors=[object()])
    with pytest.raises(ConfigurationError, match="interceptors would not run"):
        server.add_service(GrpcHealthService(HealthRegistry()))
    server.add_service(GrpcHealthService(HealthRegistry()), bypass_interceptors=True)


@both_servers
async def test_grpcio_servicers_run_on_a_native_server_with_its_interceptors(aio):
    servicers, seen = (grpc.aio if aio else grpc).Servicers(), set()
    servicers.add_generic_rpc_handlers([PLAIN])

    async def note(call, next):  # noqa: A002
        seen.add(call.method)
        await next(call)

    async with Server([servicers, GrpcHealthService(HealthRegistry())], interceptors=[note]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as raw, Channel(target) as channel:
            await check_all_kinds(EchoStub(raw))
            await HealthStub(channel).check(HealthCheckRequest())
    assert len(seen) == 5


@both_servers
@pytest.mark.parametrize("wait", ["stop", "wait_for_termination"])
async def test_handler_that_stops_its_server_gracefully_responds(aio, wait):

    def blocking(request, context):
        stopped = server.stop(600)
        assert stopped.wait() if wait == "stop" else not server.wait_for_termination()
        return request

    async def on_loop(request, context):
        await server.stop(600)
        assert wait == "stop" or not await server.wait_for_termination()
        return request

    async with serving(echo(Unary=on_loop if aio else blocking), aio=aio) as (server, stub):
        assert await stub.unary(b"a", timeout=5) == b"a"
        waiting = server.wait_for_termination
        assert not await (waiting(5) if aio else anyio.to_thread.run_sync(waiting, 5))


async def test_responses_pushed_from_the_event_loop_are_bounded(monkeypatch):
    monkeypatch.setattr(_context, "_MAX_BACKLOG", 10_000)
    pushers, servicers = [], grpc.Servicers()

    def count(request, context, push):
        pushers.append(push)

    count.experimental_non_blocking = True
    servicers.add_generic_rpc_handlers([echo(Count=count)])
    async with Server([servicers]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as channel, anyio.create_task_group() as tasks:

            async def flood():
                await until(lambda: pushers)
                for _ in range(100):
                    pushers[0](b"x")

            tasks.start_soon(flood)
            status, _ = await failure_of(collect(EchoStub(channel).count(b"", timeout=5)))
    assert status is Status.RESOURCE_EXHAUSTED
