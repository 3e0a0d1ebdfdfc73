"""Heavy legitimate traffic triggers no flood limit."""

from random import Random

import pytest

from orbit_net._rpc.http2 import FloodLimits, WireSettings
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

pytestmark = pytest.mark.once

LIMITS = FloodLimits()


@pytest.mark.slow
def test_each_answered_call_allows_one_more_rapid_reset():
    """Every call that is answered allows one that is not: hedges and cancelled calls are honest."""
    connection = started_server()
    for number in range(0, 6_000, 2):
        served, dropped = 2 * number + 1, 2 * number + 3
        connection.receive_data(raw.headers(served, end=True) + raw.headers(dropped) + raw.reset(dropped))
        connection.send_trailers(served, TRAILERS_ONLY)
        connection.data_to_send()
        connection.release(served)
        connection.release(dropped)
    assert connection.failure is None


@pytest.mark.slow
def test_cancelling_after_the_first_reply_50_times_a_second_trips_no_flood_limit():
    pair = Pair()
    long = pair.open(b"begin", end=True)
    pair.pump()
    pair.server.wire.send_headers(long, RESPONSE)
    for number in range(3_000):
        for end in pair.ends():
            end.wire.tick(number / 50)
        short = pair.open(b"list", end=True)
        pair.step()
        pair.server.wire.send_headers(short, RESPONSE)
        for reply in range(3):
            pair.server.wire.send_message(short, b"reply %d" % reply)
        pair.server.wire.send_message(long, b"%d" % number)
        pair.pump()
        assert pair.client.messages(short)[0] == b"reply 0"
        assert pair.client.messages(long) == [b"%d" % number]
        pair.client.wire.release(short)
        pair.pump()
        pair.server.wire.release(short)
        for end in pair.ends():
            end.consume()
            assert end.wire.failure is None
            end.events.clear()
    pair.server.wire.send_trailers(long, TRAILERS)
    pair.pump()
    pair.finish()
    for end in pair.ends():
        assert_whole(end)


@pytest.mark.slow
def test_twenty_resets_per_second_are_tolerated_indefinitely():
    connection = started_server()
    for count in range(3_000):
        connection.tick(count / 20)
        connection.receive_data(raw.headers(2 * count + 1) + raw.reset(2 * count + 1))
        connection.release(2 * count + 1)
        connection.data_to_send()
    assert connection.failure is None


@pytest.mark.slow
def test_server_resetting_every_stream_trips_no_client_flood_limit():
    """Each call of a client may be reset once: that many are expected."""
    connection = started_client()
    for _ in range(5_000):
        stream_id = connection.open_stream(REQUEST)
        connection.data_to_send()
        connection.receive_data(raw.reset(stream_id, raw.REFUSED_STREAM))
        connection.release(stream_id)
    assert connection.failure is None


@pytest.mark.slow
def test_late_responses_to_cancelled_calls_trip_no_flood_limit():
    """A client that gives up on many calls at once still gets their headers, trailers and resets."""
    connection = started_client()
    for _ in range(100):
        streams = [connection.open_stream(REQUEST) for _ in range(100)]
        for stream_id in streams:
            connection.release(stream_id)
        connection.data_to_send()
        for stream_id in streams:
            connection.receive_data(raw.headers(stream_id, raw.RESPONSE) + raw.data(stream_id, raw.message(b"late")))
            connection.receive_data(raw.headers(stream_id, raw.TRAILERS, end=True))
    assert connection.failure is None
    for _ in range(100):
        streams = [connection.open_stream(REQUEST) for _ in range(100)]
        for stream_id in streams:
            connection.release(stream_id)
        connection.data_to_send()
        for stream_id in streams:
            connection.receive_data(raw.headers(stream_id, raw.RESPONSE))
            connection.receive_data(raw.headers(stream_id, raw.TRAILERS, end=True))
    assert connection.failure is None
    connection.receive_data(raw.headers(1, raw.TRAILERS, end=True) * 2 * LIMITS.control)
    assert connection.failure is not None, "and not for ever"


@pytest.mark.slow
def test_bdp_pings_interleaved_with_data_trip_no_flood_limit():
    """gRPC peers send a PING with each burst of data to measure the line."""
    connection = started_server()
    connection.receive_data(raw.headers(1))
    for _ in range(20_000):
        connection.receive_data(raw.data(1, raw.message(b"x" * 100)) + raw.ping())
        connection.return_credit(1, 105)
        connection.data_to_send()
    assert connection.failure is None


@pytest.mark.slow
@pytest.mark.parametrize("batch", [1, 100, 10_000])
def test_window_updates_for_sent_data_trip_no_flood_limit(batch):
    """A peer may return every message's credit on its own, for the stream and for the connection, however late."""
    connection = started_server()
    connection.receive_data(raw.settings((4, 2**24)) + raw.window_update(0, 2**24) + raw.headers(1) + raw.headers(3))
    for stream_id in (1, 3):
        connection.send_headers(stream_id, RESPONSE)
    for _ in range(30_000 // batch):
        for number in range(batch):
            connection.send_message(1 + number % 2 * 2, b"x")
            connection.data_to_send()
        for number in range(batch):
            connection.receive_data(raw.window_update(1 + number % 2 * 2, 6) + raw.window_update(0, 6))
    assert connection.failure is None


@pytest.mark.slow
def test_hundred_consecutive_empty_end_stream_frames_trip_no_flood_limit():
    """Every stream of a client may end with an empty frame, all of them in a row (PROTOCOL-HTTP2, "EOS")."""
    pair = Pair()
    for _ in range(50):
        streams = [pair.open(b"x") for _ in range(100)]
        pair.pump()
        for stream_id in streams:
            pair.client.wire.send_end(stream_id)
        pair.pump()
        for stream_id in streams:
            pair.answer(stream_id, b"reply")
        pair.pump()
        pair.finish()
        for end in pair.ends():
            assert end.wire.failure is None
            assert_whole(end)


@pytest.mark.slow
def test_half_closes_that_race_early_responses_trip_no_flood_limit():
    """Calls whose handlers do not read: their ends arrive when the streams are gone."""
    pair = Pair()
    for _ in range(100):
        streams = [pair.open(b"x") for _ in range(100)]
        pair.pump()
        for stream_id in streams:
            pair.server.wire.send_trailers(stream_id, TRAILERS_ONLY)
            pair.client.wire.send_end(stream_id)
        answers = pair.server.wire.data_to_send()
        pair.server.release_all()
        pair.server.take(pair.server.wire.receive_data(pair.client.wire.data_to_send()))
        pair.client.take(pair.client.wire.receive_data(answers))
        pair.finish()
        for end in pair.ends():
            assert end.wire.failure is None
            end.events.clear()


@pytest.mark.slow
def test_client_resets_after_early_responses_trip_no_flood_limit():
    """A client that drops its request because the answer is complete may say so with RST_STREAM(NO_ERROR), each time,
    and a server that ended early says it too."""
    for crossing in (False, True):
        pair = Pair()
        for _ in range(3_000):
            stream_id = pair.open(b"x")
            pair.step()
            pair.server.wire.send_trailers(stream_id, TRAILERS_ONLY)
            data = pair.server.wire.data_to_send()
            pair.server.wire.release(stream_id)
            if not crossing:
                data += pair.server.wire.data_to_send()
            pair.client.wire.receive_data(data)
            pair.client.wire.release(stream_id)
            pair.pump()
            pair.server.events.clear()
        for end in pair.ends():
            assert end.wire.failure is None, end.wire.failure
            assert_whole(end)


@pytest.mark.slow
def test_heavy_legitimate_http2_traffic_trips_no_flood_limit():
    """Random busy traffic with the clock standing still: no bucket is refilled, none runs dry."""
    random = Random(9)
    pair = Pair(server=WireSettings(stream_window=65_535, connection_window=65_535))
    calls = 0
    while calls < 3_000:
        while len(pair.client.wire.streams) < 50:
            pair.open(*[bytes(random.choice((1, 10, 5_000)))] * random.randint(0, 3), end=random.random() < 0.5)
            calls += 1
        pair.pump(consume=True)
        pair.client.wire.ping(b"%08d" % calls)
        for stream_id, stream in list(pair.server.wire.streams.items()):
            if stream.send_phase == 0 and random.random() < 0.7:
                pair.answer(stream_id, bytes(random.randint(0, 3_000)))
        pair.pump(consume=True)
        for end in pair.ends():
            for stream_id, stream in list(end.wire.streams.items()):
                if stream.closed or (end is pair.client and stream.receive_phase == 2):
                    end.wire.release(stream_id)
            end.events.clear()
        pair.pump()
        assert pair.client.wire.failure is None
        assert pair.server.wire.failure is None


def cancel_in_batches(*, wait, timeout=None, lagging=False, handlers_end=True):
    """Open 50 calls and reset them ``wait`` seconds later, 12 times. A lagging server reads both together."""
    connection = started_server()
    block = raw.block([*raw.REQUEST, *([("grpc-timeout", timeout)] if timeout else [])])
    for batch in range(12):
        ids = range(100 * batch + 1, 100 * batch + 101, 2)
        connection.tick((batch + lagging) * wait)
        connection.receive_data(b"".join(raw.headers(one, block, end=True) for one in ids))
        connection.tick((batch + 1) * wait)
        connection.receive_data(b"".join(map(raw.reset, ids)))
        if connection.failure is not None:
            break
        for one in list(connection.streams) if handlers_end else ():
            connection.release(one)
        connection.data_to_send()
    return connection.failure


@pytest.mark.parametrize(
    "traffic",
    [
        {"wait": 0.2},
        {"wait": 0.2, "handlers_end": False},
        {"wait": 0.015, "timeout": "20m"},
        {"wait": 0.2, "timeout": "200m", "lagging": True},
    ],
    ids=["cancelled later", "handlers that cannot be cancelled", "short deadline", "read together with the request"],
)
def test_resets_of_calls_that_the_client_has_waited_for_trip_no_flood_limit(traffic):
    assert cancel_in_batches(**traffic) is None


@pytest.mark.parametrize("timeout", [None, "1n", "200m", "1H"])
@pytest.mark.parametrize("handlers_end", [True, False])
def test_rapid_reset_limit_applies_even_to_calls_with_a_grpc_timeout(timeout, handlers_end):
    failure = cancel_in_batches(wait=0.001, timeout=timeout, handlers_end=handlers_end)
    assert "streams were reset (FloodLimits.resets)" in str(failure)


@pytest.mark.slow
@pytest.mark.parametrize("end", ["error", "timeout"])
def test_window_updates_of_calls_that_get_no_data_trip_no_flood_limit(end):
    """grpcio grants credit for a response before it knows that there is none."""
    connection = started_server()
    for batch in range(40):
        ids = range(200 * batch + 1, 200 * batch + 201, 2)
        connection.receive_data(b"".join(raw.headers(one, end=True) + raw.window_update(one, 5) for one in ids))
        connection.tick((batch + 1) * 0.1)
        for one in ids:
            if end == "error":
                connection.send_trailers(one, TRAILERS_ONLY)
            else:
                connection.receive_data(raw.reset(one))
            connection.data_to_send()
            connection.release(one)
        assert connection.failure is None
