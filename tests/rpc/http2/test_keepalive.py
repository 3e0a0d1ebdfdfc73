"""Keepalive and ping strikes on a virtual clock (gRFC A8, A9)."""

import pytest

from orbit_net._rpc.http2 import H2Connection, KeepaliveSettings, ServerKeepaliveSettings
from orbit_net._rpc.http2.keepalive import MAX_STRIKES, Keepalive, KeepaliveAction, PingStrikes
from orbit_net.errors import ConfigurationError, RemoteProtocolError
from support import rawframes as raw
from support.wirepair import RESPONSE

NEVER = float("inf")
HOUR = 3_600.0
NOTHING, PING, CLOSE = KeepaliveAction.NOTHING, KeepaliveAction.PING, KeepaliveAction.CLOSE


def test_client_keepalive_is_off_by_default():
    """Off; 20 s for the answer; only with calls (gRFC A8)."""
    settings = KeepaliveSettings()
    assert (settings.time, settings.timeout, settings.permit_without_calls) == (None, 20.0, False)
    assert settings.interval == NEVER


def test_server_keepalive_defaults_to_two_hours():
    """Two hours and 20 s (gRFC A9); five minutes between pings, calls or not as the client's (A8)."""
    settings = ServerKeepaliveSettings()
    assert (settings.time, settings.timeout) == (2 * HOUR, 20.0)
    assert (settings.min_ping_interval, settings.permit_without_calls) == (None, None)  # the services decide
    assert ServerKeepaliveSettings(time=None).interval == NEVER


@pytest.mark.parametrize(("asked", "got"), [(0.5, 10.0), (10.0, 10.0), (10.5, 10.5)])
def test_client_keepalive_time_is_raised_to_ten_seconds(asked, got):
    """A smaller time is raised to 10 s (gRFC A8)."""
    assert KeepaliveSettings(time=asked).interval == got


@pytest.mark.parametrize("kind", [KeepaliveSettings, ServerKeepaliveSettings])
@pytest.mark.parametrize("name", ["time", "timeout", "tcp_time"])
@pytest.mark.parametrize("value", [0, -1.0, float("nan")])
def test_keepalive_times_must_be_positive(kind, name, value):
    with pytest.raises(ConfigurationError, match=rf"Settings\.{name} is {value}"):
        kind(**{name: value})


def test_min_ping_interval_may_be_zero_but_not_negative():
    assert ServerKeepaliveSettings(min_ping_interval=0).min_ping_interval == 0
    with pytest.raises(ConfigurationError, match="min_ping_interval is -1"):
        ServerKeepaliveSettings(min_ping_interval=-1)


def test_keepalive_pings_after_silence_and_closes_after_the_timeout():
    keepalive = Keepalive(30.0, 20.0, without_calls=False)
    assert keepalive.due(100.0, calls=True) == 130.0
    assert keepalive.act(129.9, 100.0, calls=True) is NOTHING
    assert keepalive.act(130.0, 100.0, calls=True) is PING
    assert keepalive.due(100.0, calls=True) == 150.0
    assert keepalive.act(149.9, 100.0, calls=True) is NOTHING
    assert keepalive.act(150.0, 100.0, calls=True) is CLOSE


def test_any_received_byte_satisfies_a_keepalive_ping():
    keepalive = Keepalive(30.0, 20.0, without_calls=False)
    assert keepalive.act(130.0, 100.0, calls=True) is PING
    assert keepalive.due(131.0, calls=True) == 161.0
    assert keepalive.act(150.0, 131.0, calls=True) is NOTHING
    assert keepalive.act(161.0, 131.0, calls=True) is PING
    assert keepalive.act(181.0, 131.0, calls=True) is CLOSE


def test_read_at_the_same_clock_tick_satisfies_a_keepalive_ping():
    """A clock may tick seldom, and a peer on the same machine be quicker than it: that is an answer too."""
    keepalive = Keepalive(30.0, 20.0, without_calls=False)
    assert keepalive.act(130.0, 100.0, calls=True) is PING
    assert keepalive.due(130.0, calls=True) == 160.0
    assert keepalive.act(150.0, 130.0, calls=True) is NOTHING
    assert keepalive.act(160.0, 130.0, calls=True) is PING


def test_busy_connection_gets_no_keepalive_ping():
    keepalive = Keepalive(10.0, 20.0, without_calls=False)
    assert {keepalive.act(now, now - 9.9, calls=True) for now in range(10, 1_000)} == {NOTHING}


def test_no_ping_without_calls_unless_permitted():
    """Without calls the clock stands; with the first call a ping that is overdue is sent at once."""
    keepalive = Keepalive(10.0, 20.0, without_calls=False)
    assert keepalive.due(0.0, calls=False) == NEVER
    assert keepalive.act(HOUR, 0.0, calls=False) is NOTHING
    assert keepalive.act(HOUR, 0.0, calls=True) is PING
    assert Keepalive(10.0, 20.0, without_calls=True).act(10.0, 0.0, calls=False) is PING


def test_outstanding_keepalive_ping_times_out_even_after_calls_end():
    keepalive = Keepalive(10.0, 20.0, without_calls=False)
    assert keepalive.act(10.0, 0.0, calls=True) is PING
    assert keepalive.act(30.0, 0.0, calls=False) is CLOSE


def test_disabled_keepalive_never_pings():
    keepalive = Keepalive(KeepaliveSettings().interval, 20.0, without_calls=True)
    assert keepalive.due(0.0, calls=True) == NEVER
    assert keepalive.act(1e12, 0.0, calls=True) is NOTHING


# --- strikes ---------------------------------------------------------------------------------------


def borne(strikes, interval, *, calls, answered=False):
    """Return how many pings, ``interval`` seconds apart, are borne; at most 1,000."""
    for count in range(1_000):
        try:
            strikes.ping(count * interval, calls=calls, answered=answered)
        except RemoteProtocolError:
            return count
    return 1_000


@pytest.mark.parametrize(
    ("interval", "calls", "count"),
    [
        (0.0, True, 1 + MAX_STRIKES),
        (299.9, True, 1 + MAX_STRIKES),
        (300.0, True, 1_000),
        (300.0, False, 1 + MAX_STRIKES),
        (7_199.0, False, 1 + MAX_STRIKES),
        (7_200.0, False, 1_000),
    ],
)
def test_third_ping_strike_ends_the_connection(interval, calls, count):
    """Pings sooner than five minutes, or two hours without calls, are strikes; the third ends the connection."""
    assert borne(PingStrikes(ServerKeepaliveSettings()), interval, calls=calls) == count


def test_permit_without_calls_applies_min_ping_interval_when_idle():
    settings = ServerKeepaliveSettings(permit_without_calls=True, min_ping_interval=10)
    assert borne(PingStrikes(settings), 10.0, calls=False) == 1_000
    assert borne(PingStrikes(settings), 9.0, calls=False) == 3


def test_ping_after_a_response_clears_ping_strikes():
    strikes = PingStrikes(ServerKeepaliveSettings())
    assert borne(strikes, 0.001, calls=True, answered=True) == 1_000
    for now in (1.0, 1.1):
        strikes.ping(now, calls=True, answered=False)
    assert strikes.strikes == 2
    strikes.ping(1.2, calls=True, answered=True)
    assert strikes.strikes == 0


# --- in the wire -----------------------------------------------------------------------------------


def strict_server():
    """Return a server that judges pings, after the hello of a client."""
    server = H2Connection(client=False, strikes=PingStrikes(ServerKeepaliveSettings()))
    server.tick(0.0)
    server.receive_data(raw.PREFACE + raw.settings() + raw.settings(ack=True))
    server.data_to_send()
    return server


def test_excess_pings_get_goaway_enhance_your_calm_too_many_pings():
    server = strict_server()
    server.receive_data(raw.headers(1) + 3 * raw.ping())
    assert server.failure is None
    server.receive_data(raw.ping())
    assert raw.goaways(server.data_to_send()) == [(1, raw.ENHANCE_YOUR_CALM, b"too_many_pings")]


def test_ping_acks_are_not_ping_strikes():
    server = strict_server()
    for number in range(100):
        server.ping(b"%08d" % number)
        server.receive_data(raw.ping(b"%08d" % number, ack=True))
    assert server.failure is None


@pytest.mark.parametrize("what", ["headers", "data", "trailers"])
def test_sending_headers_data_or_trailers_resets_ping_strikes(what):
    """Bandwidth probes of a client follow what we send it; a thousand of them do no harm (grpc-go, grpc core)."""
    server = strict_server()
    for number in range(300):
        stream_id = 2 * number + 1
        server.receive_data(raw.headers(stream_id, end=True))
        if what != "headers":
            server.send_headers(stream_id, RESPONSE)
            server.data_to_send()
            server.receive_data(raw.ping())
        if what == "headers":
            server.send_headers(stream_id, RESPONSE)
        elif what == "data":
            server.send_message(stream_id, b"x")
        else:
            server.send_trailers(stream_id, RESPONSE)
        server.data_to_send()
        server.receive_data(raw.ping())
        server.reset_stream(stream_id, raw.CANCEL)
        server.release(stream_id)
    assert server.failure is None


def test_received_data_does_not_reset_ping_strikes():
    """Only what the server sends can be measured by the client."""
    server = strict_server()
    server.receive_data(raw.headers(1))
    for _ in range(4):
        server.receive_data(raw.data(1, raw.message(b"x")) + raw.ping())
    assert server.failure is not None
