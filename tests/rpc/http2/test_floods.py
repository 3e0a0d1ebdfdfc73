"""Abuse ends with GOAWAY(ENHANCE_YOUR_CALM) at the stated limit; honest peers never come near (RFC 9113 §10.5)."""

import hpack
import pytest

from orbit_net._rpc.http2 import FloodLimits
from orbit_net._rpc.http2.limits import FloodGuard, TokenBucket
from orbit_net.errors import RemoteProtocolError
from support import rawframes as raw
from support.wirepair import RESPONSE, TRAILERS, TRAILERS_ONLY, started_client, started_server

LIMITS = FloodLimits()


def borne(connection, frames, *, at_most=5_000, now=0.0):
    """Feed frames one by one until the connection fails; return how many it bore, and check the GOAWAY."""
    for count in range(at_most):
        connection.tick(now)
        connection.receive_data(frames(count))
        if connection.failure is not None:
            [(_, code, debug)] = raw.goaways(connection.data_to_send())
            assert code == raw.ENHANCE_YOUR_CALM
            assert debug.startswith((b"flood: ", b"a header block"))
            return count
        connection.data_to_send()
    return at_most


CONTROL_FLOODS = {
    "pings (CVE-2019-9512)": lambda _: raw.ping(),
    "answers to no ping": lambda _: raw.ping(ack=True),
    "settings (CVE-2019-9515)": lambda _: raw.settings(),
    "acknowledgements": lambda _: raw.settings(ack=True),
    "priorities (CVE-2019-9513)": lambda count: raw.frame(raw.PRIORITY, 0, count + 1, bytes(5)),
    "unknown frames": lambda count: raw.frame(0xF0, 0, count, b"?"),
    "goaways": lambda _: raw.goaway(0),
    "window updates of one byte": lambda _: raw.window_update(0, 1),
}


@pytest.mark.parametrize("side", [started_server, started_client])
@pytest.mark.parametrize("name", CONTROL_FLOODS)
def test_control_frame_flood_ends_the_connection_at_the_limit(name, side):
    assert borne(side(), CONTROL_FLOODS[name]) == pytest.approx(LIMITS.control, abs=1)


@pytest.mark.slow
@pytest.mark.parametrize("name", CONTROL_FLOODS)
def test_hundred_control_frames_per_second_are_tolerated_indefinitely(name):
    connection = started_server()
    for count in range(5_000):
        connection.tick(count / 100)
        connection.receive_data(CONTROL_FLOODS[name](count))
        connection.data_to_send()
    assert connection.failure is None


def test_one_byte_stream_window_updates_count_as_a_flood():
    """Tiny increments on a stream, or on one that is gone, are the same abuse (CVE-2019-9511)."""
    connection = started_server()
    connection.receive_data(raw.headers(1) + raw.headers(3))
    connection.reset_stream(3, raw.CANCEL)
    connection.release(3)
    assert borne(connection, lambda count: raw.window_update(1 + count % 2 * 2, 1)) == LIMITS.control


@pytest.mark.slow
def test_huge_settings_frames_reach_the_flood_limit_sooner():
    """One frame may hold 2,730 settings; a flood of those ends sooner."""
    frame = raw.settings(*[(4, 65_535 + number % 2) for number in range(2_730)])
    assert borne(started_server(), lambda _: frame) < 30


def body(stream_id):
    """Return a request's message and its end."""
    return raw.data(stream_id, raw.message(b"x"), end=True)


RAPID_RESETS = {
    # CVE-2023-44487: what comes before the RST_STREAM. The usual shape is a whole request.
    "a whole request": lambda stream_id: raw.headers(stream_id, end=True),
    "an open request": raw.headers,
    "a request with a message": lambda stream_id: raw.headers(stream_id) + body(stream_id),
    "half of a message": lambda stream_id: raw.headers(stream_id) + raw.data(stream_id, raw.message(b"xyz")[:6]),
}
CODES = [raw.NO_ERROR, raw.CANCEL]


@pytest.mark.parametrize("code", CODES)
@pytest.mark.parametrize(
    "application", ["stands still", "keeps up", "has begun to answer", "has data that cannot leave"]
)
@pytest.mark.parametrize("name", RAPID_RESETS)
def test_rapid_resets_end_the_connection_at_the_reset_limit(name, application, code):
    """Streams that are opened and reset, whatever the handlers do, as long as nothing was sent: two hundred, then
    GOAWAY; it does not matter whether both frames come at once."""
    connection = started_server()
    connection.receive_data(raw.settings((4, 0)))
    connection.data_to_send()

    def frames(count):
        stream_id = 2 * count + 1
        if application != "stands still":
            for number in list(connection.streams):
                connection.release(number)
        if application in ("stands still", "keeps up"):
            return RAPID_RESETS[name](stream_id) + raw.reset(stream_id, code)
        connection.receive_data(RAPID_RESETS[name](stream_id))
        connection.send_headers(stream_id, RESPONSE)
        if application == "has data that cannot leave":
            connection.send_message(stream_id, b"the window is closed")
        assert raw.of_kind(connection.data_to_send(), raw.DATA) == []
        return raw.reset(stream_id, code)

    assert borne(connection, frames) == LIMITS.resets


@pytest.mark.slow
@pytest.mark.parametrize("code", CODES)
@pytest.mark.parametrize("name", RAPID_RESETS)
def test_resets_after_response_data_do_not_count_as_rapid_resets(name, code):
    """Who takes the first of many replies and cancels has had a call's worth of work done, as often as it likes."""
    connection = started_server()
    connection.receive_data(raw.window_update(0, 2**30))

    def frames(count):
        for number in list(connection.streams):
            connection.release(number)
        stream_id = 2 * count + 1
        connection.receive_data(RAPID_RESETS[name](stream_id))
        connection.send_headers(stream_id, RESPONSE)
        connection.send_message(stream_id, b"the first of many")
        assert len(raw.of_kind(connection.data_to_send(), raw.DATA)) == 1
        return raw.reset(stream_id, code)

    assert borne(connection, frames, at_most=1_500) == 1_500


def test_resets_after_response_data_do_not_refill_the_rapid_reset_budget():
    connection = started_server()
    connection.receive_data(raw.window_update(0, 2**30))

    def frames(count):
        for number in list(connection.streams):
            connection.release(number)
        answered, rapid = 4 * count + 1, 4 * count + 3
        connection.receive_data(raw.headers(answered, end=True))
        connection.send_headers(answered, RESPONSE)
        connection.send_message(answered, b"the first of many")
        connection.data_to_send()
        return raw.reset(answered) + raw.headers(rapid, end=True) + raw.reset(rapid)

    assert borne(connection, frames) == LIMITS.resets


@pytest.mark.slow
@pytest.mark.parametrize("pace", [1.0, 19.0])
def test_rapid_resets_below_twenty_per_second_are_tolerated(pace):
    connection = started_server()
    for count in range(1_000):
        connection.tick(count / pace)
        connection.receive_data(raw.headers(2 * count + 1, end=True) + raw.reset(2 * count + 1))
        connection.release(2 * count + 1)
        connection.data_to_send()
    assert connection.failure is None


def test_refused_streams_count_toward_the_reset_limit():
    connection = started_server()
    count = borne(connection, lambda count: raw.headers(2 * count + 1))
    assert count == 100 + LIMITS.resets


def test_streams_opened_after_goaway_count_toward_the_reset_limit():
    connection = started_server()
    connection.goaway()
    connection.data_to_send()
    assert borne(connection, lambda count: raw.headers(2 * count + 1)) == LIMITS.resets


PROVOCATIONS = {
    "a window update of 0": raw.window_update,
    "a window that overflows": lambda stream_id, _: raw.window_update(stream_id, 2**31 - 1),
    "data after the end": lambda stream_id, _: raw.data(stream_id, b"", end=True) + raw.data(stream_id, b"x"),
    "headers after the end": lambda stream_id, _: (
        raw.data(stream_id, b"", end=True) + raw.headers(stream_id, [("x", "y")], end=True)
    ),
    "a second request": lambda stream_id, _: raw.headers(stream_id),
}


@pytest.mark.parametrize("answered", [False, True])
@pytest.mark.parametrize("name", PROVOCATIONS)
def test_resets_provoked_by_the_peer_count_toward_the_reset_limit(name, answered):
    """MadeYouReset (CVE-2025-8671): the same bucket counts what we have to reset, data sent or not."""
    connection = started_server()
    connection.receive_data(raw.window_update(0, 2**30))

    def frames(count):
        for stream_id in list(connection.streams):
            connection.release(stream_id)
        stream_id = 2 * count + 1
        if answered:
            connection.receive_data(raw.headers(stream_id))
            connection.send_headers(stream_id, RESPONSE)
            connection.send_message(stream_id, b"the first of many")
            connection.data_to_send()
            return PROVOCATIONS[name](stream_id, 0)
        return raw.headers(stream_id) + PROVOCATIONS[name](stream_id, 0)

    assert borne(connection, frames) <= LIMITS.resets


def test_malformed_requests_count_toward_the_reset_limit():
    """Each costs us a decoded block and a reset."""
    bad = raw.block([("x", "y")])
    assert borne(started_server(), lambda count: raw.headers(2 * count + 1, bad)) == LIMITS.resets


@pytest.mark.parametrize("padded", [False, True])
def test_more_than_ten_consecutive_empty_data_frames_end_the_connection(padded):
    """DATA that carries nothing, padding included (CVE-2019-9518); any byte of data starts the count anew."""
    connection = started_server()
    connection.receive_data(raw.headers(1))
    empty = raw.data(1, b"", pad=3) if padded else raw.data(1)
    for _ in range(100):
        connection.receive_data(empty * LIMITS.empty + raw.data(1, raw.message(b"x")))
    assert connection.failure is None
    assert borne(connection, lambda _: empty) == LIMITS.empty


def test_empty_data_frames_inside_a_message_are_harmless():
    """Frames may be empty anywhere, between the bytes of a prefix too."""
    connection = started_server()
    connection.receive_data(raw.headers(1))
    body = raw.message(b"payload")
    events = connection.receive_data(b"".join(raw.data(1) + raw.data(1, body[at : at + 1]) for at in range(len(body))))
    assert events[-1].messages == [b"payload"]


@pytest.mark.parametrize("gone", ["reset", "released"])
def test_repeated_end_stream_on_a_closed_stream_counts_as_a_flood(gone):
    connection = started_server()
    connection.receive_data(raw.headers(1))
    connection.reset_stream(1, raw.CANCEL)
    if gone == "released":
        connection.release(1)
    assert borne(connection, lambda _: raw.data(1, b"", end=True)) <= LIMITS.control + 2


def test_repeated_headers_on_a_closed_stream_count_as_a_flood():
    connection = started_server()
    connection.receive_data(raw.headers(1, end=True))
    connection.send_trailers(1, TRAILERS_ONLY)
    connection.data_to_send()
    connection.release(1)
    assert borne(connection, lambda _: raw.headers(1, raw.TRAILERS, end=True)) <= LIMITS.control + 2


def test_continuation_flood_is_stopped_by_frame_count_or_size():
    """CONTINUATION floods (CVE-2024-27316): 64 frames, or 128 KiB, whatever comes first, before anything is decoded."""
    connection = started_server()
    connection.receive_data(raw.headers(1, b"", flags=0))
    assert borne(connection, lambda _: raw.frame(raw.CONTINUATION, 0, 1)) == LIMITS.continuations
    connection = started_server()
    connection.receive_data(raw.headers(1, bytes(16_384), flags=0))
    assert borne(connection, lambda _: raw.frame(raw.CONTINUATION, 0, 1, bytes(16_384))) == 7


def test_an_hpack_bomb_ends_the_connection():
    """Kilobytes in the table, named again and again (CVE-2016-6581): the list is limited while it is decoded."""
    connection, encoder = started_server(), hpack.Encoder()
    bomb = encoder.encode([*raw.REQUEST, ("x-bomb", "b" * 3_900)], huffman=False)
    connection.receive_data(raw.headers(1, bomb))
    events = connection.receive_data(raw.headers(3, encoder.encode(raw.REQUEST + [("x-bomb", "b" * 3_900)] * 4_000)))
    assert type(events[-1]).__name__ == "ConnectionFailed"
    assert raw.goaways(connection.data_to_send())[0][1] == raw.ENHANCE_YOUR_CALM


def test_unsent_ping_acks_count_toward_queued_http2_control_frame_bytes():
    """``control_size`` is what the driver looks at before it reads on (CVE-2019-9512): bytes, until they are taken."""
    connection = started_server()
    connection.receive_data(raw.ping() * 100)
    assert connection.outbox.control_size == 100 * len(raw.ping())
    connection.data_to_send()
    assert connection.outbox.control_size == 0


def test_ping_burst_below_the_flood_limit_does_not_disturb_a_call():
    connection = started_server()
    connection.receive_data(raw.headers(1))
    connection.receive_data(raw.ping() * 900 + raw.data(1, raw.message(b"x"), end=True))
    connection.send_headers(1, RESPONSE)
    connection.send_trailers(1, TRAILERS)
    kinds = [kind for kind, *_ in raw.split(connection.data_to_send())]
    assert kinds == [raw.PING] * 900 + [raw.HEADERS] * 2


def test_token_bucket_is_full_at_first_and_refills_with_time():
    """``size`` at once, ``rate`` a second, never more than ``size``."""
    bucket = TokenBucket(3, 2.0)
    assert [bucket.take(10.0) for _ in range(4)] == [True, True, True, False]
    assert [bucket.take(10.5), bucket.take(10.5)] == [True, False]
    assert [bucket.take(99.0) for _ in range(4)] == [True, True, True, False]
    bucket.give(100)
    assert bucket.tokens == 3


def test_each_flood_limit_is_configured_independently():
    guard = FloodGuard(FloodLimits(resets=2, control=3, empty=1))
    for count, method in ((2, guard.reset), (3, guard.control), (3, guard.window_update)):
        for _ in range(count):
            method()
        with pytest.raises(RemoteProtocolError, match=f"more than {count}"):
            method()
    guard.data(0)
    with pytest.raises(RemoteProtocolError, match="more than 1 empty"):
        guard.data(0)
