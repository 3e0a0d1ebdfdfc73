"""Handshake, frame, SETTINGS acknowledgement and stall timeouts, on a virtual clock."""

import re

import pytest

from orbit_net._rpc.http2 import FloodLimits, H2Connection, PeerTimeoutSettings
from orbit_net._rpc.http2.events import ConnectionFailed, StreamFailed
from orbit_net._rpc.http2.peer_timeouts import PeerTimeouts
from orbit_net.errors import ConfigurationError
from orbit_net.status import Status
from support import rawframes as raw
from support.wirepair import RESPONSE, started_server

SETTINGS = PeerTimeoutSettings()


def watched(connection=None, *, born=0.0):
    """Return a server and its watch."""
    connection = connection or started_server()
    return connection, PeerTimeouts(connection, SETTINGS, born=born)


def failure_of(events):
    """Return the text of the connection's failure, or None."""
    return next((str(event.error) for event in events if isinstance(event, ConnectionFailed)), None)


def test_peer_timeouts_default_to_10_10_20_and_60_seconds():
    assert PeerTimeoutSettings(handshake=10, frame=10, acknowledgement=20, stall=60) == SETTINGS


@pytest.mark.parametrize("name", ["handshake", "frame", "acknowledgement", "stall"])
@pytest.mark.parametrize("value", [0, -1.0, float("nan")])
def test_peer_timeouts_must_be_positive(name, value):
    with pytest.raises(ConfigurationError, match=f"{name} is {value}"):
        PeerTimeoutSettings(**{name: value})


HELLOS = {
    "nothing": b"",
    "half a preface": raw.PREFACE[:10],
    "a preface": raw.PREFACE,
    "half of SETTINGS": raw.PREFACE + raw.settings((4, 70_000))[:12],
}


@pytest.mark.parametrize("name", HELLOS)
def test_connection_ends_if_no_settings_arrive_within_ten_seconds(name):
    connection, timeouts = watched(H2Connection(client=False), born=5.0)
    connection.tick(6.0)
    connection.receive_data(HELLOS[name])
    assert timeouts.due(6.0) == 15.0
    assert timeouts.check(14.9) == []
    assert "no SETTINGS" in failure_of(timeouts.check(15.0))
    assert raw.goaways(connection.data_to_send()) == [(0, raw.NO_ERROR, b"no SETTINGS within 10 s")]


def test_unacknowledged_settings_time_out_after_twenty_seconds():
    """Else SETTINGS_TIMEOUT (RFC 9113 §6.5.3)."""
    connection, timeouts = watched(H2Connection(client=False))
    connection.receive_data(raw.PREFACE + raw.settings())
    assert timeouts.due(15.0) == 20.0
    assert timeouts.check(19.9) == []
    assert re.search(r"not acknowledged.*20 s", failure_of(timeouts.check(20.0)))
    [(_, code, _)] = raw.goaways(connection.data_to_send())
    assert code == 4


UNFINISHED = {
    "a header block": (raw.headers(1, flags=0), raw.frame(raw.CONTINUATION, 0, 1, raw.block([("a", "b")]))),
    "HEADERS byte by byte": (raw.headers(1)[:12], b""),
    "a frame header": (raw.headers(1)[:5], b""),
    "SETTINGS": (raw.settings((4, 70_000))[:12], b""),
}


@pytest.mark.parametrize("name", UNFINISHED)
def test_unfinished_frame_or_header_block_times_out_after_ten_seconds(name):
    """A header block, CONTINUATION frames and all, and every frame but DATA; what comes meanwhile does not help."""
    connection, timeouts = watched()
    first, more = UNFINISHED[name]
    connection.tick(100.0)
    connection.receive_data(first)
    connection.tick(109.0)
    connection.receive_data(more)
    assert timeouts.due(109.0) == 110.0
    assert timeouts.check(109.9) == []
    assert re.search(r"header block.*10 s", failure_of(timeouts.check(110.0)))
    assert raw.goaways(connection.data_to_send())


def test_completed_frame_resets_the_frame_timeout():
    connection, timeouts = watched()
    frames = raw.headers(1, flags=0) + raw.frame(raw.CONTINUATION, raw.END_HEADERS, 1, b"") + raw.settings() * 50
    for position in range(len(frames)):
        now = 5.0 * position
        connection.tick(now)
        connection.receive_data(frames[position : position + 1])
        if connection.unfinished_since is None:
            assert timeouts.check(now) == []
    assert connection.unfinished_since is None
    assert timeouts.check(1e9) == []


def test_partial_data_frame_has_no_frame_timeout():
    """A large message on a slow line is bounded by the windows, not by the time."""
    connection, timeouts = watched()
    connection.receive_data(raw.headers(1) + raw.data(1, raw.message(bytes(1_000)))[:500])
    assert connection.unfinished_since is None
    assert timeouts.check(1e9) == []


def test_idle_connection_schedules_a_timeout_check_every_ten_seconds():
    _, timeouts = watched()
    assert timeouts.check(1_000.0) == []
    assert timeouts.due(1_000.0) == 1_010.0


# --- readers ---------------------------------------------------------------------------------------


def blocked(count=1, *, connection=None):
    """Return a server with ``count`` replies that their client's zero windows hold back, and its watch."""
    connection = connection or H2Connection(client=False)
    connection.receive_data(raw.PREFACE + raw.settings((4, 0)) + raw.settings(ack=True))
    for number in range(count):
        reply(connection, 2 * number + 1)
    connection.data_to_send()
    return watched(connection)


def reply(connection, stream_id):
    """Answer a request with a message that no window lets through."""
    connection.receive_data(raw.headers(stream_id, end=True))
    connection.send_headers(stream_id, RESPONSE)
    connection.send_message(stream_id, b"x")


def test_stream_blocked_by_flow_control_for_60_seconds_is_reset():
    """60 s after the first look that found it (CVE-2019-9517): ENHANCE_YOUR_CALM, and the handler is told."""
    connection, timeouts = blocked(2)
    assert timeouts.check(100.0) == []
    assert timeouts.check(159.9) == []
    assert timeouts.due(159.9) == 160.0
    text = "the peer's flow-control window stayed closed for 60 s (PeerTimeoutSettings.stall)"
    assert timeouts.check(160.0) == [
        StreamFailed(stream_id, Status.RESOURCE_EXHAUSTED, text, reset=True) for stream_id in (1, 3)
    ]
    assert raw.resets(connection.data_to_send()) == [(1, raw.ENHANCE_YOUR_CALM), (3, raw.ENHANCE_YOUR_CALM)]
    assert connection.failure is None
    assert connection.outbox.data_size == 0


def test_one_byte_of_window_restarts_the_stall_timeout_of_its_stream():
    connection, timeouts = blocked(2)
    timeouts.check(100.0)
    connection.receive_data(raw.window_update(1, 1))
    connection.data_to_send()
    assert timeouts.check(150.0) == []
    assert [event.stream_id for event in timeouts.check(160.0)] == [3]
    assert [event.stream_id for event in timeouts.check(210.0)] == [1]


def test_stall_timeout_applies_to_a_closed_connection_window():
    connection = started_server()
    connection.receive_data(raw.headers(1) + raw.window_update(1, 2**20))
    connection.send_headers(1, RESPONSE)
    connection.send_message(1, bytes(100_000))
    connection.data_to_send(2**20)
    assert connection.outbox.window == 0
    connection, timeouts = watched(connection)
    timeouts.check(100.0)
    connection.receive_data(raw.window_update(0, 10))
    connection.data_to_send()
    assert timeouts.check(160.0) == []
    assert len(timeouts.check(220.0)) == 1


def test_stream_with_nothing_to_send_never_stalls():
    connection, timeouts = watched()
    connection.receive_data(raw.headers(1) + raw.headers(3))
    connection.send_headers(3, RESPONSE)
    connection.send_message(3, b"x")
    connection.data_to_send()
    for now in range(0, 1_000, 10):
        assert timeouts.check(float(now)) == []


def test_stall_timeout_restarts_when_a_flushed_stream_blocks_again():
    connection, timeouts = blocked()
    timeouts.check(100.0)
    connection.receive_data(raw.window_update(1, 1_000))
    connection.data_to_send()
    timeouts.check(110.0)
    connection.send_message(1, bytes(2_000))
    connection.data_to_send()
    assert timeouts.check(165.0) == []
    assert timeouts.check(224.0) == []
    assert len(timeouts.check(225.0)) == 1


def test_stall_resets_do_not_count_toward_the_reset_limit():
    connection = H2Connection(client=False, limits=FloodLimits(resets=5))
    _, timeouts = blocked(8, connection=connection)
    timeouts.check(0.0)
    events = timeouts.check(60.0)
    assert sorted(event.stream_id for event in events if isinstance(event, StreamFailed)) == list(range(1, 17, 2))
    assert connection.failure is None
