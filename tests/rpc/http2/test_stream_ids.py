"""The ids of streams rise, and what a client passes over stays closed (RFC 9113 §5.1.1)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._rpc.http2 import Connection
from support import rawframes as raw
from support.wirepair import TRAILERS_ONLY


@pytest.mark.slow
@given(st.lists(st.integers(0, 40).map(lambda number: 2 * number + 1), min_size=1, max_size=25))
def test_a_stream_id_must_rise(numbers):
    """RFC 9113 §5.1.1: an id that was passed over is a connection error; one that was used may still get trailers."""
    connection = Connection(client=False)
    connection.receive_data(raw.PREFACE + raw.settings())
    used = set()
    for number in numbers:
        passed_over = number < max(used, default=0) and number not in used
        events = connection.receive_data(raw.headers(number, end=True))
        if passed_over:
            assert str(connection.failure) == f"HEADERS on stream {number}, whose ID the client had skipped"
            assert connection.failure.error_code == raw.PROTOCOL_ERROR
            return
        assert connection.failure is None
        assert bool(events) == (number not in used)
        used.add(number)
        connection.reset_stream(number, raw.CANCEL)
        connection.release(number)


def test_gaps_in_the_ids_are_forgotten_some_time():
    """A client that leaves a gap before each stream makes us remember a few of them."""
    connection = Connection(client=False)
    connection.receive_data(raw.PREFACE + raw.settings())
    for number in range(1, 4_001, 4):
        connection.receive_data(raw.headers(number, end=True))
        connection.send_trailers(number, TRAILERS_ONLY)
        connection.data_to_send()
        connection.release(number)
    connection.receive_data(raw.headers(3))
    assert connection.failure is None
    assert len(connection._receiver._skipped) == 64
    connection.receive_data(raw.headers(3_995))
    assert connection.failure is not None
