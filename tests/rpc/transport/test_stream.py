"""What a call sees of its stream, and what the connection makes of the peer's last words."""

import anyio
import pytest
from hyperframe.frame import GoAwayFrame, SettingsFrame

from orbit_net._rpc.http2 import HeaderTemplate, WireSettings
from orbit_net.net import Connection, Failure
from orbit_net.status import Status
from support.memory import memory_pair
from support.rawpeer import OK_HEADERS, RawPeer, message, request_headers
from support.settle import turns, until

pytestmark = pytest.mark.anyio

REQUEST = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a.B/C"), (b"te", b"trailers")])
RESPONSE = HeaderTemplate([(b":status", b"200"), (b"content-type", b"application/grpc"), (b"grpc-status", b"0")])
LATE = Failure(Status.DEADLINE_EXCEEDED, "too late", urgent=True)
LOST = Failure(Status.UNAVAILABLE, "lost")
CALM = 11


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


async def test_what_arrived_before_a_failure_stays_readable(make):
    """A lost connection takes nothing away that is here already."""
    _, _, stream = await response(make, b"one", b"two")
    stream.fail(LOST)
    stream.fail(LATE)
    assert stream.failure is LOST
    assert [await stream.receive() for _ in range(3)] == [b"one", b"two", None]
    stream.release()


async def test_what_arrived_before_an_urgent_failure_is_not_wanted(make):
    """A deadline that has passed counts from its moment."""
    _, _, stream = await response(make, b"one", b"two")
    stream.fail(LATE)
    assert await stream.receive() is None
    stream.release()


async def test_an_urgent_failure_during_a_burst(make):
    """It may come while the reading loop gives the others their turn."""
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


async def test_a_burst_gives_others_their_turn(make):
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


async def test_credit_includes_the_prefix(make):
    """Each message gives back what it took of the windows, its five bytes of prefix too."""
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


async def test_a_client_that_has_its_answer_does_not_fail(make):
    """Whatever comes after the trailers; only a deadline that passed is told."""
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


async def test_a_server_that_has_the_request_may_still_fail(make):
    """The request has ended, and the answer is still due."""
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
async def test_what_a_reset_means(make, code, processed):
    """REFUSED_STREAM says that the application never saw the call; each is named."""
    _, peer, stream = await response(make)
    await peer.send(peer.reset(1, code))
    await until(lambda: stream.failure)
    assert (stream.failure.error_code, stream.failure.unprocessed, stream.failure.unsent) == (
        code,
        not processed,
        False,
    )
    names = {7: "REFUSED_STREAM", 8: "CANCEL", 2: "INTERNAL_ERROR", 0xABCD: "0xabcd"}
    assert stream.failure.message == f"the peer reset the call with {names[code]}"
    stream.release()


@pytest.mark.parametrize(("size", "fails"), [(100, False), (101, True)])
async def test_a_call_with_a_smaller_limit(make, size, fails):
    """``max_message`` of one call, beside another that may have more."""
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
async def test_the_last_words_of_a_peer(make, code, debug, too_often):
    """Only GOAWAY(ENHANCE_YOUR_CALM) with too_many_pings blames our pings (gRFC A8); a peaceful one is no error."""
    connection, peer, _ = await make(client=True)
    await peer.send(peer.goaway(0, code, debug))
    await until(lambda: connection.wire.goaway_received is not None)
    await turns(3)
    assert connection.pinged_too_often is too_often
    assert (connection.error is None) == (code == 0)
    if code == CALM:
        assert str(connection.error) == f"the peer ended the connection with ENHANCE_YOUR_CALM: {debug.decode()}"


async def test_a_peaceful_goaway_does_not_take_back_an_error(make):
    """The first GOAWAY with an error says why the connection ended, whatever follows."""
    connection, peer, _ = await make(client=True)
    stream = connection.open_stream(REQUEST)
    await until(lambda: connection.writer.idle)
    await peer.send(peer.goaway(1, 2, b"a defect"), peer.goaway(1, 0), peer.goaway(1, 1, b"another"))
    await until(lambda: connection.wire.counters.goaway == 1)
    await turns(3)
    assert str(connection.error) == "the peer ended the connection with INTERNAL_ERROR: a defect"
    stream.release()


async def test_long_and_strange_last_words(make):
    """128 bytes of them are told, whatever they are."""
    connection, peer, _ = await make(client=True)
    await peer.send(peer.goaway(0, 0xFF, b"\xff" + b"y" * 500))
    await until(lambda: connection.error is not None)
    assert str(connection.error) == f"the peer ended the connection with 0xff: \ufffd{'y' * 127}"


async def test_what_came_instead_of_settings_tells_more(monkeypatch):
    """A peer that says something else, and is reset before it has said it all."""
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
async def test_the_reader_may_know_better_why_writing_failed(monkeypatch):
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


async def test_the_books_are_kept(make):
    """When something was opened, sent and received is noted, and how much."""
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


async def test_a_drain_that_was_answered_ends_with_the_last_call(make):
    """Not while a handler runs whose client has reset its call."""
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


async def test_what_was_sent_and_has_not_left(make):
    """A peer that grants no window keeps it in our queue; the prefix counts, and nothing is left after a reset."""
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


async def test_whether_an_answer_can_be_sent(make):
    """Until the trailers are queued, or the stream is reset, or forgotten."""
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


async def test_a_call_that_was_refused_is_counted(make):
    """Once, whether or not it reached a handler; the one that did not may be reset as if it had been answered."""
    connection, peer, requests = await make(client=False)
    await peer.send(peer.headers(1, request_headers()))
    await until(lambda: requests)
    requests[0].count_refusal()
    assert connection.counters.refused == 1
    connection.wire.guard.answered = False
    requests[0].count_refusal(unserved=True)
    assert connection.counters.refused == 2
    assert connection.wire.guard.answered


async def test_what_the_peer_allows(make):
    """Its SETTINGS, its GOAWAY and both windows are there to be asked for, and how many streams it knows of."""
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
