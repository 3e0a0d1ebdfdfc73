"""What observers are told of calls: each kind, each way of ending, each attempt."""

import gc
from contextvars import ContextVar
from typing import ClassVar

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net import sync
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.observe import CallEnded, CallStarted, MessageReceived, MessageSent, observe
from orbit_net.server import ServerSettings
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.checkpoints import at_every_checkpoint
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG, in_memory
from support.rawpeer import raw_client, request_headers
from support.settle import until
from support.witness import Witness, told

pytestmark = pytest.mark.anyio

ATTEMPT = ["CallStarted", "PickDelayed", "AttemptStarted"]
END = ["AttemptEnded", "CallEnded"]
SENT, RECEIVED = "MessageSent", "MessageReceived"


KINDS = [
    (lambda stub: stub.unary(b"x"), [SENT, RECEIVED], [RECEIVED, SENT], "unary"),
    (lambda stub: _all(stub.count(b"2")), [SENT, RECEIVED, RECEIVED], [RECEIVED, SENT, SENT], "server-streaming"),
    (lambda stub: stub.sum([b"1", b"2"]), [SENT, SENT, RECEIVED], [RECEIVED, RECEIVED, SENT], "client-streaming"),
    (lambda stub: _all(stub.chat([b"1"])), [SENT, RECEIVED], [RECEIVED, SENT], "full-duplex"),
]
"""Each kind of call, and the messages that are told of on both sides."""


@pytest.mark.parametrize(("make", "client", "server"), [each[:3] for each in KINDS], ids=[each[3] for each in KINDS])
async def test_each_kind_of_call(make, client, server):
    """Both sides tell of its beginning, its attempt, its messages and its end, in this order; the first call waits."""
    async with in_memory() as (owner, channel, stub):
        with Witness() as witness:
            await make(stub)
            await told(witness, owner, channel)
            [ours, theirs] = witness.of(CallStarted)
            assert witness.story(ours.call) == [*ATTEMPT, *client, *END]
            assert witness.story(theirs.call) == ["CallStarted", *server, "CallEnded"]
            assert (ours.side, ours.target, theirs.side, theirs.target) == ("client", channel.target, "server", "")
            assert [(event.status, event.message) for event in witness.of(CallEnded)] == [(Status.OK, None)] * 2
            assert {event.method for event in witness.of(CallEnded)} == {ours.method}
            assert all(event.registered and event.seconds >= 0 for event in witness.of(CallEnded))


async def _all(responses):
    return [response async for response in responses]


async def test_sizes():
    """A message is told of with its size before compression and after it; an attempt counts what was on the wire."""
    text = b"x" * 1_000
    async with in_memory(settings=ServerSettings(compression="gzip")) as (server, channel, stub):
        with Witness() as witness:
            assert await stub.unary(text, compression="gzip") == text
            await told(witness, server, channel)
    messages = witness.of(MessageSent) + witness.of(MessageReceived)
    assert [event.size for event in messages] == [1_000] * 4
    assert [event.number for event in messages] == [1] * 4
    [size] = {event.compressed_size for event in messages}
    assert size < 100
    assert {(event.sent_bytes, event.received_bytes) for event in witness.of(CallEnded)} == {(size, size)}


MUCH = b"1000000"
"""More replies than fit into a window."""


class Grumpy(Echo):
    """Ends its calls as the request says; ``sums`` has those that were begun."""

    sums: ClassVar = []

    async def sum(self, requests):
        self.sums.append(requests)
        return await super().sum(requests)

    async def unary(self, request):
        if request == b"refuse":
            raise GRPCError(Status.NOT_FOUND, "not here")
        if request == b"fail":
            raise ValueError("secret")
        if request == b"wait":
            await anyio.sleep_forever()
        return request


async def refusal(stub):
    with pytest.raises(RpcError):
        await stub.unary(b"refuse")


async def failure(stub):
    with pytest.raises(RpcError):
        await stub.unary(b"fail")


async def no_method(stub):
    with pytest.raises(RpcError):
        await stub._unary_unary("/test.Echo/Nothing", b"x", bytes)


async def no_time(stub):
    with pytest.raises(RpcError):
        await stub.unary(b"x", timeout=0)


async def too_late(stub):
    with pytest.raises(RpcError):
        await stub.unary(b"wait", timeout=5)


async def scope(stub):
    with anyio.move_on_after(5):
        await stub.unary(b"wait")


async def cancelled(stub):
    async with stub.chat() as call:
        await call.send_message(b"x")
        assert await call.recv_message() == b"x"
        await call.cancel()


async def left(stub):
    async with stub.count(MUCH) as replies:
        assert await anext(replies) == b"0"


async def dropped(stub):
    replies = stub.count(MUCH)
    assert await anext(replies) == b"0"
    del replies
    gc.collect()


async def never_sent(stub):
    with pytest.raises(TypeError):
        await stub.unary("no bytes")


async def iterator(stub):
    begun = len(Grumpy.sums)

    async def requests():
        yield b"1"
        await until(lambda: len(Grumpy.sums) > begun)  # a call that is reset earlier may reach no handler
        raise ValueError("mine")

    with pytest.raises(ValueError, match="mine"):
        await stub.sum(requests())


@pytest.mark.parametrize(
    ("make", "status", "theirs"),
    [
        (refusal, Status.NOT_FOUND, Status.NOT_FOUND),
        (failure, Status.UNKNOWN, Status.UNKNOWN),
        (no_method, Status.UNIMPLEMENTED, Status.UNIMPLEMENTED),
        (no_time, Status.DEADLINE_EXCEEDED, None),
        (too_late, Status.DEADLINE_EXCEEDED, ...),
        (scope, Status.CANCELLED, Status.CANCELLED),
        (cancelled, Status.CANCELLED, ...),
        (left, Status.CANCELLED, ...),
        (dropped, Status.CANCELLED, ...),
        (never_sent, Status.CANCELLED, None),
        (iterator, Status.UNKNOWN, Status.CANCELLED),
    ],
    ids=lambda value: getattr(value, "__name__", None),
)
async def test_each_way_of_ending(make, status, theirs):
    """One end is told on each side that the call has reached, with the status that the caller has seen."""
    async with virtual_time(), in_memory(Grumpy()) as (server, channel, stub):
        with Witness() as witness:
            await make(stub)
            await told(witness, server, channel)
    [end] = witness.of(CallEnded, side="client")
    assert end.status is status
    assert end.registered
    assert end.seconds == (5 if make in (too_late, scope) else 0)
    served = witness.of(CallEnded, side="server")
    if theirs is None:
        assert (served, end.attempts, end.peer) == ([], 0, None)
    else:
        assert len(served) == 1
        assert served[0].registered is (make is not no_method)
        assert theirs is ... or served[0].status is theirs


async def test_an_interceptor_that_refuses():
    """The call has begun and ended, and was sent to nobody; what it waits for is part of the call."""

    async def refuse(call, proceed):
        raise GRPCError(Status.PERMISSION_DENIED, "no")

    async with in_memory(interceptors=[refuse]) as (server, channel, stub):
        with Witness() as witness:
            with pytest.raises(RpcError):
                await stub.unary(b"x")
            await told(witness, server, channel)
    assert witness.clients() == [["CallStarted", "CallEnded"]]
    [end] = witness.of(CallEnded)
    assert (end.status, end.message) == (Status.PERMISSION_DENIED, "no")


async def test_no_server_and_no_channel():
    """A call without a connection ends, and so does one that is still held when its channel is closed."""
    with Witness() as witness, anyio.fail_after(HANG):
        async with Channel("127.0.0.1:1", codec=RawCodec()) as channel:
            with pytest.raises(RpcError):
                await EchoStub(channel).unary(b"x")
        async with in_memory() as (_, channel, stub):
            call = stub.chat()
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"
        assert len(witness.open()) == 1
        with pytest.raises(RpcError):
            await call.recv_message()
        call.close()
        await told(witness)
    assert [event.status for event in witness.of(CallEnded, side="client")] == [Status.UNAVAILABLE] * 2


@pytest.mark.slow
async def test_a_call_that_nobody_closes():
    """Its end is told when it is collected, with that of its attempt."""
    with Witness() as witness:
        async with in_memory() as (_, _, stub):
            call = stub.chat()
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"
            del call
            gc.collect()
            await until(lambda: witness.of(CallEnded))
            [end] = witness.of(CallEnded)
            assert (end.status, end.message) == (Status.CANCELLED, "the call was garbage-collected before it ended")
            assert (end.sent_bytes, end.received_bytes) == (1, 1)
        await told(witness)


async def test_requests_that_are_no_calls():
    """A server tells of a method that it has not got, and of what is no gRPC not at all."""
    with Witness() as witness:
        async with raw_client() as (_, peer):
            await peer.send(peer.headers(1, request_headers("/no.Such/Method"), end=True))
            await peer.send(peer.headers(3, request_headers(content_type="text/html"), end=True))
            await peer.response(1)
            await peer.response(3)
        await told(witness)
    [end] = witness.of(CallEnded)
    assert (end.method, end.status, end.registered) == ("/no.Such/Method", Status.UNIMPLEMENTED, False)


async def test_the_context_of_the_handler():
    """A context variable that an observer sets when a call begins is the handler's, and no other's."""
    variable = ContextVar("variable", default=b"none")

    def note(event):
        if event.side == "server":
            variable.set(dict(event.fields).get(b"x-name", b"nobody"))

    class Reading(Echo):
        async def unary(self, request):
            return variable.get()

    async with in_memory(Reading()) as (_, _, stub):
        with observe(note, CallStarted):
            assert await stub.unary(b"x", metadata={"x-name": "ada"}) == b"ada"
            assert await stub.unary(b"x") == b"nobody"
        assert await stub.unary(b"x", metadata={"x-name": "ada"}) == b"none"
    assert variable.get() == b"none"


async def test_the_context_of_the_caller():
    """A client's call begins in the task of its caller, before an interceptor runs."""
    variable = ContextVar("variable")
    seen = []

    async def interceptor(call, proceed):
        seen.append("interceptor")
        await proceed(call)

    async def make(name):
        variable.set(name)
        await stub.unary(b"x")

    async with in_memory(interceptors=[interceptor]) as (_, _, stub):
        with observe(lambda event: event.side == "client" and seen.append(variable.get()), CallStarted):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(make, "a")
            await make("b")
    assert seen == ["a", "interceptor", "b", "interceptor"]


def test_the_context_of_blocking_code():
    """A call that blocks begins in the context of its thread, though an event loop elsewhere makes it."""
    variable = ContextVar("variable", default="none")
    seen = {}
    with observe(lambda event: seen.setdefault(event.side, variable.get()), CallStarted):
        with sync.Server([Echo()], codec=RawCodec()) as server:
            [target] = server.listen("127.0.0.1:0")
            with sync.Channel(target, codec=RawCodec()) as channel:
                variable.set("mine")
                assert sync.Stub(channel)._unary_unary("/test.Echo/Unary", b"x", bytes) == b"x"
    assert seen == {"client": "mine", "server": "none"}


@pytest.mark.parametrize("make", [each[0] for each in KINDS], ids=[each[-1] for each in KINDS])
async def test_cancelled_at_every_checkpoint(make):
    """A call that its caller gives up has one end too, wherever that is."""

    async def scenario(knife):
        async with in_memory() as (server, channel, stub):
            with Witness() as witness:
                await knife(make, stub)
                await told(witness, server, channel)
                assert len(witness.of(CallEnded, side="client")) <= 1

    await at_every_checkpoint(scenario, least=3)
