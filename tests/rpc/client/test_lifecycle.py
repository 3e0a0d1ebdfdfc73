"""State transitions of a client call."""

import anyio
import pytest
from grpclib.const import Cardinality

from orbit_net._rpc.client.lifecycle import CallState
from orbit_net.client import MethodConfig, RetryPolicy, RetryThrottling, ServiceConfig
from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.memory import in_memory
from support.settle import until

pytestmark = pytest.mark.anyio

MISSING = "/test.Echo/Missing"


def request(channel, path="/test.Echo/Unary"):
    return channel.request(path, Cardinality.UNARY_UNARY, bytes, bytes)


def retrying(backoff):
    policy = RetryPolicy(
        max_attempts=2,
        initial_backoff=backoff,
        max_backoff=backoff,
        backoff_multiplier=1,
        retryable_status_codes={Status.UNIMPLEMENTED},
    )
    throttling = RetryThrottling(max_tokens=100, token_ratio=1)
    return ServiceConfig(methods=(MethodConfig(retry=policy),), throttling=throttling)


async def test_successful_client_call_goes_from_idle_to_closed_with_status_ok():
    """A call that succeeds never has a failure."""
    async with in_memory() as (_, channel, _):
        async with request(channel) as stream:
            call = stream._call
            assert call.state is CallState.IDLE
            await stream.send_message(b"x")
            assert call.state is CallState.ACTIVE
            assert await stream.recv_message() == b"x"
            await stream.recv_trailing_metadata()
            assert call.state is CallState.DELIVERED
        assert (call.state, call.failure, stream.status) == (CallState.CLOSED, None, Status.OK)


async def test_client_call_keeps_its_first_failure_and_raises_it_on_the_next_operation():
    """Later failures do not replace it."""
    async with in_memory() as (_, channel, _), request(channel) as stream:
        await stream.send_message(b"x")
        stream._call.expire()
        assert stream._call.state is CallState.FAILED
        assert not stream.fail_by(ValueError())
        with pytest.raises(RpcError) as raised:
            await stream.recv_message()
        assert stream._call.state is CallState.DELIVERED
        await stream.cancel()
        assert raised.value.status is stream.status is Status.DEADLINE_EXCEEDED


async def test_cancel_during_backoff_removes_the_retry():
    """The waiting task gets CANCELLED, and no timer remains."""

    async def receive():
        with pytest.raises(RpcError) as raised:
            await stream.recv_message()
        assert raised.value.status is Status.CANCELLED

    async with in_memory(service_config=retrying(100)) as (_, channel, _), request(channel, MISSING) as stream:
        await stream.send_message(b"x")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(receive)
            await until(lambda: stream._call.state is CallState.BACKOFF)
            await stream.cancel()
        assert not channel.retries._delays


async def test_reading_a_delivered_status_again_costs_no_retry_token():
    """Each attempt is counted once by the throttle."""
    async with in_memory(service_config=retrying(0.001)) as (_, channel, _), request(channel, MISSING) as stream:
        await stream.send_message(b"x")
        for _ in range(3):
            with pytest.raises(RpcError) as raised:
                await stream.recv_trailing_metadata()
            assert raised.value.status is Status.UNIMPLEMENTED
            assert channel.retries.throttle.tokens == 98
