"""Flow control: receive windows, credit lent to waiting readers, and padding (RFC 9113 §5.2, §6.1, §6.9)."""

from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_net._rpc.http2 import H2Connection, WireSettings
from orbit_net._rpc.http2.events import ConnectionFailed, StreamFailed
from orbit_net._rpc.http2.receive_window import ReceiveWindow
from support import rawframes as raw
from support.wirechecks import assert_sound
from support.wirefuzz import fuzz
from support.wirepair import (
    REQUEST,
    RESPONSE,
    TRAILERS,
    End,
    Pair,
    assert_balanced,
    assert_even,
    started_client,
    started_server,
)

SMALL = WireSettings(stream_window=70_000, connection_window=100_000)

MAX_WINDOW = 2**31 - 1

MOST = 256
"""The pad length and the longest padding."""


def test_credit_returns_when_the_application_takes_a_message_not_before():
    """Unread messages hold their bytes of both windows; taking them gives the bytes back."""
    pair = Pair(server=SMALL)
    stream_id = pair.open(*[b"x" * 995] * 60)
    pair.pump()
    stream, window = pair.server.wire.streams[stream_id], pair.server.wire.window
    assert stream.unread == 60_000
    assert stream.receive_window.available == 70_000 - 60_000
    assert window.available == 100_000 - 60_000
    pair.server.consume()
    pair.pump()
    assert stream.unread == 0
    assert stream.receive_window.available + stream.receive_window.owed == 70_000
    assert window.available + window.owed == 100_000
    assert_balanced(pair)


def test_window_updates_are_batched_at_half_the_window():
    pair = Pair(server=SMALL)
    stream_id = pair.open()
    pair.pump()
    updates = 0
    for _ in range(700):
        pair.client.wire.send_message(stream_id, b"x" * 995)
        pair.pump()
        pair.server.consume(stream_id)
        sent = pair.server.wire.data_to_send()
        updates += len(raw.of_kind(sent, raw.WINDOW_UPDATE))
        pair.client.take(pair.client.wire.receive_data(sent))
    assert 700_000 // 50_000 <= updates <= 2 * 700_000 // 35_000


@pytest.mark.slow
def test_random_traffic_returns_all_flow_control_credit():
    random = Random(7)
    pair = Pair(client=SMALL, server=SMALL, chunk=random)
    for _ in range(30):
        streams = [pair.open() for _ in range(random.randint(1, 8))]
        pair.pump()
        for stream_id in streams:
            pair.server.wire.send_headers(stream_id, RESPONSE)
        for _ in range(20):
            for end in pair.ends():
                end.wire.send_message(random.choice(streams), bytes(random.choice((0, 10, 3_000, 90_000))))
            pair.pump(consume=random.random() < 0.5)
        for stream_id in streams:
            pair.client.wire.send_end(stream_id)
            pair.server.wire.send_trailers(stream_id, TRAILERS)
        pair.pump(consume=True)
        assert_balanced(pair)
        pair.finish()
        assert_even(pair)


def end_by_reset_from_client(pair, stream_id):
    pair.client.wire.reset_stream(stream_id, raw.CANCEL)


def end_by_reset_from_server(pair, stream_id):
    pair.server.wire.reset_stream(stream_id, raw.CANCEL)


def end_by_release_of_client(pair, stream_id):
    pair.client.wire.release(stream_id)


def end_by_release_of_server(pair, stream_id):
    pair.server.wire.release(stream_id)


def end_by_trailers(pair, stream_id):
    pair.server.wire.send_trailers(stream_id, TRAILERS)


def end_by_both(pair, stream_id):
    pair.client.wire.send_end(stream_id)
    pair.server.wire.send_trailers(stream_id, TRAILERS)


@pytest.mark.parametrize("pumped", [True, False], ids=["arrived", "on its way"])
@pytest.mark.parametrize(
    "end",
    [
        end_by_reset_from_client,
        end_by_reset_from_server,
        end_by_release_of_client,
        end_by_release_of_server,
        end_by_trailers,
        end_by_both,
    ],
)
def test_released_stream_returns_unread_bytes_to_the_connection_window(end, pumped):
    pair = Pair(client=SMALL, server=SMALL)
    for _ in range(20):
        stream_id = pair.open(b"x" * 10_000)
        pair.pump()
        pair.server.wire.send_headers(stream_id, RESPONSE)
        pair.server.wire.send_message(stream_id, b"y" * 10_000)
        pair.client.wire.send_message(stream_id, b"z" * 60_000)
        if pumped:
            pair.pump()
        end(pair, stream_id)
        pair.pump()
        pair.finish()
        assert_even(pair)


@pytest.mark.release
def test_twenty_thousand_unread_requests_do_not_exhaust_the_connection_window():
    """Requests whose handlers never look at them cost no window (grpclib stalls after some 13,000)."""
    pair = Pair(client=SMALL, server=SMALL)
    for _ in range(20_000):
        stream_id = pair.open(b"ignored", end=True)
        pair.step()
        pair.server.wire.send_trailers(stream_id, RESPONSE)
        pair.server.wire.release(stream_id)
        pair.step()
        pair.client.wire.release(stream_id)
        pair.server.events.clear()
        pair.client.events.clear()
    pair.pump()
    assert_even(pair)


def test_settings_may_make_windows_negative_and_open_them_again():
    """A smaller SETTINGS_INITIAL_WINDOW_SIZE can make a stream's window negative; nothing is sent until it is positive
    again (RFC 9113 §6.9.2)."""
    client = H2Connection(client=True)
    stream_id = client.open_stream(RESPONSE)
    client.receive_data(raw.settings())
    client.send_message(stream_id, b"x" * 100_000)
    client.data_to_send(10**6)
    stream = client.streams[stream_id]
    assert stream.send_window == 0
    client.receive_data(raw.settings((4, 1_000)) + raw.window_update(0, 200_000))
    assert stream.send_window == 1_000 - 65_535
    client.receive_data(raw.window_update(stream_id, 64_535))
    assert stream.send_window == 0
    assert not raw.of_kind(client.data_to_send(), raw.DATA)
    client.receive_data(raw.window_update(stream_id, 10))
    [(_, _, _, payload)] = raw.of_kind(client.data_to_send(), raw.DATA)
    assert len(payload) == 10
    client.receive_data(raw.settings((4, 2_000)))
    [(_, _, _, payload)] = raw.of_kind(client.data_to_send(), raw.DATA)
    assert len(payload) == 1_000


def test_a_stream_may_end_while_its_window_is_negative():
    """An empty DATA frame with END_STREAM needs no window, and neither do trailers (RFC 9113 §6.9.1)."""
    client = H2Connection(client=True)
    stream_id = client.open_stream(RESPONSE)
    client.receive_data(raw.settings())
    client.send_message(stream_id, b"x" * (65_535 - 5))
    client.data_to_send(10**6)
    client.receive_data(raw.settings((4, 0)))
    client.send_end(stream_id)
    assert raw.of_kind(client.data_to_send(), raw.DATA) == [(raw.DATA, raw.END_STREAM, stream_id, b"")]


def test_reduced_initial_window_size_applies_only_after_the_settings_ack():
    """Until our SETTINGS are acknowledged the peer may use 65,535 bytes; then it is overdrawn, and may still end
    its stream with an empty frame (RFC 9113 §6.9.2, §6.9.1)."""
    server = H2Connection(client=False, settings=WireSettings(stream_window=1_000))
    server.receive_data(raw.PREFACE + raw.settings() + raw.headers(1) + raw.data(1, raw.message(b"x" * 10_000)))
    assert not server.failure
    server.receive_data(raw.settings(ack=True))
    stream = server.streams[1]
    assert stream.receive_window.available == 1_000 - 10_005
    events = server.receive_data(raw.data(1, b"", end=True))
    assert [type(event).__name__ for event in events] == ["StreamEnded"]
    server.return_credit(1, 10_005)
    assert server.window.available + server.window.owed == server.window.size


def test_negative_receive_window_recovers_as_the_application_reads():
    """After the acknowledgement the overdraft is paid by reading, and the announced sum is exact."""
    server = H2Connection(client=False, settings=WireSettings(stream_window=1_000))
    server.receive_data(raw.PREFACE + raw.settings() + raw.headers(1) + raw.data(1, raw.message(b"x" * 10_000)))
    server.receive_data(raw.settings(ack=True))
    server.data_to_send()
    server.return_credit(1, 10_005)
    assert raw.increments(server.data_to_send(), 1) == 10_005
    assert server.streams[1].receive_window.available == 1_000


def test_more_data_than_the_stream_window_resets_the_stream():
    """RFC 9113 §6.9.1: FLOW_CONTROL_ERROR on the stream; the connection gets its bytes back."""
    server = H2Connection(client=False, settings=WireSettings(stream_window=65_535))
    server.receive_data(raw.PREFACE + raw.settings() + raw.settings(ack=True) + raw.headers(1))
    body = raw.message(bytes(100_000))
    frames = b"".join(raw.data(1, body[start : start + 16_000]) for start in range(0, len(body), 16_000))
    events = server.receive_data(frames)
    [failed] = [event for event in events if isinstance(event, StreamFailed)]
    assert failed.reset
    sent = server.data_to_send()
    assert raw.resets(sent) == [(1, raw.FLOW_CONTROL_ERROR)]
    server.release(1)
    assert server.window.available + server.window.owed == server.window.size
    assert server.failure is None


def test_more_data_than_the_connection_window_ends_the_connection():
    """RFC 9113 §6.9.1: FLOW_CONTROL_ERROR for the connection."""
    server = H2Connection(client=False, settings=WireSettings(stream_window=2**20, connection_window=65_535))
    server.receive_data(raw.PREFACE + raw.settings() + raw.settings(ack=True) + raw.headers(1))
    events = server.receive_data(b"".join(raw.data(1, bytes(16_384)) for _ in range(5)))
    assert isinstance(events[-1], ConnectionFailed)
    assert raw.goaways(server.data_to_send())[0][:2] == (1, raw.FLOW_CONTROL_ERROR)


@pytest.mark.slow
@pytest.mark.parametrize("stream", ["open", "reset", "released", "unknown"])
def test_data_frame_padding_returns_its_flow_control_credit_immediately(stream):
    """Padding is flow-controlled (RFC 9113 §6.9.1) and nobody reads it: an all-padding frame costs no window."""
    server = H2Connection(client=False, settings=WireSettings(stream_window=65_535, connection_window=65_535))
    server.receive_data(raw.PREFACE + raw.settings() + raw.settings(ack=True) + raw.headers(1) + raw.headers(3))
    if stream == "reset":
        server.reset_stream(1, raw.CANCEL)
    elif stream != "open":
        server.reset_stream(1, raw.CANCEL)
        server.release(1)
    sent = 0
    for number in range(3_000):
        server.receive_data(raw.data(1, b"", pad=255) if number % 3 else raw.data(3, raw.message(b""), pad=10))
        sent += 256 if number % 3 else 0
        server.return_credit(3, 5)
    assert server.failure is None
    assert server.window.available + server.window.owed == server.window.size
    if stream == "open":
        window = server.streams[1].receive_window
        assert window.available + window.owed == window.size
        assert raw.increments(server.data_to_send(), 1) > sent - 65_535


def test_a_window_update_of_a_stream_that_is_gone_is_ignored():
    """WINDOW_UPDATE may arrive for a while after a stream has ended (RFC 9113 §5.1, closed)."""
    pair = Pair()
    stream_id = pair.open(b"x", end=True)
    pair.pump()
    pair.answer(stream_id)
    pair.pump()
    pair.finish()
    assert pair.client.wire.receive_data(raw.window_update(stream_id, 1_000)) == []
    assert pair.server.wire.receive_data(raw.window_update(stream_id, 0)) == []


def test_returning_excess_credit_does_not_enlarge_the_window():
    pair = Pair(server=SMALL)
    stream_id = pair.open(b"12345")
    pair.pump()
    pair.server.wire.return_credit(stream_id, 10**9)
    pair.server.wire.return_credit(stream_id, 10**9)
    assert pair.server.wire.return_credit(99, 10**9) is False
    window = pair.server.wire.window
    assert window.available + window.owed == window.size


@pytest.mark.release
@given(
    st.integers(64, MAX_WINDOW),
    st.lists(st.tuples(st.sampled_from(["charge", "credit", "lend"]), st.integers(0, 2**32)), max_size=40),
)
@fuzz(300)
def test_receive_window_conserves_bytes_under_any_operations(size, steps):
    """available + owed + held == size + lent after every step, the peer knows what is available, and nothing
    overflows."""
    window, held, announced = ReceiveWindow(size), 0, size
    for step, amount in steps:
        if step == "charge":
            amount = min(amount, window.available)
            assert window.charge(amount)
            held += amount
            announced -= amount
        elif step == "credit":
            amount = min(amount, held)
            announced += window.credit(amount)
            held -= amount
        else:
            announced += window.lend(amount)
            assert window.available >= min(amount, MAX_WINDOW)
        assert announced == window.available
        assert window.available + window.owed + held == window.size + window.lent
        assert 0 <= window.available <= MAX_WINDOW
        assert window.owed * 2 < size or window.owed == 0
        assert window.lent >= 0
    window.credit(held)
    assert window.available + window.owed == window.size + window.lent


def test_receive_window_rejects_data_beyond_its_size_but_allows_empty_frames():
    """The peer may use exactly what was announced, and an empty frame always (§6.9.1)."""
    window = ReceiveWindow(100)
    assert window.charge(100)
    assert window.charge(0)
    assert not window.charge(1)
    assert window.charge(0)


def test_receive_window_batches_small_credits_until_half_its_size():
    window = ReceiveWindow(100)
    window.charge(80)
    assert [window.credit(10) for _ in range(8)] == [0, 0, 0, 0, 50, 0, 0, 0]


def test_temporary_receive_window_growth_uses_pending_credit_first_and_is_reclaimed_first():
    window = ReceiveWindow(100)
    window.charge(100)
    assert window.credit(40) == 0
    assert window.lend(90) == 90
    assert (window.available, window.owed, window.lent) == (90, 0, 50)
    assert window.lend(90) == 0
    assert window.credit(60) == 0
    assert (window.owed, window.lent) == (10, 0)


def test_shrinking_the_receive_window_can_make_it_negative():
    """Our own SETTINGS_INITIAL_WINDOW_SIZE changes by difference (§6.9.2)."""
    window = ReceiveWindow(65_535)
    window.charge(60_000)
    window.resize(1_000)
    assert window.available == 1_000 - 60_000
    assert window.credit(60_000) == 60_000
    assert window.available == 1_000


def test_window_update_is_sent_at_exactly_half_the_window_rounded_up():
    window = ReceiveWindow(100)
    window.charge(60)
    assert [window.credit(49), window.credit(1)] == [0, 50]
    odd = ReceiveWindow(101)
    odd.charge(60)
    assert [odd.credit(50), odd.credit(1)] == [0, 51]


def test_an_unread_stream_never_blocks_one_that_is_read():
    """Streams that nobody reads fill the connection's window; the one that is waited for goes on (relieve)."""
    pair = Pair(server=SMALL)
    unread = [pair.open(b"u" * 60_000) for _ in range(10)]
    read = pair.open()
    pair.pump()
    assert pair.server.wire.window.available < 16_384
    total = 0
    for _ in range(30):
        pair.client.wire.send_message(read, b"r" * 30_000)
        pair.server.wire.expect_message(read)
        pair.pump()
        total += sum(map(len, pair.server.messages(read)))
        pair.server.consume(read)
    assert total == 30 * 30_000
    held = sum(
        pair.server.wire.streams[stream_id].unread for stream_id in unread if stream_id in pair.server.wire.streams
    )
    assert held <= 10 * 70_000
    pair.finish()
    assert_balanced(pair)


def test_waiting_reader_gets_credit_when_unread_streams_fill_the_window():
    pair = Pair(server=SMALL)
    read = pair.open()
    pair.pump()
    pair.server.wire.expect_message(read)
    for _ in range(10):
        pair.open(b"u" * 60_000)
    pair.pump()
    pair.client.wire.send_message(read, b"here I am")
    pair.pump()
    assert pair.server.messages(read) == [b"here I am"]


def test_enlarged_connection_window_buffers_at_most_one_stream_window_per_stream():
    pair = Pair(server=SMALL)
    waiting = pair.open()
    unread = [pair.open(b"u" * 500_000) for _ in range(20)]
    pair.pump()
    for _ in range(50):
        pair.server.wire.expect_message(waiting)
        pair.pump()
    assert sum(pair.server.wire.streams[stream_id].unread for stream_id in unread) <= 20 * 70_000
    pair.client.wire.send_message(waiting, b"here at last")
    pair.pump()
    assert pair.server.messages(waiting) == [b"here at last"]


def test_stream_window_is_not_enlarged_while_the_reader_has_an_unread_message():
    pair = Pair(server=WireSettings(stream_window=65_535, max_message=2**20))
    stream_id = pair.open()
    pair.pump()
    pair.server.wire.expect_message(stream_id)
    pair.client.wire.send_message(stream_id, b"first")
    pair.pump()
    pair.client.wire.send_message(stream_id, bytes(500_000))
    pair.pump()
    assert pair.server.messages(stream_id) == [b"first"]
    assert pair.server.wire.streams[stream_id].unread == 65_535
    pair.server.consume(stream_id)
    pair.pump()
    assert [len(message) for message in pair.server.messages(stream_id)] == [500_000]


def test_two_large_messages_that_are_waited_for_both_arrive():
    """Two messages larger than both windows share the connection, and both get their loans."""
    pair = Pair(server=WireSettings(stream_window=65_535, connection_window=65_535, max_message=2**20))
    streams = [pair.open(bytes((number,)) * 700_000) for number in range(2)]
    pair.pump()
    for stream_id in streams:
        pair.server.wire.expect_message(stream_id)
    pair.pump()
    assert [len(pair.server.messages(stream_id)[0]) for stream_id in streams] == [700_000] * 2
    pair.server.consume()
    pair.finish()
    assert_even(pair)


def test_extra_flow_control_window_granted_to_a_reset_stream_is_reclaimed_later():
    pair = Pair(server=WireSettings(stream_window=65_535, connection_window=65_535, max_message=2**20))
    stream_id = pair.open(b"x" * 500_000)
    pair.step()
    pair.server.wire.expect_message(stream_id)
    pair.client.wire.reset_stream(stream_id, raw.CANCEL)
    pair.pump()
    pair.finish()
    window = pair.server.wire.window
    assert window.available + window.owed == window.size + window.lent
    assert window.lent > 0
    other = pair.open()
    for _ in range(600):
        pair.client.wire.send_message(other, b"y" * 995)
        pair.pump(consume=True)
    pair.finish()
    assert_even(pair)


@pytest.mark.parametrize("window", [64, 100, 1_000])
def test_tiny_stream_window_carries_messages_of_any_size(window):
    pair = Pair(server=WireSettings(stream_window=window), chunk=Random(3))
    stream_id = pair.open()
    pair.pump()
    random = Random(window)
    sent = [random.randbytes(random.choice((0, 1, 3, 50, 64, 100, 5_000))) for _ in range(200)]
    got = []
    for message in sent:
        pair.client.wire.send_message(stream_id, message)
    for _ in range(1_000):
        pair.server.wire.expect_message(stream_id)
        pair.pump()
        got += pair.server.messages(stream_id)
        pair.server.consume(stream_id)
        if len(got) == len(sent):
            break
    assert got == sent


class PaddingPeer:
    """Sends one stream's bytes in padded frames as far as the windows allow, and never in a frame without padding.

    ``pads`` are used in turn. ``greedy`` waits until all that is left of a message whose prefix was sent, or the
    largest frame, fits at once.
    """

    def __init__(self, side, settings, pads, *, largest=16_384, greedy=False):
        self.ours = End((started_client if side == "client" else started_server)(settings))
        wire = self.ours.wire
        if side == "client":
            wire.open_stream(REQUEST)
            wire.receive_data(raw.headers(1, raw.RESPONSE))
        else:
            wire.receive_data(raw.headers(1))
        self.windows = {0: settings.connection_window, 1: settings.stream_window}
        self.bodies = []
        self._gone = 0
        self._pads = pads
        self._largest = largest
        self._greedy = greedy
        self._sent = 0
        wire.data_to_send()

    def _listen(self):
        told = self.ours.wire.data_to_send()
        for stream_id in self.windows:
            self.windows[stream_id] += raw.increments(told, stream_id)

    def send(self):
        """Send one frame if the windows have room for its padding and a byte; return whether it was sent."""
        self._listen()
        if not self.bodies:
            return False
        body = self.bodies[0]
        pad = self._pads[self._sent % len(self._pads)]
        size = min(len(body), self._largest - pad - 1)
        room = min(self.windows.values()) - pad - 1
        if room <= 0 or (room < size and self._greedy and self._gone >= 5):
            return False
        size = min(size, room)
        self.ours.take(self.ours.wire.receive_data(raw.data(1, body[:size], pad=pad)))
        self._sent += 1
        for stream_id in self.windows:
            self.windows[stream_id] -= size + pad + 1
        self._gone += size
        self.bodies[0] = body[size:]
        if not self.bodies[0]:
            self._gone = 0
            self.bodies.pop(0)
        assert self.ours.wire.failure is None
        return True

    def deliver(self, messages):
        """Send messages to an application that waits for each; raises AssertionError when nothing moves."""
        self.bodies = [raw.message(message) for message in messages]
        got, before = [], None
        while len(got) < len(messages):
            self.ours.wire.expect_message(1)
            while self.send():
                assert_sound(self.ours.wire)
            got += self.ours.messages(1)
            self.ours.consume(1)
            left = sum(map(len, self.bodies))
            assert (len(got), left) != before, f"{left} bytes left, windows {self.windows}"
            before = (len(got), left)
        assert got == messages


@pytest.mark.parametrize("side", ["client", "server"])
@pytest.mark.parametrize("greedy", [False, True])
@pytest.mark.parametrize("pad", [0, 1, 7, 100, 255])
@pytest.mark.parametrize("window", [64, 256, 1_000, 65_535])
def test_a_message_larger_than_the_window_arrives_in_padded_frames(window, pad, greedy, side):
    """Whoever waits for it gets it, however much of each frame is padding."""
    settings = WireSettings(stream_window=window, connection_window=65_535)
    peer = PaddingPeer(side, settings, [pad], largest=600, greedy=greedy)
    peer.deliver([bytes(3 * window), b"", b"x" * window])


@pytest.mark.slow
@given(
    window=st.sampled_from([64, 100, 256, 257, 512, 1_000]),
    pads=st.lists(st.integers(0, 255), min_size=1, max_size=5),
    sizes=st.lists(st.integers(0, 1_500), min_size=1, max_size=8),
    largest=st.integers(MOST + 1, 2_000),
    greedy=st.booleans(),
)
@example(window=256, pads=[255], sizes=[1_000], largest=2_000, greedy=False)
@example(window=256, pads=[0], sizes=[251], largest=2_000, greedy=True)
def test_messages_are_delivered_with_any_padding_and_window_size(window, pads, sizes, largest, greedy):
    peer = PaddingPeer("server", WireSettings(stream_window=window), pads, largest=largest, greedy=greedy)
    peer.deliver([bytes((size % 256,)) * size for size in sizes])


@pytest.mark.parametrize("window", [64, 100, 256])
def test_waiting_reader_opens_a_tiny_window_for_a_fully_padded_frame(window):
    peer = PaddingPeer("server", WireSettings(stream_window=window), [255])
    peer.bodies = [raw.message(b"hello")]
    assert not peer.send()
    peer.ours.wire.expect_message(1)
    while peer.send():
        pass
    assert peer.ours.messages(1) == [b"hello"]


def test_padding_only_frames_do_not_exhaust_the_stream_window():
    wire = started_server(WireSettings(stream_window=300))
    wire.receive_data(raw.headers(1))
    wire.data_to_send()
    wire.expect_message(1)
    window, body = 300 + raw.increments(wire.data_to_send(), 1), raw.message(bytes(400))
    for at in range(len(body)):
        for frame in (raw.data(1, b"", pad=255), raw.data(1, body[at : at + 1], pad=255)):
            window -= len(frame) - 9
            assert window >= 0
            events = wire.receive_data(frame)
            window += raw.increments(wire.data_to_send(), 1)
    assert events[0].messages == [bytes(400)]


def test_stream_window_is_not_enlarged_if_a_padded_frame_already_fits():
    """Waiting costs no WINDOW_UPDATE while a whole padded frame fits."""
    wire = started_server(WireSettings(stream_window=1_024))
    wire.receive_data(raw.headers(1))
    wire.data_to_send()
    for _ in range(100):
        assert not wire.expect_message(1)
        wire.receive_data(raw.data(1, raw.message(b"x")))
        wire.return_credit(1, 6)
        wire.data_to_send()
    assert wire.streams[1].receive_window.lent == 0


@pytest.mark.slow
def test_endless_data_padding_does_not_keep_enlarging_the_stream_window():
    wire = started_server(WireSettings(stream_window=100))
    wire.receive_data(raw.headers(1) + raw.data(1, raw.message(bytes(90))[:50]))
    wire.expect_message(1)
    window = wire.streams[1].receive_window
    lent = window.lent
    for _ in range(1_000):
        wire.receive_data(raw.data(1, b"", pad=99) * 5)
        wire.guard._empty_run = 0
        wire.data_to_send()
        assert_sound(wire)
    assert window.lent <= lent + MOST
    assert window.available <= 100 + 2 * MOST
