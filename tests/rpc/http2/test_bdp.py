"""Bandwidth-delay product estimation on simulated links, and the resulting window growth."""

import pytest

from orbit_net._rpc.http2.bdp import MOST_WINDOW, BandwidthEstimator
from orbit_net._rpc.http2.events import SettingsReceived
from support import rawframes as raw
from support.wirepair import Pair, started_server

WINDOW = 262_144


def run(estimator, *, bandwidth, delay, seconds, chunk=16_384):
    """Send through a line with the window that the estimator asks for; return the final rate and the pings sent."""
    now, arrived, pings, answer_at = 0.0, 0.0, 0, None
    while now < seconds:
        rate = min(bandwidth, estimator.window / delay)
        now += chunk / rate
        arrived += chunk
        if answer_at is not None and now >= answer_at:
            answer_at = None
            estimator.answered(now)
        if estimator.received(chunk, now):
            assert answer_at is None, "two pings under way"
            pings += 1
            answer_at = now + delay
    return min(bandwidth, estimator.window / delay), pings


@pytest.mark.parametrize(("bandwidth", "delay"), [(100e6, 0.1), (1e9, 0.01), (20e6, 0.3), (125e6, 0.04)])
def test_bdp_window_grows_to_saturate_a_high_latency_link(bandwidth, delay):
    estimator = BandwidthEstimator(WINDOW)
    assert WINDOW / delay < bandwidth, "the line must not be full from the start"
    rate, _ = run(estimator, bandwidth=bandwidth, delay=delay, seconds=20 * delay)
    assert rate == bandwidth
    assert estimator.window <= MOST_WINDOW


def test_bdp_window_does_not_grow_on_a_low_latency_link():
    estimator = BandwidthEstimator(WINDOW)
    run(estimator, bandwidth=10e6, delay=0.001, seconds=2.0)
    assert estimator.window == WINDOW


def test_bdp_window_and_probes_stop_at_16_mib():
    estimator = BandwidthEstimator(WINDOW)
    run(estimator, bandwidth=1e9, delay=1.0, seconds=20.0)
    assert estimator.window == 16 * 1_048_576
    assert not estimator.received(2**30, 99.0)


def test_first_bdp_ping_is_sent_after_64_kib_of_data():
    estimator = BandwidthEstimator(WINDOW)
    assert not any(estimator.received(1_000, number / 10) for number in range(65))
    assert estimator.received(1_000, 6.5)
    assert not estimator.received(2**20, 6.6)


def test_unsolicited_ping_ack_yields_no_bdp_estimate():
    assert BandwidthEstimator(WINDOW).answered(1.0) is None


@pytest.mark.slow
def test_growing_windows_sends_settings_and_connection_window_update():
    server = started_server()
    server.receive_data(raw.headers(1))
    server.grow_windows(8_388_608)
    sent = server.data_to_send()
    [(_, _, _, payload)] = raw.of_kind(sent, raw.SETTINGS)
    assert payload == b"\0\4" + (8_388_608).to_bytes(4, "big")
    assert raw.increments(sent, 0) == 8_388_608 - server.settings.connection_window
    for _ in range(300):
        server.receive_data(raw.data(1, bytes(16_384)))
    assert server.failure is None
    server.receive_data(raw.settings(ack=True))
    assert server.failure is None


def test_smaller_bdp_estimate_does_not_shrink_the_window():
    server = started_server()
    server.grow_windows(100_000)
    assert server.data_to_send() == b""
    assert server.state.stream_window == server.settings.stream_window


def test_settings_acks_for_window_growth_are_expected_and_accepted():
    pair = Pair()
    for size in (1_000_000, 2_000_000, 5_000_000):
        pair.server.wire.grow_windows(size)
        pair.pump()
    assert [type(event) for event in pair.client.events].count(SettingsReceived) == 4
    assert pair.server.wire.state.settings_due == 0
    assert pair.server.wire.failure is None
    assert pair.client.wire.peer.initial_window == 5_000_000
