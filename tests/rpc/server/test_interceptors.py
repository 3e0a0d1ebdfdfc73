"""Interceptors around handlers: order, refusals, hooks, cancellation, deadlines."""

import anyio
import pytest
from anyio.lowlevel import checkpoint
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline

from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.recording_interceptors import counting, tracing
from support.settle import assert_no_leaks, until

pytestmark = pytest.mark.anyio


async def test_first_server_interceptor_is_outermost():
    seen = []
    around = [tracing("a", seen), tracing("b", seen)]
    async with in_memory(server_interceptors=around) as (server, channel, stub):
        assert await stub.unary(b"x") == b"xbaab"
        await assert_no_leaks(server, channel)
    assert seen == [
        *["a before", "b before"],
        *["b receives x", "a receives xb", "a sends xba", "b sends xbaa"],
        *["b after", "a after", "b ends OK", "a ends OK"],
    ]


async def test_current_call_is_available_inside_a_server_interceptor():
    same = []

    async def looking(call, proceed):
        same.append(current_call() is call)
        await proceed(call)

    async with in_memory(server_interceptors=[looking]) as (_, _, stub):
        assert await stub.unary(b"x") == b"x"
    assert same == [True]


async def test_server_interceptor_sees_every_message_and_one_end_per_call_type():
    counts = {}

    async with in_memory(server_interceptors=[counting(counts)]) as (server, channel, stub):
        assert await stub.unary(b"x") == b"x"
        assert [reply async for reply in stub.count(b"3")] == [b"0", b"1", b"2"]
        assert await stub.sum([b"1", b"2"]) == b"3"
        async with stub.chat() as call:
            for message in (b"a", b"b"):
                await call.send_message(message)
                assert await call.recv_message() == message
            await call.end()
            assert await call.recv_message() is None
        await assert_no_leaks(server, channel)
    assert counts == {
        "/test.Echo/Unary": ([b"x"], [b"x"], [Status.OK]),
        "/test.Echo/Count": ([b"0", b"1", b"2"], [b"3"], [Status.OK]),
        "/test.Echo/Sum": ([b"3"], [b"1", b"2"], [Status.OK]),
        "/test.Echo/Chat": ([b"a", b"b"], [b"a", b"b"], [Status.OK]),
    }


async def calls_of_all_kinds(stub):
    """Give the error of a call of each kind."""
    errors = []
    for call in (
        lambda: stub.unary(b"1"),
        lambda: _list(stub.count(b"1")),
        lambda: stub.sum([b"1"]),
        lambda: _chat(stub),
    ):
        with pytest.raises(RpcError) as caught:
            await call()
        errors.append(caught.value)
    return errors


async def _list(replies):
    return [reply async for reply in replies]


async def _chat(stub):
    async with stub.chat() as call:
        await call.send_message(b"1", end=True)
        return [reply async for reply in call]


@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (GRPCError(Status.PERMISSION_DENIED, "no"), Status.PERMISSION_DENIED, "no"),
        (RpcError(Status.NOT_FOUND, "elsewhere"), Status.UNKNOWN, "Internal Server Error"),
        (ValueError("secret"), Status.UNKNOWN, "Internal Server Error"),
    ],
)
async def test_server_interceptor_error_becomes_the_status_and_skips_the_handler(error, status, text):
    seen = []

    async def outer(call, proceed):
        call.on_end(lambda status, text: seen.append((status, text)))
        with pytest.raises(type(error)):
            await proceed(call)
        raise error

    async def refusing(call, proceed):
        raise error

    class Never(Echo):
        async def unary(self, request):
            raise AssertionError

        sum = count = chat = unary

    async with in_memory(Never(), server_interceptors=[outer, refusing]) as (server, channel, stub):
        errors = await calls_of_all_kinds(stub)
        assert [(error.status, error.message) for error in errors] == [(status, text)] * 4
        await assert_no_leaks(server, channel)
    assert seen == [(status, text)] * 4


async def test_server_interceptor_can_translate_a_handler_exception():
    seen = []

    async def translating(call, proceed):
        try:
            await proceed(call)
        except KeyError as error:
            seen.append(error.args)
            call.abort(Status.NOT_FOUND, "no such key")

    class Failing(Echo):
        async def unary(self, request):
            raise KeyError(request)

    async with in_memory(Failing(), server_interceptors=[translating]) as (_, _, stub):
        with pytest.raises(RpcError, match="no such key") as caught:
            await stub.unary(b"k")
    assert caught.value.status is Status.NOT_FOUND
    assert seen == [(b"k",)]


async def test_server_interceptor_can_respond_without_calling_the_handler():
    async def cached(call, proceed):
        if call.method.endswith("Unary"):
            await call.recv_message()
            await call.send_message(b"from the cache")
        else:
            await proceed(call)

    async with in_memory(server_interceptors=[cached]) as (_, _, stub):
        assert await stub.unary(b"x") == b"from the cache"
        assert await stub.sum([b"1", b"2"]) == b"3"


async def test_server_interceptor_calling_next_twice_runs_the_handler_once():
    runs = []

    async def twice(call, proceed):
        await proceed(call)
        await proceed(call)

    class Counting(Echo):
        async def chat(self, stream):
            runs.append(stream)

    async with in_memory(Counting(), server_interceptors=[twice]) as (_, _, stub):
        with pytest.raises(RpcError) as caught:
            await _chat(stub)
        assert caught.value.status is Status.UNKNOWN
    assert len(runs) == 1


async def test_interceptor_metadata_and_context_changes_reach_only_its_handler():
    from contextvars import ContextVar

    variable = ContextVar("variable", default="none")

    async def setting(call, proceed):
        if "x-user" in call.metadata:
            variable.set(call.metadata.pop("x-user"))
        call.trailing_metadata = {"x-seen": "1"}
        await proceed(call)

    class Told(Echo):
        async def unary(self, request):
            return f"{variable.get()} {sorted(current_call().metadata)}".encode()

    async with in_memory(Told(), server_interceptors=[setting]) as (_, _, stub):
        assert await stub.unary(b"", metadata={"x-user": "ada", "x-b": ""}) == b"ada ['x-b']"
        assert await stub.unary(b"") == b"none []"


async def test_server_interceptor_cleans_up_and_sees_cancelled_when_client_leaves():
    seen = []

    async def watching(call, proceed):
        call.on_end(lambda status, text: seen.append(status))
        try:
            await proceed(call)
        finally:
            seen.append("cleaned up")

    class Waiting(Echo):
        async def chat(self, stream):
            await stream.send_initial_metadata()
            await anyio.sleep_forever()

    async with in_memory(Waiting(), server_interceptors=[watching]) as (server, channel, stub):
        async with stub.chat() as call:
            await call.send_request()
            await call.recv_initial_metadata()
        await assert_no_leaks(server, channel)
    assert seen == ["cleaned up", Status.CANCELLED]


async def test_on_end_hook_sees_status_or_reset_sent_by_the_handler():
    seen = []

    async def watching(call, proceed):
        call.on_end(lambda status, text: seen.append((status, text)))
        await proceed(call)

    class Ending(Echo):
        async def chat(self, stream):
            if await stream.recv_message() == b"reset":
                await stream.cancel()
            else:
                await stream.send_trailing_metadata(status=Status.ABORTED, status_message="enough")

    async with in_memory(Ending(), server_interceptors=[watching]) as (server, channel, stub):
        for word in (b"status", b"reset"):
            async with stub.chat() as call:
                await call.send_message(word)
                with pytest.raises(RpcError):
                    await call.recv_message()
        await assert_no_leaks(server, channel)
    assert [status for status, _ in seen] == [Status.ABORTED, Status.CANCELLED]
    assert seen[0][1] == "enough"
    assert "handler" in seen[1][1]


@pytest.mark.usefixtures("virtual_time")
async def test_server_interceptor_can_shorten_but_not_extend_the_deadline():
    seen = []

    async def setting(call, proceed):
        call.deadline = Deadline.from_timeout(0.05 if call.metadata.get("x-hurry") else 500)
        seen.append(round(call.deadline.time_remaining()))
        assert inherited_deadline.get() == call._call_state.deadline
        await proceed(call)

    class Waiting(Echo):
        async def unary(self, request):
            if not request:
                await anyio.sleep_forever()
            return request

    async with in_memory(Waiting(), server_interceptors=[setting]) as (server, channel, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"", metadata={"x-hurry": "1"})
        assert caught.value.status is Status.DEADLINE_EXCEEDED
        assert await stub.unary(b"x") == b"x"
        assert await stub.unary(b"x", timeout=300) == b"x"
        assert await stub.unary(b"x", timeout=700) == b"x"
        await assert_no_leaks(server, channel)
    assert seen == [0, 500, 300, 500]


async def test_graceful_shutdown_waits_for_server_interceptors_to_finish():
    """What one does after the handler belongs to the call."""
    done = []
    go = anyio.Event()

    async def slow(call, proceed):
        await proceed(call)
        await go.wait()
        await checkpoint()
        done.append(call.method)

    async with in_memory(server_interceptors=[slow]) as (server, _, stub):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stub.unary, b"x")
            await until(lambda: server._handler_pool.busy)
            tasks.start_soon(server.drain)
            go.set()
        assert done == ["/test.Echo/Unary"]


async def test_server_rejects_a_non_callable_interceptor():
    with pytest.raises(ConfigurationError, match="not an interceptor"):
        Server([], interceptors=[None])
