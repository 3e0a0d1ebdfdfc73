"""Calls of all four kinds, with messages that are bytes already."""

import anyio
import pytest
from grpclib.const import Cardinality
from grpclib.exceptions import GRPCError

from orbit_net.benchmark import RepeatedCall, StreamLimits
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor, virtual_time
from support.echo import Echo, RawCodec

pytestmark = pytest.mark.anyio

PATHS = {
    Cardinality.UNARY_UNARY: "/test.Echo/Unary",
    Cardinality.UNARY_STREAM: "/test.Echo/Count",
    Cardinality.STREAM_UNARY: "/test.Echo/Sum",
    Cardinality.STREAM_STREAM: "/test.Echo/Chat",
}


class Diary(Echo):
    """Notes what it was sent, and how many replies it gave."""

    def __init__(self):
        self.calls = []
        self.replies = 0
        self.metadata = None

    async def unary(self, request):
        self.calls.append([request])
        self.metadata = current_call().metadata
        if request == b"bad":
            raise GRPCError(Status.INVALID_ARGUMENT, "bad")
        return request

    async def count(self, request):
        self.calls.append([request])
        for number in range(int(request)):
            self.replies += 1
            yield b"%d" % number
            await anyio.sleep(0.1)

    async def sum(self, requests):
        self.calls.append([request async for request in requests])
        return b""

    async def chat(self, stream):
        self.calls.append([])
        async for message in stream:
            self.calls[-1].append(message)
            await stream.send_message(message)


async def called(cardinality, messages, *, calls=1, **options):
    """Make calls, one after the other, and return the service."""
    diary = Diary()
    async with virtual_time(), ChannelFor([diary], codec=RawCodec()) as channel:
        caller = RepeatedCall([channel], PATHS[cardinality], cardinality, messages, **options)
        for number in range(calls):
            await caller(0, number)
    return diary


@pytest.mark.parametrize("cardinality", PATHS)
async def test_benchmark_call_rotates_single_requests_and_streams_all_of_them(cardinality):
    diary = await called(cardinality, [b"1", b"2"], calls=3)
    one = [[b"1"], [b"2"], [b"1"]]
    assert diary.calls == ([[b"1", b"2"]] * 3 if cardinality.value[0] else one)


async def test_benchmark_allows_no_requests_only_for_client_streams():
    assert (await called(Cardinality.STREAM_UNARY, [])).calls == [[]]
    with pytest.raises(ConfigurationError, match=r"/test\.Echo/Unary needs one request"):
        await called(Cardinality.UNARY_UNARY, [])


@pytest.mark.parametrize("cardinality", [Cardinality.STREAM_UNARY, Cardinality.STREAM_STREAM])
async def test_benchmark_request_stream_is_limited_by_count_or_duration(cardinality):
    for limits, expected in [
        (StreamLimits(messages=5), [b"1", b"2", b"1", b"2", b"1"]),
        (StreamLimits(messages=1), [b"1"]),
        (StreamLimits(duration=0.35, interval=0.1), [b"1", b"2", b"1", b"2"]),
    ]:
        assert (await called(cardinality, [b"1", b"2"], limits=limits)).calls == [expected]


async def test_benchmark_response_stream_is_limited_by_count_or_duration():
    one = Cardinality.UNARY_STREAM
    assert (await called(one, [b"7"])).replies == 7
    assert 3 <= (await called(one, [b"1000"], limits=StreamLimits(messages=3))).replies <= 4
    assert 3 <= (await called(one, [b"1000"], limits=StreamLimits(duration=0.25))).replies <= 4


async def test_benchmark_call_raises_its_rpc_error():
    with pytest.raises(RpcError, match="bad"):
        await called(Cardinality.UNARY_UNARY, [b"bad"])
    with pytest.raises(RpcError) as caught:
        await called(Cardinality.UNARY_STREAM, [b"1000"], timeout=0.2)
    assert caught.value.status is Status.DEADLINE_EXCEEDED


async def test_benchmark_call_sends_its_metadata():
    diary = await called(Cardinality.UNARY_UNARY, [b"1"], metadata={"x-user": "ada"})
    assert diary.metadata["x-user"] == "ada"


async def test_benchmark_callers_are_spread_round_robin_over_the_channels():
    first, second = Diary(), Diary()
    async with (
        ChannelFor([first], codec=RawCodec()) as one,
        ChannelFor([second], codec=RawCodec()) as two,
    ):
        caller = RepeatedCall([one, two], PATHS[Cardinality.UNARY_UNARY], Cardinality.UNARY_UNARY, [b"1"])
        for number in range(5):
            await caller(number, number)
    assert (len(first.calls), len(second.calls)) == (3, 2)
