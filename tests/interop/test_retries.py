"""Retries and hedging (gRFC A6), with grpcio on either side."""

import json
import threading

import grpc
import pytest

from orbit_net.errors import RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from support.delays import retrying
from support.echo import Echo
from support.grpcio_peer import GrpcioEcho, in_thread, our_client, our_server
from support.settle import until

pytestmark = pytest.mark.anyio

QUICK = retrying(initialBackoff="0.01s", maxBackoff="0.02s")
ATTEMPTS = "grpc-previous-rpc-attempts"


class Unready(GrpcioEcho):
    """Fails a number of times; keeps what it is told of earlier attempts, and the requests."""

    def __init__(self, failures, **trailers):
        self.failures = failures
        self.trailers = [(name.replace("_", "-"), value) for name, value in trailers.items()]
        self.seen = []
        self.lock = threading.Lock()

    def _answer(self, request, context):
        with self.lock:
            self.seen.append((dict(context.invocation_metadata()).get(ATTEMPTS), request))
            failing = len(self.seen) <= self.failures
        if failing:
            context.set_trailing_metadata(self.trailers)
            context.abort(grpc.StatusCode.UNAVAILABLE, "not ready")
        return b"ready"

    def unary(self, request, context):
        return self._answer(request, context)

    def sum(self, requests, context):
        return self._answer(b"".join(requests), context)


async def test_our_client_retries_a_grpcio_server_and_numbers_its_attempts():
    service = Unready(3)
    async with our_client(service, given={"service_config": QUICK}) as (_, stub):
        assert await stub.unary(b"x") == b"ready"
    assert service.seen == [(number, b"x") for number in (None, "1", "2", "3")]


async def test_retried_client_stream_resends_all_requests_to_grpcio():
    service = Unready(2)
    async with our_client(service, given={"service_config": QUICK}) as (_, stub):
        assert await stub.sum([b"1", b"2", b"3"]) == b"ready"
    assert [request for _, request in service.seen] == [b"123"] * 3


async def test_retries_against_grpcio_stop_at_max_attempts():
    service = Unready(9)
    async with our_client(service, given={"service_config": QUICK}) as (_, stub):
        with pytest.raises(RpcError) as raised:
            await stub.unary(b"x")
    assert raised.value.status is Status.UNAVAILABLE
    assert len(service.seen) == 4


async def test_negative_pushback_from_grpcio_stops_our_retries():
    service = Unready(9, grpc_retry_pushback_ms="-1")
    async with our_client(service, given={"service_config": QUICK}) as (_, stub):
        with pytest.raises(RpcError):
            await stub.unary(b"x")
    assert len(service.seen) == 1


class Refusing(Echo):
    """Fails a number of times, with trailing metadata."""

    def __init__(self, failures, **trailers):
        self.failures = failures
        self.trailers = {name.replace("_", "-"): value for name, value in trailers.items()}
        self.seen = []

    async def unary(self, request):
        call = current_call()
        self.seen.append(call.previous_attempts)
        if len(self.seen) <= self.failures:
            call.abort(Status.UNAVAILABLE, "not ready", metadata=self.trailers)
        return b"ready"


def options(config):
    """Return what makes a grpcio channel follow a service config."""
    return [("grpc.enable_retries", 1), ("grpc.service_config", json.dumps(config))]


async def test_our_server_sees_the_attempt_numbers_of_grpcio_retries():
    service = Refusing(3)
    async with our_server(service, options=options(QUICK)) as (_, stub):
        assert await in_thread(stub.unary, b"x", timeout=10) == b"ready"
    assert service.seen == [0, 1, 2, 3]


async def test_our_negative_pushback_stops_grpcio_retries():
    service = Refusing(9, grpc_retry_pushback_ms="-1")
    async with our_server(service, options=options(QUICK)) as (_, stub):
        with pytest.raises(grpc.RpcError) as raised:
            await in_thread(stub.unary, b"x", timeout=10)
        assert raised.value.code() is grpc.StatusCode.UNAVAILABLE
    assert service.seen == [0]


async def test_our_pushback_delay_overrides_grpcios_backoff():
    service = Refusing(1, grpc_retry_pushback_ms="10")
    config = retrying(initialBackoff="3600s", maxBackoff="3600s")
    async with our_server(service, options=options(config)) as (_, stub):
        assert await in_thread(stub.unary, b"x", timeout=10) == b"ready"
    assert service.seen == [0, 1]


HEDGED = {
    "methodConfig": [
        {
            "name": [{"service": "test.Echo"}],
            "hedgingPolicy": {"maxAttempts": 3, "hedgingDelay": "0.05s", "nonFatalStatusCodes": ["UNAVAILABLE"]},
        }
    ]
}


class Stuck(GrpcioEcho):
    """Answers from the third attempt on; tells what became of the others."""

    def __init__(self):
        self.seen = []
        self.cancelled = []
        self.lock = threading.Lock()

    def _number(self, context):
        number = int(dict(context.invocation_metadata()).get(ATTEMPTS, "0"))
        with self.lock:
            self.seen.append(number)
        return number

    def _wait(self, context, number):
        over = threading.Event()
        context.add_callback(over.set)
        over.wait(10)
        with self.lock:
            self.cancelled.append(number)

    def unary(self, request, context):
        number = self._number(context)
        if number < 2:
            self._wait(context, number)
        return request

    def sum(self, requests, context):
        number = self._number(context)
        whole = b"".join(requests)
        if number < 2:
            self._wait(context, number)
        return whole

    def count(self, request, context):
        number = self._number(context)
        if number == 0:
            context.abort(grpc.StatusCode.UNAVAILABLE, "not here")
        context.abort(grpc.StatusCode.NOT_FOUND, "nor there")
        yield b""


@pytest.mark.parametrize("kind", ["unary", "stream"])
async def test_losing_hedges_are_cancelled_on_the_grpcio_server(kind):
    service = Stuck()
    async with our_client(service, given={"service_config": HEDGED}) as (_, stub):
        if kind == "unary":
            assert await stub.unary(b"x", timeout=10) == b"x"
        else:
            assert await stub.sum([b"1", b"2", b"3"], timeout=10) == b"123"
        assert sorted(service.seen) == [0, 1, 2]
        await until(lambda: len(service.cancelled) == 2)
        assert sorted(service.cancelled) == [0, 1]
        tally = stub.channel.hedging
        assert (tally.hedges, tally.cancelled, tally.duplicates) == (2, 2, 0)


async def test_hedging_continues_after_a_non_fatal_status_and_stops_on_a_fatal_one():
    service = Stuck()
    async with our_client(service, given={"service_config": HEDGED}) as (_, stub):
        with pytest.raises(RpcError, match="nor there") as raised:
            async for _ in stub.count(b"1", timeout=10):
                pass
        assert raised.value.status is Status.NOT_FOUND
        assert service.seen == [0, 1]
