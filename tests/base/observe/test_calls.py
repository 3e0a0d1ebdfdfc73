"""Observer events of calls and their attempts."""

import gc
import re
from contextvars import ContextVar
from typing import ClassVar

import anyio
import pytest
from grpclib.exceptions import GRPCError
from h2.errors import ErrorCodes

from orbit_net import sync
from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.observe import (
    AttemptEnded,
    AttemptStarted,
    CallEnded,
    CallStarted,
    MessageReceived,
    MessageSent,
    observe,
)
from orbit_net.server import ServerSettings, current_call
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.checkpoints import at_every_checkpoint
from support.delays import Delays, retrying
from support.echo import Echo, EchoStub, RawCodec
from support.event_recorder import Witness, check_events
from support.memory import HANG, in_memory
from support.rawpeer import raw_client, request_headers, scripted
from support.settle import until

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
async def test_each_rpc_kind_emits_its_events_in_order_on_both_sides(make, client, server):
    async with in_memory() as (owner, channel, stub):
        with Witness() as witness:
            await make(stub)
            await check_events(witness, owner, channel)
            [ours, theirs] = witness.of(CallStarted)
            assert witness.story(ours.call) == [*ATTEMPT, *client, *END]
            assert witness.story(theirs.call) == ["CallStarted", *server, "CallEnded"]
            assert (ours.side, ours.target, theirs.side, theirs.target) == ("client", channel.target, "server", "")
            assert [(event.status, event.message) for event in witness.of(CallEnded)] == [(Status.OK, None)] * 2
            assert {event.method for event in witness.of(CallEnded)} == {ours.method}
            assert all(event.registered and event.seconds >= 0 for event in witness.of(CallEnded))


async def _all(responses):
    return [response async for response in responses]


async def test_message_events_report_compressed_and_uncompressed_sizes():
    text = b"x" * 1_000
    async with in_memory(settings=ServerSettings(compression="gzip")) as (server, channel, stub):
        with Witness() as witness:
            assert await stub.unary(text, compression="gzip") == text
            await check_events(witness, server, channel)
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
async def test_failed_or_cancelled_call_emits_one_end_event_with_its_status(make, status, theirs):
    async with virtual_time(), in_memory(Grumpy()) as (server, channel, stub):
        with Witness() as witness:
            await make(stub)
            await check_events(witness, server, channel)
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


async def test_call_rejected_by_an_interceptor_emits_start_and_end_but_no_attempt():
    async def refuse(call, proceed):
        raise GRPCError(Status.PERMISSION_DENIED, "no")

    async with in_memory(interceptors=[refuse]) as (server, channel, stub):
        with Witness() as witness:
            with pytest.raises(RpcError):
                await stub.unary(b"x")
            await check_events(witness, server, channel)
    assert witness.clients() == [["CallStarted", "CallEnded"]]
    [end] = witness.of(CallEnded)
    assert (end.status, end.message) == (Status.PERMISSION_DENIED, "no")


async def test_call_without_a_server_or_on_a_closed_channel_is_observed_unavailable():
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
        await check_events(witness)
    assert [event.status for event in witness.of(CallEnded, side="client")] == [Status.UNAVAILABLE] * 2


@pytest.mark.slow
async def test_garbage_collected_call_is_observed_as_cancelled():
    with Witness() as witness:
        async with in_memory() as (_, _, stub):
            call = stub.chat()
            await call.send_message(b"x")
            assert await call.recv_message() == b"x"
            del call
            gc.collect()
            await until(lambda: witness.of(CallEnded))
            [end] = witness.of(CallEnded)
            assert (end.status, "garbage" in end.message) == (Status.CANCELLED, True)
            assert (end.sent_bytes, end.received_bytes) == (1, 1)
        await check_events(witness)


async def test_server_emits_events_for_unknown_methods_but_not_for_non_grpc_requests():
    with Witness() as witness:
        async with raw_client() as (_, peer):
            await peer.send(peer.headers(1, request_headers("/no.Such/Method"), end=True))
            await peer.send(peer.headers(3, request_headers(content_type="text/html"), end=True))
            await peer.response(1)
            await peer.response(3)
        await check_events(witness)
    [end] = witness.of(CallEnded)
    assert (end.method, end.status, end.registered) == ("/no.Such/Method", Status.UNIMPLEMENTED, False)


async def test_context_variable_set_by_an_observer_reaches_only_that_calls_handler():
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


async def test_call_started_event_is_emitted_in_the_callers_context_before_interceptors():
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


def test_blocking_call_is_observed_in_the_context_of_its_thread():
    variable = ContextVar("variable", default="none")
    seen = {}
    with observe(lambda event: seen.setdefault(event.side, variable.get()), CallStarted):
        with sync.Server([Echo()], codec=RawCodec()) as server:
            [target] = server.listen("127.0.0.1:0")
            with sync.Channel(target, codec=RawCodec()) as channel:
                variable.set("mine")
                assert sync.Stub(channel)._unary_unary("/test.Echo/Unary", b"x", bytes) == b"x"
    assert seen == {"client": "mine", "server": "none"}


@pytest.mark.slow
@pytest.mark.parametrize("make", [each[0] for each in KINDS], ids=[each[-1] for each in KINDS])
async def test_call_cancelled_at_any_checkpoint_emits_at_most_one_end_event(make):
    async def scenario(knife):
        async with in_memory() as (server, channel, stub):
            with Witness() as witness:
                await knife(make, stub)
                await check_events(witness, server, channel)
                assert len(witness.of(CallEnded, side="client")) <= 1

    await at_every_checkpoint(scenario, least=3)


UNAVAILABLE = [(":status", "200"), ("content-type", "application/grpc"), ("grpc-status", "14")]
HEDGING = {
    "methodConfig": [
        {"name": [{}], "hedgingPolicy": {"maxAttempts": 2, "hedgingDelay": "5s", "nonFatalStatusCodes": ["INTERNAL"]}}
    ]
}


def script(*answers, seen):
    """Return a server that answers with header fields, resets or replies; ``seen`` are the fields of the requests."""

    async def play(peer):
        await peer.accept()
        for answer in answers:
            stream_id, fields, _ = await peer.request()
            seen.append(fields)
            if isinstance(answer, list):
                await peer.send(peer.headers(stream_id, answer, end=True))
            elif isinstance(answer, int):
                await peer.send(peer.reset(stream_id, answer))
            elif answer is not None:
                await peer.respond(stream_id, answer)
        await peer.read()

    return play


def add_number(event):
    """Add a header field that tells the attempts apart."""
    event.fields.append((b"traceparent", b"%d-%d" % (event.call, event.attempt)))


async def test_retries_are_observed_as_attempts_of_one_call():
    seen = []
    server = script(ErrorCodes.REFUSED_STREAM, UNAVAILABLE, b"fine", seen=seen)
    async with scripted(server, service_config=retrying()) as (channel, stub), anyio.create_task_group() as tasks:
        delays = Delays(channel)
        with Witness() as witness, observe(add_number, AttemptStarted):
            tasks.start_soon(delays.end)
            assert await stub.unary(b"12345") == b"fine"
            await check_events(witness, channel)
    begun = witness.of(AttemptStarted)
    assert [(event.previous_attempts, event.transparent) for event in begun] == [(0, False), (0, True), (1, False)]
    assert [fields["traceparent"] for fields in seen] == [f"{begun[0].call}-{number}" for number in (1, 2, 3)]
    ended = [(event.status, event.sent_bytes, event.received_bytes) for event in witness.of(AttemptEnded)]
    assert ended == [(Status.UNAVAILABLE, 5, 0), (Status.UNAVAILABLE, 5, 0), (Status.OK, 5, 4)]
    [end] = witness.of(CallEnded)
    assert (end.status, end.attempts, end.sent_bytes, end.received_bytes) == (Status.OK, 3, 15, 4)


async def test_hedges_are_observed_as_attempts_and_the_loser_ends_cancelled():
    seen = []
    async with scripted(script(None, b"fine", seen=seen), service_config=HEDGING) as (channel, stub):
        async with anyio.create_task_group() as tasks:
            delays = Delays(channel)
            with Witness() as witness, observe(add_number, AttemptStarted):
                tasks.start_soon(delays.end)
                assert await stub.unary(b"x") == b"fine"
                await check_events(witness, channel)
    assert [event.previous_attempts for event in witness.of(AttemptStarted)] == [0, 1]
    assert {fields["traceparent"][-1] for fields in seen} == {"1", "2"}
    assert {event.attempt: event.status for event in witness.of(AttemptEnded)} == {1: Status.CANCELLED, 2: Status.OK}


async def test_deadline_ends_the_observed_attempt_and_call_with_the_same_status():
    async with virtual_time(), scripted(script(None, seen=[])) as (channel, stub):
        with Witness() as witness:
            with pytest.raises(RpcError):
                await stub.unary(b"x", timeout=5)
            await check_events(witness, channel)
    assert witness.of(AttemptEnded)[0].status is witness.of(CallEnded)[0].status is Status.DEADLINE_EXCEEDED


@pytest.mark.parametrize(
    "field",
    [
        (b"content-type", b"text/html"),
        (b"grpc-timeout", b"1S"),
        (b":path", b"/else"),
        (b"X-Upper", b"1"),
        (b"x", b"line\nbreak"),
        (b"x", b" blank"),
        ("x", "text"),
        (b"x",),
        None,
        (b"x-long", b"y" * 20_000),
    ],
    ids=repr,
)
async def test_invalid_header_added_by_an_observer_is_dropped_and_logged(field, caplog, monkeypatch):
    monkeypatch.setattr("orbit_net._rpc.client.call_stats._gate", LogRateLimiter(0))

    class Seeing(Echo):
        async def unary(self, request):
            return ",".join(sorted(current_call().metadata)).encode()

    def add(event):
        event.fields.append(field)
        if len(repr(field)) < 1_000:
            event.fields.extend([(b"traceparent", b"1"), (b"grpc-trace-bin", b"AAA")])

    settings = ServerSettings(max_header_list=8_192)
    async with in_memory(Seeing(), settings=settings) as (_, _, stub):
        await stub.unary(b"x")
        with observe(add, AttemptStarted):
            assert await stub.unary(b"x") == (b"traceparent" if len(repr(field)) < 1_000 else b"")
    [record] = caplog.records
    assert re.search("header.*observer", record.getMessage())
