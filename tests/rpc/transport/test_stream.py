"""Transport streams: buffered messages, failures, resets and GOAWAY reasons."""

import anyio
import pytest
from grpclib.const import Cardinality
from hyperframe.frame import GoAwayFrame, SettingsFrame

from orbit_net._rpc.http2 import HeaderTemplate, WireSettings
from orbit_net.net import Connection, Failure
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory, memory_pair
from support.rawpeer import OK_HEADERS, RawPeer, message, request_headers
from support.settle import assert_no_leaks, connections_of, turns, until

pytestmark = pytest.mark.anyio

REQUEST = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a.B/C"), (b"te", b"trailers")])
RESPONSE = HeaderTemplate([(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-status", b"0")])
LATE = Failure(Status.DEADLINE_EXCEEDED, "too late", urgent=True)
LOST = Failure(Status.UNAVAILABLE, "lost")
CALM = 11

LEAVING = 400
"""Twice the resets that are borne while no time passes."""


@pytest.fixture
async def make():
    """Make ``(connection, peer, requests)`` that have said hello, in a task group that is cancelled at the end."""
    peers = []
    async with anyio.create_task_group() as tasks:

        async def start(*, client, **options):
            ours, theirs = memory_pair()
            requests = []
            connection = Connection(ours, client=client, on_request=requests.append, **options)
            peers.append(RawPeer(theirs))
            tasks.start_soon(connection.run)
            await (peers[-1].accept() if client else peers[-1].begin())
            await until(lambda: connection.ready)
            return connection, peers[-1], requests

        yield start
        tasks.cancel_scope.cancel()
    for peer in peers:
        await peer.stream.aclose()


async def response(make, *messages, **options):
    """Return a client's stream on which these messages wait."""
    connection, peer, _ = await make(client=True, **options)
    stream = connection.open_stream(REQUEST)
    await peer.send(peer.headers(1, OK_HEADERS), *[peer.data(1, message(each)) for each in messages])
    await until(lambda: len(stream.inbox) == len(messages))
    return connection, peer, stream


async def test_messages_received_before_connection_loss_stay_readable(make):
    """A lost connection takes nothing away that is here already."""
    _, _, stream = await response(make, b"one", b"two")
    stream.fail(LOST)
    stream.fail(LATE)
    assert stream.failure is LOST
    assert [await stream.receive() for _ in range(3)] == [b"one", b"two", None]
    stream.release()


async def test_deadline_expiry_discards_a_streams_buffered_messages(make):
    """A deadline that has passed counts from its moment."""
    _, _, stream = await response(make, b"one", b"two")
    stream.fail(LATE)
    assert await stream.receive() is None
    stream.release()


async def test_deadline_expiry_interrupts_reading_a_burst_of_buffered_messages(make):
    _, _, stream = await response(make, *[b"x"] * 300)
    taken = 0
    async with anyio.create_task_group() as tasks:

        async def late():
            stream.fail(LATE)

        while await stream.receive() is not None:
            taken += 1
            if taken == 63:
                tasks.start_soon(late)  # runs at the next checkpoint, or at the one after that
    assert taken < 200
    stream.release()


async def test_reading_a_message_burst_yields_at_least_every_128_messages(make):
    """Every 64 messages, or twice that where the order of turns is random."""
    _, _, stream = await response(make, *[b"x"] * 300)
    seen = []

    async def other():
        while len(stream.inbox):
            seen.append(len(stream.inbox))
            await turns(1)

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(other)
        for _ in range(300):
            await stream.receive()
    gaps = [before - after for before, after in zip([300, *seen], [*seen, 0], strict=True)]
    assert max(gaps) <= 128
    stream.release()


async def test_returned_flow_control_credit_includes_the_five_byte_message_prefix(make):
    connection, _, stream = await response(make, *[b"x" * 10] * 7)
    for number in range(1, 8):
        await stream.receive()
        assert connection.wire.window.owed == 15 * number
    stream.release()


async def test_waiting_for_a_large_message_opens_the_window(make):
    """The loan leaves at once, without anything else to write."""
    connection, peer, _ = await make(client=True, settings=WireSettings(stream_window=1_000))
    stream = connection.open_stream(REQUEST)
    await until(lambda: connection.writer.idle and connection.wire.state.settings_acknowledged)
    await peer.send(peer.headers(1, OK_HEADERS), peer.data(1, message(bytes(5_000))[:900]))
    async with anyio.create_task_group() as tasks:

        async def receive():
            assert await stream.receive() == bytes(5_000)

        await turns(5)
        tasks.start_soon(receive)
        frame = await peer.frame()
        while not (type(frame).__name__ == "WindowUpdateFrame" and frame.stream_id == 1):
            frame = await peer.frame()
        assert frame.window_increment >= 4_105 - 100
        await peer.send(peer.data(1, message(bytes(5_000))[900:]))
    stream.release()


async def test_completed_response_survives_connection_loss_but_not_deadline_expiry(make):
    connection, peer, stream = await response(make, b"reply")
    await peer.send(peer.headers(1, [("grpc-status", "0")], end=True))
    await until(lambda: stream.ended)
    stream.fail(LOST)
    connection.close()
    assert stream.failure is None
    assert await stream.receive() == b"reply"
    stream.fail(LATE)
    assert stream.failure is LATE
    stream.release()


async def test_reset_fails_a_server_stream_once_even_after_the_request_ended(make):
    _, peer, requests = await make(client=False)
    await peer.send(peer.headers(1, request_headers(), end=True))
    await until(lambda: requests and requests[0].ended)
    told = []
    requests[0].on_failure = lambda: told.append(True)
    await peer.send(peer.reset(1, 8))
    await until(lambda: requests[0].failure)
    assert (requests[0].failure.error_code, told) == (8, [True])
    requests[0].fail(LOST)
    assert told == [True]
    requests[0].release()


@pytest.mark.parametrize(("code", "processed"), [(7, False), (8, True), (2, True), (0xABCD, True)])
async def test_only_refused_stream_reset_marks_a_call_unprocessed(make, code, processed):
    _, peer, stream = await response(make)
    await peer.send(peer.reset(1, code))
    await until(lambda: stream.failure)
    assert (stream.failure.error_code, stream.failure.unprocessed, stream.failure.unsent) == (
        code,
        not processed,
        False,
    )
    names = {7: "REFUSED_STREAM", 8: "CANCEL", 2: "INTERNAL_ERROR", 0xABCD: "0xabcd"}
    assert names[code] in stream.failure.message
    stream.release()


@pytest.mark.parametrize(("size", "fails"), [(100, False), (101, True)])
async def test_per_stream_message_limit_does_not_affect_other_streams(make, size, fails):
    connection, peer, _ = await make(client=True)
    stream, other = connection.open_stream(REQUEST, max_message=100), connection.open_stream(REQUEST)
    for number in (1, 3):
        await peer.send(peer.headers(number, OK_HEADERS), peer.data(number, message(bytes(size))))
    await until(lambda: other.inbox and (stream.inbox or stream.failure))
    assert (stream.failure is not None) == fails
    if fails:
        assert stream.failure.status is Status.RESOURCE_EXHAUSTED
    stream.release()
    other.release()


@pytest.mark.parametrize(
    ("code", "debug", "too_often"),
    [(CALM, b"too_many_pings", True), (CALM, b"flood", False), (0, b"too_many_pings", False), (1, b"", False)],
)
async def test_client_detects_ping_throttling_only_from_goaway_enhance_your_calm_too_many_pings(
    make, code, debug, too_often
):
    """Only GOAWAY(ENHANCE_YOUR_CALM) with too_many_pings blames our pings (gRFC A8); a peaceful one is no error."""
    connection, peer, _ = await make(client=True)
    await peer.send(peer.goaway(0, code, debug))
    await until(lambda: connection.wire.goaway_received is not None)
    await turns(3)
    assert connection.pinged_too_often is too_often
    assert (connection.error is None) == (code == 0)
    if code == CALM:
        assert f"ENHANCE_YOUR_CALM: {debug.decode()}" in str(connection.error)


async def test_first_error_goaway_remains_the_connection_error(make):
    connection, peer, _ = await make(client=True)
    stream = connection.open_stream(REQUEST)
    await until(lambda: connection.writer.idle)
    await peer.send(peer.goaway(1, 2, b"a defect"), peer.goaway(1, 0), peer.goaway(1, 1, b"another"))
    await until(lambda: connection.wire.counters.goaway == 1)
    await turns(3)
    assert "INTERNAL_ERROR: a defect" in str(connection.error)
    stream.release()


async def test_goaway_debug_data_is_decoded_leniently_and_cut_to_128_bytes(make):
    connection, peer, _ = await make(client=True)
    await peer.send(peer.goaway(0, 0xFF, b"\xff" + b"y" * 500))
    await until(lambda: connection.error is not None)
    assert str(connection.error).endswith("0xff: \ufffd" + "y" * 127)


async def test_partial_http1_response_is_reported_instead_of_the_reset_after_it(monkeypatch):
    ours, theirs = memory_pair()
    connection = Connection(ours, client=True)
    parts = [b"HTTP/1"]

    async def receive(*arguments):
        if parts:
            return parts.pop()
        raise anyio.BrokenResourceError

    monkeypatch.setattr(ours, "receive", receive)
    await connection.run()
    assert "HTTP/1" in str(connection.error)
    await theirs.aclose()


@pytest.mark.usefixtures("virtual_time")
async def test_read_error_is_preferred_over_an_earlier_write_error(monkeypatch):
    """What the peer said before it left is the reason, not that nothing can be written any more."""
    ours, theirs = memory_pair()
    connection = Connection(ours, client=True)
    failed = anyio.Event()

    async def send(*arguments):
        failed.set()
        raise anyio.BrokenResourceError

    async def receive(*arguments):
        await failed.wait()
        await turns(5)
        raise anyio.BrokenResourceError("the server refused our certificate")

    monkeypatch.setattr(ours, "send", send)
    monkeypatch.setattr(ours, "receive", receive)
    stream = connection.open_stream(REQUEST)
    await connection.run()
    assert str(connection.error) == stream.failure.message == "the server refused our certificate"
    stream.release()
    await theirs.aclose()


async def test_connection_counters_record_open_send_and_receive_times(make):
    connection, peer, requests = await make(client=False)
    counters = connection.wire.counters
    assert (counters.opened_at, counters.sent_at, counters.received_at) == (0.0, 0.0, 0.0)
    await peer.send(peer.headers(1, request_headers()))
    await until(lambda: requests)
    assert counters.opened_at > 0
    await peer.send(peer.data(1, message(b"a") + message(b"b")))
    await until(lambda: counters.messages_received == 2)
    assert counters.received_at >= counters.opened_at
    assert counters.sent_at == 0.0
    requests[0].send_headers(HeaderTemplate([(b":status", b"200")]))
    requests[0].send(b"c")
    await until(lambda: counters.sent_at > 0)
    requests[0].release()


async def test_drained_connection_stays_open_until_a_reset_stream_is_released(make):
    connection, peer, requests = await make(client=False)
    await peer.send(peer.headers(1, request_headers(), end=True))
    await until(lambda: requests)
    connection.drain()
    await peer.read(GoAwayFrame)
    await peer.read(GoAwayFrame)
    await peer.send(peer.reset(1, 8))
    await until(lambda: requests[0].failure)
    await turns(10)
    assert connection.lives
    requests[0].release()
    await until(lambda: not connection.lives)


async def test_queued_bytes_counts_blocked_data_and_is_zero_after_reset(make):
    connection, peer, _ = await make(client=True)
    await peer.send(SettingsFrame(settings={SettingsFrame.INITIAL_WINDOW_SIZE: 0}).serialize())
    await until(lambda: connection.wire.peer.initial_window == 0)
    stream = connection.open_stream(REQUEST)
    stream.send(b"x" * 100)
    await until(lambda: connection.writer.idle)
    assert stream.queued_bytes == 105
    stream.reset(8)
    assert stream.queued_bytes == 0
    stream.release()
    assert stream.queued_bytes == 0


async def test_stream_is_writable_until_trailers_reset_or_release(make):
    connection, peer, requests = await make(client=False)
    await peer.send(*[peer.headers(number, request_headers()) for number in (1, 3)])
    await until(lambda: len(requests) == 2)
    one, other = requests
    assert one.writable
    one.send_trailers(RESPONSE)
    assert not one.writable
    assert other.writable
    await peer.send(peer.reset(3, 8))
    await until(lambda: other.failure is not None)
    assert not other.writable
    for stream in requests:
        stream.release()
        assert not stream.writable
    assert connection.counters.refused == 0


async def test_server_counts_a_rejected_call_and_its_flood_guard_treats_it_as_answered(make):
    connection, peer, requests = await make(client=False)
    await peer.send(peer.headers(1, request_headers()))
    await until(lambda: requests)
    requests[0].count_refusal()
    assert connection.counters.refused == 1
    connection.wire.guard.answered = False
    requests[0].count_refusal(unserved=True)
    assert connection.counters.refused == 2
    assert connection.wire.guard.answered


async def test_connection_exposes_peer_settings_windows_and_goaway(make):
    connection, peer, _ = await make(client=True)
    wire = connection.wire
    before = wire.outbox.window, wire.window.available
    stream = connection.open_stream(REQUEST)
    assert stream.max_header_list is None
    assert (connection.wire.open_streams, connection.open_streams) == (1, 1)
    settings = SettingsFrame(
        settings={SettingsFrame.MAX_CONCURRENT_STREAMS: 7, SettingsFrame.MAX_HEADER_LIST_SIZE: 900}
    )
    await peer.send(settings.serialize(), peer.headers(1, OK_HEADERS), peer.data(1, message(b"one")))
    await until(lambda: stream.inbox)
    assert wire.peer.max_concurrent_streams == 7
    assert stream.max_header_list == 900
    assert (wire.outbox.window, wire.window.available) == (before[0], before[1] - 8)
    assert connection.wire.goaway_received is None
    await peer.send(GoAwayFrame(last_stream_id=1).serialize())
    await until(lambda: connection.wire.goaway_received is not None)
    stream.reset(8)
    assert (connection.wire.open_streams, connection.open_streams) == (0, 1)


class Watching(Echo):
    """Replies once, and has nothing more to say for a long time."""

    async def count(self, request):
        yield b"first"
        await anyio.sleep_forever()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["leave", "cancel"])
async def test_many_abandoned_streams_do_not_disturb_a_long_running_call(how):
    async with in_memory(Watching()) as (server, channel, stub):
        await stub.unary(b"x")
        [connection] = connections_of(server)
        connection.wire.guard._resets.rate = 0.0  # a slow machine gets no more than a fast one
        async with channel.request("/test.Echo/Chat", Cardinality.STREAM_STREAM, bytes, bytes) as long:
            for number in range(LEAVING):
                async with channel.request("/test.Echo/Count", Cardinality.UNARY_STREAM, bytes, bytes) as short:
                    await short.send_message(b"", end=True)
                    assert await short.recv_message() == b"first"
                    if how == "cancel":
                        await short.cancel()
                if number % 10 == 0:
                    await long.send_message(b"%d" % number)
                    assert await long.recv_message() == b"%d" % number
            await long.end()
            assert await long.recv_message() is None
        assert connection.wire.failure is None
        await assert_no_leaks(server, channel)
