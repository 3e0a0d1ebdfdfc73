"""Client calls are freed without the cyclic garbage collector."""

from contextlib import suppress

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net.client import MethodConfig, ServiceConfig
from orbit_net.errors import DecodeError, EncodeError, RpcError
from orbit_net.server import FloodLimits, ServerSettings
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec
from support.garbage import no_cycles
from support.settle import assert_no_leaks

pytestmark = [pytest.mark.anyio, pytest.mark.stress]

TIMES = 100


class Codec(RawCodec):
    """Refuses what is poison, on either way."""

    def encode(self, message, message_type):
        if message == b"unsendable":
            raise EncodeError("poison")
        return super().encode(message, message_type)

    def decode(self, data, message_type):
        if data == b"unreadable":
            raise DecodeError("poison")
        return super().decode(data, message_type)


class Moody(Echo):
    """Refuses, waits, or answers."""

    async def unary(self, request):
        if request == b"refuse":
            raise GRPCError(Status.UNAVAILABLE, "not now")
        if request == b"wait":
            await anyio.Event().wait()
        return b"unreadable" if request == b"break" else request


async def interceptor(call, proceed):
    """Register every hook, each of which knows its call, and refuse where that is asked for."""

    async def seen(message):
        assert call.method
        return message

    call.on_send(seen)
    call.on_receive(seen)
    call.on_end(lambda *_: call.method)
    if "x-refuse" in call.metadata:
        raise RpcError(Status.UNAUTHENTICATED, "no")
    await proceed(call)


def policy(**fields):
    """Return a service config with one policy for all calls."""
    return {"service_config": {"methodConfig": [{"name": [{}], **fields}]}}


RETRY = {
    "maxAttempts": 3,
    "initialBackoff": "0.001s",
    "maxBackoff": "0.001s",
    "backoffMultiplier": 1,
    "retryableStatusCodes": ["UNAVAILABLE"],
}
HEDGE = {"maxAttempts": 3, "hedgingDelay": "0s", "nonFatalStatusCodes": ["UNAVAILABLE"]}
AROUND = {
    "nothing": {},
    "retries": policy(retryPolicy=RETRY),
    "attempt timeouts, as in a pool": {"service_config": ServiceConfig(methods=(MethodConfig(attempt_timeout=30),))},
    "hedges": policy(hedgingPolicy=HEDGE),
    "interceptors": {"interceptors": [interceptor]},
    "interceptors of the server": {"server_interceptors": [interceptor]},
}


async def _break(stub):
    async for _ in stub.count(b"5"):
        break


async def _fail_to_ask(stub):
    async def requests():
        yield b"1"
        raise ValueError("poison")

    await stub.sum(requests())


async def _leave_a_chat(stub):
    async with stub.chat() as call:
        call.start_sender([b"1", b"2"])
        async for _ in call:
            break


async def _cancel(stub):
    with anyio.CancelScope() as scope:
        async with stub.chat() as call:
            await call.send_message(b"x")
            await call.recv_message()
            scope.cancel()
            await call.recv_message()


ENDS = {
    "answered": lambda stub: stub.unary(b"x"),
    "refused": lambda stub: stub.unary(b"refuse"),
    "refused by an interceptor": lambda stub: stub.unary(b"x", metadata={"x-refuse": "1"}),
    "too late": lambda stub: stub.unary(b"x", timeout=0),
    "timed out": lambda stub: stub.unary(b"wait", timeout=0.001),
    "not encoded": lambda stub: stub.unary(b"unsendable"),
    "not decoded": lambda stub: stub.unary(b"break"),
    "bad metadata": lambda stub: stub.unary(b"x", metadata={"x": 5}),
    "left early": _break,
    "left in a chat": _leave_a_chat,
    "failed requests": _fail_to_ask,
    "cancelled": _cancel,
}


@pytest.mark.cpython
@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("around", AROUND)
async def test_client_calls_leave_no_reference_cycles(around, end):
    patient = ServerSettings(flood=FloodLimits(resets=10_000))
    site = ChannelFor([Moody()], Codec(), server_settings=patient, **AROUND[around])
    async with site as channel:
        stub = EchoStub(channel)

        async def several(times):
            for _ in range(times):
                with suppress(Exception):
                    await ENDS[end](stub)
            await assert_no_leaks(site.server, channel)

        await several(5)
        with no_cycles(TIMES):
            await several(TIMES)
