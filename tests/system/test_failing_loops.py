"""A loop of operations that fail at once lets other tasks run, and can be cancelled.

``TABLE`` has the ways to fail of each subject. A subject is a context manager that yields its failing operations by
name. Every public coroutine of ``CLASSES`` must be among them, or in ``EXEMPT``.
"""

import asyncio
import inspect
from contextlib import asynccontextmanager, suppress
from functools import partial

import anyio
import pytest
from grpclib.client import UnaryStreamMethod, UnaryUnaryMethod
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError

from orbit_net import client, grpcio, raft, transactions
from orbit_net import orbit_rs as orbit
from orbit_net._transports.streams.link import Link
from orbit_net.actors import ActorNode, ActorRef
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import NetworkError, OrbitError, OrbitTimeout, RpcError
from orbit_net.grpclib.client import Channel as GrpclibChannel
from orbit_net.model import InfoRequest, Invocation
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec, running
from support.tx_logs import memory_logs

pytestmark = pytest.mark.anyio

FOREVER = 100
"""The rounds that stand for ``while True``."""
ERRORS = (OrbitError, GRPCError, ConnectionError, grpcio.aio.BaseError, grpcio.RpcError, asyncio.InvalidStateError)
TARGET = "127.0.0.1:1"  # never dialled
A, B = orbit.NodeId("a"), orbit.NodeId("b")
ANN = orbit.AddressableReference("Account", orbit.StringKey("ann"))

CLASSES = {
    "Channel": client.Channel,
    "ClientStream": client.ClientStream,
    "ResponseStream": client.ResponseStream,
    "PooledConnection": client.PooledConnection,
    "ConnectionPool": client.ConnectionPool,
    "grpclib.Channel": GrpclibChannel,
    "grpcio.Channel": grpcio.aio.Channel,
    "unary_unary": grpcio.aio.UnaryUnaryCall,
    "unary_stream": grpcio.aio.UnaryStreamCall,
    "stream_unary": grpcio.aio.StreamUnaryCall,
    "stream_stream": grpcio.aio.StreamStreamCall,
    "Link": Link,
    "ActorNode": ActorNode,
    "ActorRef": ActorRef,
    "Sender": orbit.GrpcTransactionMessageSender,
    "Coordinator": transactions.TransactionCoordinator,
    "OpenTransaction": transactions.OpenTransaction,
    "Participants": transactions.DurableParticipants,
    "RaftTransport": raft.GrpcRaftTransport,
    "Raft": raft.RaftConsensus,
    "KeyValue": raft.ReplicatedKeyValue,
}
EXEMPT = {
    *("__aenter__", "open", "run", "start", "start_request"),  # done once for each object
    *("__aexit__", "aclose", "cancel", "close", "done_writing", "drain"),  # clean-up
    "announce",  # reports no failure
}


def coroutines_of(kind):
    names = [name for name, _ in inspect.getmembers_static(kind, inspect.iscoroutinefunction) if name not in EXEMPT]
    return [name for name in names if name.endswith("__") or not name.startswith("_")]


def methods(label, subject, **arguments):
    """Return the named methods of ``subject``, bound to their arguments."""
    return {f"{label}.{name}": partial(getattr(subject, name), *given) for name, given in arguments.items()}


async def refuse(*_):
    raise ConnectionRefusedError


async def forward(call, proceed):
    await proceed(call)


async def reject(call, proceed):
    raise GRPCError(Status.UNAUTHENTICATED)


class NoBackend:
    authority = "nothing"

    async def resolve(self):
        raise NetworkError("no backend")


def calls(channel, **options):
    """Return each way to make a call on ``channel``, and to go on using one that has failed."""
    stub, health = EchoStub(channel, **options), orbit.HealthServiceStub(channel, **options)

    async def enter():
        async with stub.count(b"1"):
            pass

    async def on_new_call(name, *given):
        async with stub.chat() as call:
            await getattr(call, name)(*given)

    async def on_same_call(kept, name, *given, make=stub.chat):
        if not kept:
            kept.append(make())
        await getattr(kept[0], name)(*given)

    found = {
        "unary": lambda: stub.unary(b""),
        "ResponseStream.__anext__": lambda: anext(stub.count(b"1")),
        "response block": enter,
        "upload": lambda: stub.sum([b"1"]),
        "bidirectional": lambda: anext(stub.chat([b""])),
        "responses again": partial(on_same_call, [], "__anext__", make=lambda: stub.count(b"1")),
        "bidirectional again": partial(on_same_call, [], "__anext__", make=lambda: stub.chat([b""])),
        "health check": lambda: health.check(HealthCheckRequest()),
        "health watch": lambda: anext(health.watch(HealthCheckRequest())),
        "open stream": lambda: anext(orbit.ConnectionServiceStub(channel, **options).open_stream([])),
    }
    for name in coroutines_of(client.ClientStream):
        given = {"send_message": [b""], "reply_to": [[]]}.get(name, [])
        found[f"ClientStream.{name}"] = partial(on_new_call, name, *given)
        found[f"{name} again"] = partial(on_same_call, [], name, *given)
    return found


def timeout_for(way):
    return 0 if way == "deadline" else None


@asynccontextmanager
async def failing_channel(way, **options):
    route = {"resolver": NoBackend()} if way == "no backend" else {"connector": refuse}
    if way == "rejected":
        options["interceptors"] = [reject]
    settings = client.ChannelSettings(backoff=client.BackoffPolicy(initial=100))
    async with client.Channel(TARGET, codec=RawCodec(), settings=settings, proxy=None, **route, **options) as channel:
        if way == "closed":
            await channel.aclose()
        yield channel


@asynccontextmanager
async def native(way, **options):
    async def on_new_channel():
        async with failing_channel(way, **options) as new:
            await EchoStub(new).unary(b"", timeout=timeout_for(way))

    async with failing_channel(way, **options) as channel:
        found = calls(channel, timeout=timeout_for(way))
        found["new channel"] = on_new_channel
        if way == "closed":
            found |= methods("Channel", channel, wait_for_ready=[], wait_for_state_change=[channel.state])
            found["last state"] = partial(channel.wait_for_state_change, client.Connectivity.READY)
        yield found


@asynccontextmanager
async def finished_call(way):
    async with running() as (_, channel, stub), stub.chat() as call:
        await call.end()
        adapted = grpcio.wrap_channel(channel).unary_stream("/test.Echo/Count")(b"0")
        yield {"end of replies": call.recv_message, "end of grpcio's replies": adapted.read}


@asynccontextmanager
async def pool(way):
    breaker = client.BreakerPolicy(failures=1, isolation=100) if way == "breaker" else None
    async with client.ConnectionPool(breaker=breaker, connector=refuse, codec=RawCodec(), proxy=None) as opened:
        connection = await opened.get_connection(TARGET)
        if way == "closed":
            await opened.aclose()
        found = calls(connection, timeout=timeout_for(way), retry=False)
        yield found | methods(
            "ConnectionPool", opened, get_connection=[TARGET], get_stats=[], cleanup_idle_connections=[]
        )


@asynccontextmanager
async def grpclib_adapter(way):
    async with failing_channel(way) as inner:
        channel = GrpclibChannel.over(inner)
        found = calls(channel, timeout=timeout_for(way))
        for kind in (UnaryUnaryMethod, UnaryStreamMethod):
            found[kind.__name__] = partial(kind(channel, "/a.B/C", bytes, bytes), b"", timeout=timeout_for(way))
        if way == "closed":
            found["grpclib.Channel.__connect__"] = channel.__connect__
        yield found


def grpcio_interceptor(shape, way):
    async def intercept(self, continuation, details, request):
        if way == "rejected":
            raise grpcio.aio.AioRpcError(grpcio.StatusCode.ABORTED, grpcio.aio.Metadata(), grpcio.aio.Metadata())
        return await continuation(details, request)

    base = getattr(grpcio.aio, f"{shape.title().replace('_', '')}ClientInterceptor")
    return type("Interceptor", (base,), {f"intercept_{shape}": intercept})()


@asynccontextmanager
async def grpcio_adapter(way, *, is_intercepted=False):
    async def use(make, name):
        call = make()
        await (call if name == "await" else call.write(b"") if name == "write" else getattr(call, name)())

    shapes = [shape.name.lower() for shape in Cardinality]
    async with failing_channel(way) as inner, grpcio.wrap_channel(inner) as channel:
        found = {}
        for shape in shapes:
            if is_intercepted:  # as Google's client libraries add theirs
                getattr(channel, f"_{shape}_interceptors").append(grpcio_interceptor(shape, way))
            request = b"" if shape.startswith("unary") else None
            make = partial(getattr(channel, shape)("/a.B/C"), request, timeout=timeout_for(way))
            failed = make()
            await failed.code()
            for name in coroutines_of(CLASSES[shape]) + ["await"] * shape.endswith("unary"):
                found[f"{shape}.{name}"] = partial(use, lambda failed=failed: failed, name)
                if not (is_intercepted and name == "write"):  # the first write is only queued
                    found[f"new {shape}.{name}"] = partial(use, make, name)
        yield found


@asynccontextmanager
async def grpcio_channel(way):
    async with failing_channel(way) as inner, grpcio.wrap_channel(inner) as channel:
        await channel.close()
        yield methods("grpcio.Channel", channel, channel_ready=[], wait_for_state_change=[channel.get_state()])


def directory(way):
    listed = [orbit.NodeInfo(B, "127.0.0.1", 1, orbit.NodeCapabilities(("Account",)))]
    return StaticNodeResolver([] if way == "no backend" else listed)


@asynccontextmanager
async def link(way):
    async with Link(A, B, TARGET, connector=refuse) as opened:
        if way == "closed":
            await opened.aclose()
        timeout = 0 if way == "deadline" else 100
        ask = partial(opened.ask, until=anyio.current_time() + timeout)
        yield {
            "Link.ask": partial(ask, InfoRequest()),
            "Link.info": partial(opened.info, timeout=timeout),
            "too large": partial(ask, Invocation(ANN, "get", " " * (opened.settings.max_message + 1))),
        }


@asynccontextmanager
async def actors(way):
    async with ActorNode(A, directory(way), connector=refuse) as node:
        if way == "closed":
            await node.aclose()
        ref = node.ref("Account", "ann", timeout=timeout_for(way))
        invoke = partial(node.invoke, Invocation(ANN, "get", "[]"), timeout=timeout_for(way))
        states = methods("ActorNode", node, get=["Account", "ann"], count=["Account"], load=["Account", []])
        yield {"ActorNode.invoke": invoke} | states | methods("ActorRef", ref, invoke=["get"], carry=["get", []])


@asynccontextmanager
async def sender(way):
    breaker = client.BreakerPolicy(failures=1, isolation=100)
    async with (
        client.ConnectionPool(breaker=breaker, connector=refuse, proxy=None) as connections,
        orbit.GrpcTransactionMessageSender(A, directory(way), pool=connections) as opened,
    ):
        if way == "closed":
            await opened.aclose()
            await connections.aclose()
        commit = orbit.Commit(orbit.TransactionId.new(A))
        yield {
            "Sender.send_message": partial(opened.send_message, ANN, commit, timeout=timeout_for(way)),
            "Sender.broadcast_message": partial(opened.broadcast_message, [ANN], commit, timeout=timeout_for(way)),
            "no targets": partial(opened.broadcast_message, [], commit),
            **methods("Sender", opened, get_stats=[], start_background_tasks=[]),
        }


@asynccontextmanager
async def transaction_node(way):
    async with transactions.TransactionNode(A, directory("no backend"), **memory_logs()) as node:
        with suppress(OrbitError):
            async with node.coordinator.transaction() as ended:
                pass
        if way == "closed":
            await node.aclose()
        operation = orbit.TransactionOperation("1", ANN, "debit", 1)
        coordinator = methods(
            "Coordinator",
            node.coordinator,
            abort_transaction=[ended.id],
            add_operation=[ended.id, operation],
            begin_transaction=[],
            commit_transaction=[ended.id],
            forget=[ended.id],
            get_transaction_state=[ended.id],
            read=[ended.id, ANN],
            receive=[orbit.Acknowledge(ended.id, ANN, True), B],
            snapshot=[[ANN]],
            transact=[[(ANN, "change", 1)]],
        )
        participants = methods(
            "Participants",
            node.participants,
            abort=[ANN, ended.id, ""],
            commit=[ANN, ended.id],
            prepare=[ANN, ended.id, [operation]],
            read=[ANN],
            status=[ANN, ended.id],
        )
        participants["Participants.resolve"] = partial(node.participants.resolve, ended.id, commit=True)
        yield coordinator | participants | methods("OpenTransaction", ended, add_operation=[ANN, "debit"], read=[ANN])


VOTE = raft.VoteRequest(1, str(A), str(B), 0, 0)
APPEND = raft.AppendEntriesRequest(1, str(A), str(B), 0, 0)


@asynccontextmanager
async def raft_transport(way):
    addresses = {} if way == "no backend" else {B: TARGET}
    async with raft.GrpcRaftTransport(A, addresses, interceptors=[reject]) as transport:
        if way == "closed":
            await transport.aclose()
        yield {"no nodes": partial(transport.broadcast_heartbeat, [], APPEND)} | methods(
            "RaftTransport",
            transport,
            broadcast_heartbeat=[[B], APPEND],
            send_append_entries=[B, APPEND],
            send_vote_request=[B, VOTE],
        )


@asynccontextmanager
async def raft_node(way):
    store = raft.KeyValueStore()
    async with raft.RaftConsensus(A, [A, B], state_machine=store, storage=raft.MemoryStorage()) as node:
        if way != "not started":
            await node.start(raft.GrpcRaftTransport(A, {}))
        if way == "closed":
            await node.aclose()
        found = methods(
            "Raft",
            node,
            add_node=[B, TARGET],
            move_node=[B, TARGET],
            propose=[raft.UserCommand({"Delete": {"key": "k"}})],
            read_index=[],
            remove_node=[B],
            transfer_leadership=[B],
        )
        found["Raft.wait_leader"] = partial(node.wait_leader, timeout=1e-9)
        if way != "no leader":
            found |= methods("Raft", node, ask=[VOTE], wait_stopped=[])
        values = raft.ReplicatedKeyValue(node, store)
        found |= methods("KeyValue", values, compare_and_set=["k", 1, 2], increment=["k"], put=["k", 1])
        yield found | methods("KeyValue", values, delete=["k"], get=["k"])


@asynccontextmanager
async def forwarding_raft_node(way):
    config = raft.RaftConfig(forward=True, proposal_timeout=1e-9, core=raft.CoreConfig(max_bytes=5))
    async with raft.RaftConsensus(A, [A, B], config, storage=raft.MemoryStorage()) as node:
        await node.start(raft.GrpcRaftTransport(A, {}))
        if way == "closed":
            await node.aclose()
        found = methods("Raft", node, propose=[raft.UserCommand(1)], read_index=[])
        yield found | {"too large": partial(node.propose, raft.UserCommand("too large"))}


CHANNEL_WAYS = ["deadline", "backoff", "no backend", "rejected", "closed"]
TABLE = {
    "channel": (native, CHANNEL_WAYS),
    "intercepted channel": (partial(native, interceptors=[forward]), CHANNEL_WAYS),
    "grpc-web": (partial(native, protocol="grpc-web"), CHANNEL_WAYS),
    "connect": (partial(native, protocol="connect"), CHANNEL_WAYS),
    "finished call": (finished_call, ["closed"]),
    "pool": (pool, ["deadline", "backoff", "breaker", "closed"]),
    "grpclib": (grpclib_adapter, CHANNEL_WAYS),
    "grpcio": (grpcio_adapter, CHANNEL_WAYS),
    "intercepted grpcio": (partial(grpcio_adapter, is_intercepted=True), CHANNEL_WAYS),
    "grpcio channel": (grpcio_channel, ["closed"]),
    "link": (link, ["deadline", "closed"]),
    "actors": (actors, ["deadline", "no backend", "closed"]),
    "sender": (sender, ["deadline", "breaker", "no backend", "closed"]),
    "transactions": (transaction_node, ["no backend", "closed"]),
    "raft transport": (raft_transport, ["no backend", "rejected", "closed"]),
    "forwarding raft": (forwarding_raft_node, ["no leader", "closed"]),
    "raft": (raft_node, ["no leader", "not started", "closed"]),
}


async def is_cancelled_by_another_task(operation):
    async def cancel():
        for _ in range(3):  # one suspension, such as that of a first attempt, is not enough
            await anyio.lowlevel.checkpoint()
        scope.cancel()

    scope = anyio.CancelScope()
    with suppress(*ERRORS):
        await operation()  # starts the backoff, or opens the breaker
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(cancel)
        with scope:
            for _ in range(FOREVER):
                with suppress(*ERRORS):
                    await operation()
    return scope.cancelled_caught


@pytest.mark.parametrize(("subject", "way"), [(name, way) for name, (_, ways) in TABLE.items() for way in ways])
async def test_a_loop_of_failures_lets_another_task_run_and_cancel_it(subject, way):
    async with TABLE[subject][0](way) as operations:
        frozen = [name for name, operation in operations.items() if not await is_cancelled_by_another_task(operation)]
    assert not frozen, ", ".join(frozen)


async def test_the_table_has_every_public_coroutine():
    tried = set()
    for subject, _ in TABLE.values():
        async with subject("closed") as operations:
            tried.update(operations)
    public = {f"{label}.{name}" for label, kind in CLASSES.items() for name in coroutines_of(kind)}
    assert not public - tried


async def test_a_handler_that_retries_after_its_deadline_is_cancelled():
    ended, rounds = anyio.Event(), []

    class Front(Echo):
        async def unary(self, request):
            try:
                with anyio.CancelScope(shield=True), suppress(OrbitTimeout):
                    await backend.chat().recv_message()  # until the inherited deadline
                for number in range(FOREVER):
                    rounds.append(number)
                    with suppress(OrbitTimeout):
                        return await backend.unary(request, timeout=10)
            finally:
                ended.set()

    async with running() as (_, _, backend), running(Front()) as (_, channel, front):
        await channel.wait_for_ready()
        with pytest.raises(OrbitTimeout):
            await front.unary(b"", timeout=0.3)
        await ended.wait()
    assert 0 < len(rounds) < FOREVER


async def test_an_interceptor_that_repeats_a_failing_call_can_be_cancelled():
    async def repeat(call, proceed):
        for _ in range(FOREVER):
            with suppress(RpcError):
                await proceed(call)
        raise AssertionError("the loop was not cancelled")

    async with failing_channel("deadline", interceptors=[repeat]) as channel:
        with pytest.raises(OrbitTimeout):
            await EchoStub(channel).unary(b"", timeout=0)


@pytest.mark.parametrize("way", ["deadline", "rejected", "closed"])
async def test_cleanup_in_a_cancelled_scope_gets_the_errors_of_its_calls(way):
    async with failing_channel(way) as channel:
        with anyio.CancelScope() as scope:
            scope.cancel()
            for _ in range(3):
                with pytest.raises(RpcError):
                    await EchoStub(channel).unary(b"", timeout=timeout_for(way))
        assert not scope.cancelled_caught


async def test_a_cancellation_does_not_replace_the_status_of_a_call_that_ran():
    class Failing(Echo):
        async def chat(self, stream):
            raise GRPCError(Status.ALREADY_EXISTS)

    async with running(Failing()) as (_, _, stub):
        for _ in range(FOREVER):
            async with stub.chat() as call:
                await call.send_request()
                while not call.answered:
                    await anyio.lowlevel.checkpoint()
                with pytest.raises(RpcError, match="ALREADY_EXISTS"), anyio.CancelScope() as scope:
                    scope.cancel()
                    await call.recv_message()


async def test_a_closed_pool_raises_the_same_error_throughout_a_loop():
    async with pool("closed") as operations:
        for _ in range(FOREVER):
            with pytest.raises(NetworkError, match="the connection pool is closed"):
                await operations["unary"]()
