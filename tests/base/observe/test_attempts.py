"""Retries, transparent retries and hedges are attempts of one call, and each may carry header fields of its own."""

import anyio
import pytest
from h2.errors import ErrorCodes

from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net.errors import RpcError
from orbit_net.observe import AttemptEnded, AttemptStarted, CallEnded, observe
from orbit_net.server import ServerSettings, current_call
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.delays import Delays, retrying
from support.echo import Echo
from support.memory import in_memory
from support.rawpeer import scripted
from support.witness import Witness, told

pytestmark = pytest.mark.anyio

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


async def test_retries():
    """One that the server's application never saw is transparent, one by the policy is counted; the call is one."""
    seen = []
    server = script(ErrorCodes.REFUSED_STREAM, UNAVAILABLE, b"fine", seen=seen)
    async with scripted(server, service_config=retrying()) as (channel, stub), anyio.create_task_group() as tasks:
        delays = Delays(channel)
        with Witness() as witness, observe(add_number, AttemptStarted):
            tasks.start_soon(delays.end)
            assert await stub.unary(b"12345") == b"fine"
            await told(witness, channel)
    begun = witness.of(AttemptStarted)
    assert [(event.previous_attempts, event.transparent) for event in begun] == [(0, False), (0, True), (1, False)]
    assert [fields["traceparent"] for fields in seen] == [f"{begun[0].call}-{number}" for number in (1, 2, 3)]
    ended = [(event.status, event.sent_bytes, event.received_bytes) for event in witness.of(AttemptEnded)]
    assert ended == [(Status.UNAVAILABLE, 5, 0), (Status.UNAVAILABLE, 5, 0), (Status.OK, 5, 4)]
    [end] = witness.of(CallEnded)
    assert (end.status, end.attempts, end.sent_bytes, end.received_bytes) == (Status.OK, 3, 15, 4)


async def test_hedges():
    """Both attempts are told of, with fields of their own; the one that is not wanted any more ends as CANCELLED."""
    seen = []
    async with scripted(script(None, b"fine", seen=seen), service_config=HEDGING) as (channel, stub):
        async with anyio.create_task_group() as tasks:
            delays = Delays(channel)
            with Witness() as witness, observe(add_number, AttemptStarted):
                tasks.start_soon(delays.end)
                assert await stub.unary(b"x") == b"fine"
                await told(witness, channel)
    assert [event.previous_attempts for event in witness.of(AttemptStarted)] == [0, 1]
    assert {fields["traceparent"][-1] for fields in seen} == {"1", "2"}
    assert {event.attempt: event.status for event in witness.of(AttemptEnded)} == {1: Status.CANCELLED, 2: Status.OK}


async def test_a_deadline_ends_the_attempt_that_is_under_way():
    """The attempt and the call have one status."""
    async with virtual_time(), scripted(script(None, seen=[])) as (channel, stub):
        with Witness() as witness:
            with pytest.raises(RpcError):
                await stub.unary(b"x", timeout=5)
            await told(witness, channel)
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
async def test_fields_that_cannot_be_sent(field, caplog, monkeypatch):
    """They are left out, with a line in the log; the call and the good ones go on."""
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
    assert record.getMessage().startswith("dropped a header added by an observer: ")
