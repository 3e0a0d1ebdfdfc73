"""``FaultyStream``: breaks, ends and pauses at a chosen byte."""

import anyio
import pytest

from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.status import Status
from orbit_net.testing import Break, ChannelFor, End, FaultyStream, Pause, memory_pair
from support.echo import Echo, EchoStub, RawCodec
from support.settle import turns
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


async def _all(stream):
    """Return all that can be received, and what ended it."""
    data = b""
    while True:
        try:
            data += await stream.receive()
        except (anyio.EndOfStream, anyio.BrokenResourceError) as error:
            return data, type(error)


@pytest.fixture
async def pair():
    """``pair(**faults)`` gives a faulty stream and the other end of it."""
    open_streams = []

    def make(**faults):
        ours, theirs = memory_pair()
        faulty = FaultyStream(ours, **faults)
        open_streams.extend((faulty, theirs))
        return faulty, theirs

    yield make
    for stream in open_streams:
        await stream.aclose()


@pytest.mark.parametrize("at", [0, 1, 5, 6, 9])
async def test_fault_injecting_stream_breaks_sending_at_the_chosen_byte(pair, at):
    stream, other = pair(send=[Break(at)])
    with pytest.raises(anyio.BrokenResourceError):
        for item in (b"abcdef", b"ghi", b"j"):
            await stream.send(item)
    assert stream.sent == at
    assert await _all(other) == (b"abcdefghij"[:at], anyio.EndOfStream)


@pytest.mark.parametrize("at", [0, 1, 5, 6, 9])
@pytest.mark.parametrize(("fault", "error"), [(Break, anyio.BrokenResourceError), (End, anyio.EndOfStream)])
async def test_fault_injecting_stream_ends_receiving_at_the_chosen_byte(pair, at, fault, error):
    stream, other = pair(receive=[fault(at)])
    await other.send(b"abcdef")
    await other.send(b"ghi")
    assert await _all(stream) == (b"abcdefghi"[:at], error)
    assert stream.received == at


async def test_fault_injecting_stream_passes_nothing_after_an_end_fault(pair):
    stream, other = pair(receive=[End(1)], send=[End(2)])
    await other.send(b"abc")
    assert await stream.receive() == b"a"
    for _ in range(2):
        with pytest.raises(anyio.EndOfStream):
            await stream.receive()
    await stream.send(b"xyz")
    await stream.send(b"more")
    await stream.send_eof()
    assert await _all(other) == (b"xy", anyio.EndOfStream)


async def test_pause_fault_holds_back_bytes_until_its_event_is_set(pair):
    gates = [anyio.Event(), anyio.Event()]
    stream, other = pair(send=[Pause(2, until=gates[0])], receive=[Pause(1, until=gates[1])])
    received = []

    async def receive():
        received.append(await stream.receive())
        received.append(await stream.receive())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(stream.send, b"abcd")
        await turns(20)
        assert (stream.sent, await other.receive()) == (2, b"ab")
        gates[0].set()
        assert await other.receive() == b"cd"
        await other.send(b"xyz")
        tasks.start_soon(receive)
        await turns(20)
        assert received == [b"x"]
        gates[1].set()
    assert received == [b"x", b"yz"]


async def test_receive_cancelled_during_a_pause_fault_loses_no_bytes(pair):
    stream, other = pair(receive=[Pause(1, until=anyio.Event())])
    await other.send(b"abc")
    assert await stream.receive() == b"a"
    with anyio.move_on_after(0.01) as scope:
        await stream.receive()
    assert scope.cancelled_caught
    assert await stream.receive() == b"bc"


async def test_injected_stream_faults_fire_in_the_order_of_their_offsets(pair):
    stream, other = pair(receive=[End(4), Pause(2), Pause(0)])
    assert "3 faults" in repr(stream)
    await other.send(b"abcdef")
    assert [await stream.receive(), await stream.receive()] == [b"ab", b"cd"]
    with pytest.raises(anyio.EndOfStream):
        await stream.receive()


async def test_fault_injecting_stream_splits_received_data_into_pieces_of_the_given_size(pair):
    stream, other = pair(pieces=2)
    await other.send(b"abc")
    await other.send(b"d")
    assert [await stream.receive() for _ in range(3)] == [b"ab", b"c", b"d"]


@pytest.mark.slow
@pytest.mark.parametrize("at", range(0, 400, 7))
async def test_no_call_hangs_wherever_the_connection_breaks(at):
    """Whatever byte the server's last one is, the calls end, with an answer or as UNAVAILABLE."""

    def wrap(stream):
        return FaultyStream(stream, receive=[Break(at)], pieces=5)

    with anyio.fail_after(HANG):
        async with ChannelFor([Echo()], RawCodec(), wrap=wrap) as channel:
            stub = EchoStub(channel)
            for number in range(3):
                outcome = await _outcome(stub, b"%d" % number)
                assert outcome in (b"%d" % number, Status.UNAVAILABLE)


async def _outcome(stub, request):
    try:
        return await stub.unary(request)
    except RpcError as error:
        return error.status


def test_fault_injection_rejects_a_negative_offset_and_a_zero_chunk_size():
    with pytest.raises(ConfigurationError, match=r"Break\.at is -1"):
        Break(-1)
    with pytest.raises(ConfigurationError, match="pieces is 0"):
        FaultyStream(None, pieces=0)
