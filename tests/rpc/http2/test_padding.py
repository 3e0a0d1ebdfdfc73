"""Padding counts against the windows (RFC 9113 §6.1, §6.9.1), and holds up nobody who waits for a message."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_net._rpc.http2 import WireSettings
from support import rawframes as raw
from support.wirechecks import assert_sound
from support.wirepair import REQUEST, End, started_client, started_server

MOST = 256
"""The pad length and the longest padding."""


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
def test_any_padding_any_window(window, pads, sizes, largest, greedy):
    """Messages of any size get through, whatever the frames look like."""
    peer = PaddingPeer("server", WireSettings(stream_window=window), pads, largest=largest, greedy=greedy)
    peer.deliver([bytes((size % 256,)) * size for size in sizes])


@pytest.mark.parametrize("window", [64, 100, 256])
def test_the_room_is_there_before_the_first_padded_frame(window):
    """A peer that pads everything is not told by our window to be silent, once somebody waits."""
    peer = PaddingPeer("server", WireSettings(stream_window=window), [255])
    peer.bodies = [raw.message(b"hello")]
    assert not peer.send()
    peer.ours.wire.expect_message(1)
    while peer.send():
        pass
    assert peer.ours.messages(1) == [b"hello"]


def test_frames_of_padding_alone_use_up_no_room():
    """Frames that carry nothing but padding, with data between them, leave room for the next."""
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


def test_nothing_is_lent_for_padding_where_the_window_is_large_enough():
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


def test_padding_is_lent_once():
    """A peer that sends padding for ever makes us hold nothing and lend nothing more."""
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
