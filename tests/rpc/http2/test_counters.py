"""Connection counters: streams by outcome, messages by direction, and the peer's GOAWAY."""

from h2.errors import ErrorCodes

from orbit_net._rpc.http2 import Counters, HeaderTemplate, WireSettings
from support.wirepair import TRAILERS_ONLY, Pair

REFUSAL = HeaderTemplate([(b"grpc-status", b"9")])


def _streams(pair):
    return [(end.wire.counters.opened, end.wire.counters.failed, end.wire.counters.refused) for end in pair.ends()]


def test_successful_call_counts_one_stream_and_messages_per_direction():
    pair = Pair()
    stream_id = pair.open(b"a", b"b", end=True)
    pair.pump()
    pair.answer(stream_id, b"c")
    pair.finish()
    assert _streams(pair) == [(1, 0, 0), (1, 0, 0)]
    assert [end.wire.counters.messages_sent for end in pair.ends()] == [2, 1]


def test_connection_stats_count_an_error_status_as_a_rejected_call_not_a_failed_stream():
    pair = Pair()
    for number in range(2):
        stream_id = pair.open(b"a", end=True)
        pair.pump()
        if number:
            pair.answer(stream_id, trailers=REFUSAL)
        else:
            pair.server.wire.send_trailers(stream_id, TRAILERS_ONLY)
        pair.pump()
    pair.finish()
    assert _streams(pair)[0] == (2, 0, 2)


def test_reset_stream_counts_as_failed_once_on_both_sides():
    for side in (0, 1):
        pair = Pair()
        stream_id = pair.open(b"a")
        pair.pump()
        pair.ends()[side].wire.reset_stream(stream_id, ErrorCodes.CANCEL)
        pair.finish()
        assert _streams(pair) == [(1, 1, 0), (1, 1, 0)]


def test_response_before_the_request_ends_is_not_counted_as_a_failed_stream():
    pair = Pair()
    stream_id = pair.open(b"a")
    pair.pump()
    pair.answer(stream_id, b"b")
    pair.finish()
    assert _streams(pair) == [(1, 0, 0), (1, 0, 0)]


def test_stream_released_before_its_response_counts_as_failed():
    pair = Pair()
    pair.open(b"a", end=True)
    pair.finish()
    assert _streams(pair)[0] == (1, 1, 0)


def test_refused_stream_counts_as_failed_on_the_client_only():
    pair = Pair(server=WireSettings(max_concurrent_streams=1), started=False)
    for _ in range(2):
        pair.open(b"a")
    pair.pump()
    assert _streams(pair) == [(2, 1, 0), (1, 0, 0)]


def test_connection_loss_counts_every_open_stream_as_failed():
    pair = Pair()
    for _ in range(3):
        pair.open(b"a")
    pair.pump()
    for end in pair.ends():
        end.wire.receive_eof()
    assert _streams(pair) == [(3, 3, 0), (3, 3, 0)]


def test_counters_record_the_error_code_of_a_received_goaway():
    pair = Pair()
    assert pair.client.wire.counters.goaway is None
    pair.server.wire.goaway(ErrorCodes.ENHANCE_YOUR_CALM)
    pair.pump()
    assert pair.client.wire.counters.goaway == ErrorCodes.ENHANCE_YOUR_CALM
    assert pair.server.wire.counters.goaway is None


def test_adding_counters_sums_counts_and_keeps_latest_timestamps():
    total, first, second = Counters(), Counters(), Counters()
    for number, one in enumerate((first, second), start=1):
        for name in ("opened", "failed", "refused", "messages_sent", "messages_received", "keepalives"):
            setattr(one, name, number)
    first.opened_at, second.sent_at, first.received_at, second.received_at = 5.0, 6.0, 7.0, 3.0
    first.goaway = 0
    for one in (first, second):
        total.add(one)
    assert [getattr(total, name) for name in Counters.__slots__] == [3, 0, 3, 3, 3, 3, 5.0, 7.0, 3, 6.0]
    assert "3 streams" in repr(total)
