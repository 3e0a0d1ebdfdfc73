"""GOAWAY: the two-step drain, and what may be sent again (RFC 9113 §6.8)."""

import pytest

from orbit_net._rpc.http2 import H2Connection, WireSettings
from orbit_net._rpc.http2.events import (
    ConnectionFailed,
    GoAwayReceived,
    HeadersReceived,
    StreamFailed,
    TrailersReceived,
)
from support import rawframes as raw
from support.wirepair import (
    REQUEST,
    RESPONSE,
    TRAILERS,
    TRAILERS_ONLY,
    Pair,
    assert_whole,
    started_client,
    started_server,
)

LAST = 2**31 - 1


def test_two_phase_drain_accepts_in_flight_streams_and_waits_for_them():
    pair = Pair()
    before = pair.open(b"before", end=True)
    pair.pump()
    pair.server.wire.drain()
    crossing = pair.open(b"crossing", end=True)
    pair.pump()
    assert [event.last_stream_id for event in pair.client.of(GoAwayReceived)] == [LAST, crossing]
    assert [event.stream_id for event in pair.server.of(HeadersReceived)] == [before, crossing]
    assert not pair.client.wire.can_open
    assert not pair.client.of(StreamFailed)
    assert not pair.server.wire.drained
    assert not pair.client.wire.drained
    for stream_id in (before, crossing):
        pair.answer(stream_id, b"reply")
    pair.finish()
    assert len(pair.client.of(TrailersReceived)) == 2
    for end in pair.ends():
        assert end.wire.drained
        assert end.wire.failure is None
        assert_whole(end)


def test_streams_are_accepted_between_the_two_goaways_of_a_drain():
    """Between the two steps streams are still taken: a client may not have heard of the first (RFC 9113 §6.8)."""
    server = H2Connection(client=False)
    server.receive_data(raw.PREFACE + raw.settings())
    server.data_to_send()
    server.drain()
    server.drain()
    sent = server.data_to_send()
    assert raw.goaways(sent) == [(LAST, raw.NO_ERROR, b"")]
    [(_, flags, _, opaque)] = raw.of_kind(sent, raw.PING)
    assert flags == 0
    events = server.receive_data(raw.headers(1))
    assert [type(event) for event in events] == [HeadersReceived]
    server.receive_data(raw.ping(b"another!", ack=True))
    assert raw.goaways(server.data_to_send()) == []
    server.receive_data(raw.ping(opaque, ack=True))
    assert raw.goaways(server.data_to_send()) == [(1, raw.NO_ERROR, b"")]
    assert server.receive_data(raw.headers(3) + raw.data(3, raw.message(b"x"), end=True)) == []
    assert not server.wants_write
    assert server.window.available == server.window.size - server.window.owed


def test_streams_above_goaway_last_stream_id_fail_as_unprocessed():
    pair = Pair()
    processed = pair.open(b"1", end=True)
    pair.pump()
    pair.server.wire.goaway()
    lost = [pair.open(b"2"), pair.open(b"3", end=True)]
    pair.pump()
    failed = pair.client.of(StreamFailed)
    assert [(event.stream_id, event.unprocessed) for event in failed] == [(stream_id, True) for stream_id in lost]
    assert {event.status.name for event in failed} == {"UNAVAILABLE"}
    pair.answer(processed, b"reply")
    pair.pump()
    assert pair.client.messages(processed) == [b"reply"]
    pair.finish()
    for end in pair.ends():
        assert end.wire.drained
        assert_whole(end)
        assert end.wire.window.available + end.wire.window.owed == end.wire.window.size


def test_error_goaway_is_reported_with_code_and_debug_data():
    client = H2Connection(client=True)
    stream_id = client.open_stream(REQUEST)
    events = client.receive_data(raw.settings() + raw.goaway(0, raw.ENHANCE_YOUR_CALM, b"too_many_pings"))
    assert events[1:] == [
        StreamFailed(stream_id, events[1].status, events[1].reason, reset=False, unprocessed=True),
        GoAwayReceived(0, raw.ENHANCE_YOUR_CALM, b"too_many_pings"),
    ]
    assert "GOAWAY" in events[1].reason
    client.release(stream_id)
    assert client.drained


def test_several_goaways_may_lower_the_id_and_never_raise_it():
    """RFC 9113 §6.8: the last stream id MUST NOT increase."""
    client = H2Connection(client=True)
    streams = [client.open_stream(REQUEST) for _ in range(3)]
    client.receive_data(raw.settings() + raw.goaway(LAST) + raw.goaway(3))
    assert sorted(stream_id for stream_id in streams if client.streams[stream_id].closed) == [5]
    events = client.receive_data(raw.goaway(1))
    assert [event.stream_id for event in events if isinstance(event, StreamFailed)] == [3]
    assert not client.receive_data(raw.goaway(1))[0].error_code
    events = client.receive_data(raw.goaway(3))
    assert isinstance(events[-1], ConnectionFailed)


def test_frames_after_a_goaway_are_still_read():
    """A connection that sends GOAWAY goes on talking: data, windows, resets of its streams count (h2 refuses them)."""
    pair = Pair()
    stream_id = pair.open(b"1")
    pair.pump()
    pair.server.wire.goaway()
    pair.pump()
    pair.client.wire.send_message(stream_id, bytes(3_000_000), end=True)
    pair.server.wire.expect_message(stream_id)
    pair.pump(consume=True)
    pair.server.wire.send_headers(stream_id, RESPONSE)
    pair.server.wire.send_message(stream_id, b"reply")
    pair.server.wire.send_trailers(stream_id, TRAILERS)
    pair.pump()
    assert pair.client.messages(stream_id) == [b"reply"]


def test_a_server_sends_the_same_goaway_once():
    """A second GOAWAY with the same id is not sent; ids of refused and malformed streams count as seen."""
    server = H2Connection(client=False)
    server.receive_data(raw.PREFACE + raw.settings() + raw.headers(1) + raw.headers(3, [("x", "y")]))
    server.data_to_send()
    server.goaway(raw.NO_ERROR, b"max_age")
    server.goaway(raw.NO_ERROR, b"max_age")
    server.drain()
    assert raw.goaways(server.data_to_send()) == [(3, raw.NO_ERROR, b"max_age")]


def test_error_goaway_is_sent_even_after_a_graceful_one():
    server = H2Connection(client=False)
    server.receive_data(raw.PREFACE + raw.settings() + raw.headers(1))
    server.goaway()
    server.goaway(raw.ENHANCE_YOUR_CALM, b"too_many_pings")
    assert raw.goaways(server.data_to_send()) == [(1, raw.NO_ERROR, b""), (1, raw.ENHANCE_YOUR_CALM, b"too_many_pings")]


def test_client_goaway_names_stream_zero_and_lets_its_calls_finish():
    """A client's GOAWAY names stream 0, because servers open none; its calls go on."""
    pair = Pair()
    stream_id = pair.open(b"1", end=True)
    pair.client.wire.goaway()
    pair.pump()
    assert [event.last_stream_id for event in pair.server.of(GoAwayReceived)] == [0]
    pair.server.wire.send_trailers(stream_id, TRAILERS_ONLY)
    pair.pump()
    assert pair.client.of(TrailersReceived)


def test_failed_connection_sends_one_goaway_and_nothing_more():
    server = H2Connection(client=False)
    server.receive_data(raw.PREFACE + raw.settings() + raw.window_update(0, 0))
    server.goaway()
    server.drain()
    assert [code for _, code, _ in raw.goaways(server.data_to_send())] == [raw.PROTOCOL_ERROR]
    assert server.receive_data(raw.ping()) == []
    assert server.receive_eof() == []
    assert not server.wants_write


def test_error_goaway_carries_the_last_processed_stream_id():
    """The GOAWAY of an error carries the last processed stream (RFC 9113 §5.4.1)."""
    server = H2Connection(client=False)
    server.receive_data(raw.PREFACE + raw.settings() + raw.headers(1) + raw.headers(7))
    events = server.receive_data(raw.data(0))
    assert [event.stream_id for event in events if isinstance(event, StreamFailed)] == [1, 7]
    [(last, code, debug)] = raw.goaways(server.data_to_send())
    assert (last, code) == (7, raw.PROTOCOL_ERROR)
    assert b"stream 0" in debug


def test_later_goaways_exclude_streams_opened_after_the_first():
    endings = {
        "close": lambda server: server.goaway(),
        "error": lambda server: server.goaway(raw.ENHANCE_YOUR_CALM, b"enough"),
        "fault": lambda server: server.receive_data(raw.data(99, b"nowhere")),
        "drain": lambda server: server.drain(),
    }
    for name, end in endings.items():
        server = started_server()
        server.receive_data(raw.headers(1) + raw.headers(3, end=True))
        server.goaway()
        assert raw.goaways(server.data_to_send()) == [(3, raw.NO_ERROR, b"")]
        server.receive_data(raw.headers(5) + raw.headers(9, end=True))
        end(server)
        said = [last for last, _, _ in raw.goaways(server.data_to_send())]
        assert said == ([3] if name in ("error", "fault") else []), name
        assert server.goaway_sent == 3


def test_goaway_last_stream_id_never_rises_during_a_drain():
    server = started_server()
    server.receive_data(raw.headers(1))
    server.drain()
    server.receive_data(raw.headers(3) + raw.ping(b"orbitend", ack=True) + raw.headers(5) + raw.headers(7))
    server.goaway(raw.NO_ERROR)
    server.goaway(raw.INTERNAL_ERROR)
    server.receive_data(raw.data(11, b"nowhere"))
    assert [last for last, _, _ in raw.goaways(server.data_to_send())] == [LAST, 3, 3, 3]
    assert sorted(server.streams) == [1, 3]


def test_goaway_last_stream_id_includes_refused_streams():
    """It has its own answer, REFUSED_STREAM, and GOAWAY covers it."""
    server = started_server(WireSettings(max_concurrent_streams=1))
    server.receive_data(raw.headers(1) + raw.headers(3))
    server.goaway()
    sent = server.data_to_send()
    assert raw.resets(sent) == [(3, raw.REFUSED_STREAM)]
    assert raw.goaways(sent) == [(3, raw.NO_ERROR, b"")]


@pytest.mark.parametrize("told", ["goaway", "drain"])
def test_server_is_not_drained_until_reset_streams_are_released(told):
    server = started_server()
    server.receive_data(raw.headers(1) + raw.headers(3, end=True))
    if told == "drain":
        server.drain()
        assert not server.drained
        server.receive_data(raw.ping(b"orbitend", ack=True))
    else:
        server.goaway()
    server.receive_data(raw.reset(1) + raw.reset(3))
    assert server.open_streams == 0
    assert not server.drained
    server.release(1)
    assert not server.drained
    server.release(3)
    assert server.drained


def test_client_is_not_drained_until_closed_streams_are_released():
    """A call that is closed on the wire and not yet let go of still has something to read."""
    client = started_client()
    stream_id = client.open_stream(REQUEST)
    client.send_end(stream_id)
    client.data_to_send()
    client.receive_data(raw.goaway(stream_id) + raw.headers(stream_id, raw.RESPONSE + raw.TRAILERS, end=True))
    assert client.open_streams == 0
    assert not client.drained
    client.release(stream_id)
    assert client.drained
