"""A header list above our limit ends its own call and nothing else, up to a hard bound (RFC 9113 §10.5.1)."""

import hpack
import pytest

from orbit_net._rpc.http2 import WireSettings
from orbit_net._rpc.http2.events import HeadersReceived, StreamFailed, TrailersReceived
from orbit_net._rpc.http2.hpack import list_size
from orbit_net.status import Status
from support import rawframes as raw
from support.wirechecks import assert_one_failure
from support.wirepair import REQUEST, TRAILERS_ONLY, Pair, started_client, started_server

LIMIT = WireSettings().max_header_list
BOUND = WireSettings().max_header_block
FRAME = 16_384


def sized(fields, size):
    """Return ``fields`` with one more that make a list of exactly ``size`` bytes."""
    raw_fields = [(name.encode(), value.encode()) for name, value in fields]
    rest = size - list_size(raw_fields) - 32 - len("x-long")
    return [*fields, ("x-long", "y" * rest)]


def headers(stream_id, block, *, end=False):
    """Return a block as HEADERS and as many CONTINUATION frames as it takes."""
    pieces = [block[at : at + FRAME] for at in range(0, len(block), FRAME)]
    frames = [raw.headers(stream_id, pieces[0], end=end, flags=0 if len(pieces) > 1 else raw.END_HEADERS)]
    for number, piece in enumerate(pieces[1:], 2):
        last = number == len(pieces)
        frames.append(raw.frame(raw.CONTINUATION, raw.END_HEADERS if last else 0, stream_id, piece))
    return b"".join(frames)


def client_with_calls(number):
    """Return a client with so many calls open, their first frames sent."""
    connection = started_client()
    for _ in range(number):
        connection.open_stream(REQUEST)
    connection.data_to_send()
    return connection


@pytest.mark.parametrize("trailers", [False, True], ids=["headers", "trailers"])
@pytest.mark.parametrize("size", [LIMIT - 1, LIMIT, LIMIT + 1, 2 * LIMIT, 2 * LIMIT + 1, 5 * LIMIT, BOUND])
def test_oversized_response_header_list_fails_only_its_stream(size, trailers):
    connection = client_with_calls(2)
    if trailers:
        connection.receive_data(raw.headers(1, raw.RESPONSE))
    fields = raw.TRAILERS if trailers else raw.RESPONSE
    events = connection.receive_data(headers(1, raw.block(sized(fields, size)), end=trailers))
    if size <= LIMIT:
        assert [type(event) for event in events] == [TrailersReceived if trailers else HeadersReceived]
        assert events[0].block.size == size
    else:
        [event] = events
        assert isinstance(event, StreamFailed)
        assert (event.status, event.reset) == (Status.RESOURCE_EXHAUSTED, True)
        assert str(size) in event.reason
        assert str(LIMIT) in event.reason
        assert raw.resets(connection.data_to_send()) == [(1, raw.CANCEL)]
    [event] = connection.receive_data(raw.headers(3, raw.RESPONSE + raw.TRAILERS, end=True))
    assert isinstance(event, TrailersReceived)
    assert connection.failure is None


@pytest.mark.parametrize("size", [LIMIT, LIMIT + 1, 2 * LIMIT + 1, BOUND])
def test_oversized_request_header_list_is_delivered_so_it_can_get_a_status(size):
    connection = started_server()
    events = connection.receive_data(raw.headers(1) + headers(3, raw.block(sized(raw.REQUEST, size)), end=True))
    assert [event.block.size for event in events if isinstance(event, HeadersReceived)][1] == size
    for stream_id in (1, 3):
        connection.send_trailers(stream_id, TRAILERS_ONLY)
    assert [kind for kind, *_ in raw.split(connection.data_to_send())] == [raw.HEADERS] * 2
    assert connection.failure is None


@pytest.mark.parametrize("size", [LIMIT, LIMIT + 1, BOUND])
def test_request_trailers_above_the_limit_end_their_stream(size):
    """The client learns that it said too much, and its other calls do not notice."""
    connection = started_server()
    connection.receive_data(raw.headers(1) + raw.headers(3))
    events = connection.receive_data(headers(1, raw.block(sized([("a", "b")], size)), end=True))
    if size <= LIMIT:
        assert [type(event).__name__ for event in events] == ["StreamEnded"]
    else:
        assert [(event.status, event.stream_id) for event in events] == [(Status.RESOURCE_EXHAUSTED, 1)]
        assert raw.resets(connection.data_to_send()) == [(1, raw.ENHANCE_YOUR_CALM)]
    assert connection.failure is None
    assert not connection.streams[3].closed


@pytest.mark.parametrize("make", [started_server, lambda: client_with_calls(1)], ids=["server", "client"])
def test_header_block_over_the_hard_bound_ends_the_connection(make):
    fields = raw.RESPONSE if make is not started_server else raw.REQUEST
    for block in (raw.block(sized(fields, BOUND + 1)), bytes(BOUND + 1)):
        connection = make()
        events = connection.receive_data(headers(1, block))
        assert_one_failure(connection, events)
        assert connection.failure.error_code == raw.ENHANCE_YOUR_CALM


@pytest.mark.slow
@pytest.mark.parametrize("side", ["client", "server"])
def test_hpack_table_stays_in_sync_after_an_oversized_header_list(side):
    encoder = hpack.Encoder()
    fields = raw.RESPONSE if side == "client" else raw.REQUEST
    connection = client_with_calls(40) if side == "client" else started_server()
    for number in range(20):
        # Literals that enter no table, around one that does.
        large, kept = [(f"x-{at}", "z" * 1_000, True) for at in range(20 + number)], ("x-kept", f"value {number}")
        first = encoder.encode([*fields, *large, kept], huffman=number % 2 == 1)
        second = encoder.encode([*fields, kept])
        assert len(second) < 20
        connection.receive_data(headers(4 * number + 1, first))
        [event] = connection.receive_data(headers(4 * number + 3, second))
        assert event.block.get(b"x-kept") == b"value %d" % number
        for stream_id in (4 * number + 1, 4 * number + 3):
            connection.reset_stream(stream_id, raw.CANCEL)
            connection.release(stream_id)
        connection.data_to_send()
    assert connection.failure is None


def test_repeated_oversized_response_headers_do_not_count_as_a_flood():
    connection = started_client()
    block = raw.block(sized([*raw.RESPONSE, *raw.TRAILERS], LIMIT + 1))
    for _ in range(1_000):
        stream_id = connection.open_stream(REQUEST)
        [event] = connection.receive_data(headers(stream_id, block, end=True))
        assert event.status is Status.RESOURCE_EXHAUSTED
        connection.release(stream_id)
        connection.data_to_send()
    assert connection.failure is None


@pytest.mark.parametrize("ended", [False, True], ids=["open", "closed"])
def test_client_counts_repeated_trailers_on_one_stream_as_a_flood(ended):
    connection = client_with_calls(1)
    if ended:
        connection.send_end(1)
        connection.data_to_send()
    connection.receive_data(raw.headers(1, raw.RESPONSE + raw.TRAILERS, end=True))
    for _ in range(connection.guard.limits.control + 10):
        connection.receive_data(raw.headers(1, raw.TRAILERS, end=True))
        connection.data_to_send()
    assert connection.failure is not None


def test_http2_header_block_limit_is_twice_the_list_limit_and_at_least_128_kib():
    assert [WireSettings(max_header_list=size).max_header_block for size in (1_024, 65_536, 65_537, 2**20)] == [
        131_072,
        131_072,
        131_074,
        2**21,
    ]


@pytest.mark.parametrize("extra", [-1, 0, 1])
def test_sent_header_list_may_equal_but_not_exceed_the_peers_limit(extra):
    """SETTINGS_MAX_HEADER_LIST_SIZE is the largest list that is still accepted (RFC 9113 §6.5.2)."""
    pair = Pair(server=WireSettings(max_header_list=2_000))
    value = b"v" * (2_000 + extra - REQUEST.size - 32 - 1)
    if extra > 0:
        with pytest.raises(Exception, match=r"2001 bytes.* 2000"):
            pair.open(extra=[(b"x", value)])
        return
    stream_id = pair.open(extra=[(b"x", value)])
    pair.pump()
    [event] = pair.server.of(HeadersReceived, stream_id)
    assert event.block.size == 2_000 + extra
