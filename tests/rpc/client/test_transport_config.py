"""Each documented field of the transport configuration has its documented default and an effect."""

from datetime import timedelta

import pytest

from orbit_net.client import TransportConfig
from orbit_net.errors import ConfigurationError
from orbit_net.status import Status


def test_transport_config_defaults_match_orbit_documentation():
    config = TransportConfig()
    assert {name: getattr(config, name) for name in TransportConfig.__slots__} == {
        "max_connections_per_endpoint": 10,
        "connect_timeout": 5.0,
        "request_timeout": 30.0,
        "keep_alive_interval": 30.0,
        "keep_alive_timeout": 10.0,
        "max_message_size": 16 * 1024 * 1024,
        "retry_attempts": 3,
        "retry_backoff_initial": 0.1,
        "retry_backoff_multiplier": 2.0,
        "tcp_keepalive": 10.0,
        "http2_adaptive_window": True,
        "max_header_list": 16_384,
    }


def test_transport_config_accepts_seconds_or_timedelta():
    assert TransportConfig(connect_timeout=timedelta(milliseconds=1_500)) == TransportConfig(connect_timeout=1.5)
    assert TransportConfig(tcp_keepalive=timedelta(minutes=1)).tcp_keepalive == 60.0


def test_transport_config_sets_channel_limits_timeout_and_backoff():
    settings = TransportConfig(
        max_message_size=100, connect_timeout=1.5, retry_backoff_initial=0.5, retry_backoff_multiplier=3.0
    ).channel_settings()
    assert (settings.max_receive_message, settings.max_send_message, settings.connect_timeout) == (100, 100, 1.5)
    assert (settings.backoff.initial, settings.backoff.multiplier, settings.backoff.maximum) == (0.5, 3.0, 5.0)
    assert TransportConfig(max_header_list=65_536).channel_settings().max_header_list == 65_536
    assert TransportConfig(retry_backoff_initial=9).channel_settings().backoff.maximum == 9


def test_transport_config_sets_retry_policy_and_attempt_timeout():
    method = TransportConfig(request_timeout=7).service_config().method("/a.B/C")
    assert (method.timeout, method.attempt_timeout) == (None, 7)
    retry = method.retry
    assert retry.attempts == 4
    delays = [min(retry.initial_backoff * retry.backoff_multiplier**n, retry.max_backoff) for n in range(3)]
    assert delays == pytest.approx([0.1, 0.2, 0.4])
    assert {Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED} <= retry.retryable_status_codes
    assert not {Status.INVALID_ARGUMENT, Status.NOT_FOUND, Status.PERMISSION_DENIED} & retry.retryable_status_codes


def test_retry_attempts_can_be_zero_or_exceed_the_grpc_cap_of_five():
    assert TransportConfig(retry_attempts=0).service_config().method("/a.B/C").retry is None
    many = TransportConfig(retry_attempts=50)
    assert many.service_config().method("/a.B/C").retry.max_attempts == 51
    assert many.channel_settings().retry.max_attempts == 51
    assert TransportConfig(retry_attempts=1).channel_settings().retry.max_attempts == 5


@pytest.mark.parametrize(
    "wrong",
    [
        {"max_connections_per_endpoint": 0},
        {"connect_timeout": 0},
        {"connect_timeout": None},
        {"connect_timeout": "5s"},
        {"request_timeout": timedelta(seconds=-1)},
        {"request_timeout": float("nan")},
        {"keep_alive_interval": 0},
        {"keep_alive_timeout": True},
        {"max_message_size": 0},
        {"max_message_size": 1.5},
        {"retry_attempts": -1},
        {"retry_backoff_initial": float("inf")},
        {"retry_backoff_multiplier": 0.5},
        {"retry_backoff_multiplier": "2"},
        {"tcp_keepalive": -1},
    ],
)
def test_invalid_transport_config_field_is_rejected_by_name(wrong):
    [name] = wrong
    with pytest.raises(ConfigurationError, match=rf"TransportConfig\.{name} is .*; it must be "):
        TransportConfig(**wrong)


def test_transport_config_sets_or_disables_keepalive_and_adaptive_window():
    settings = TransportConfig(keep_alive_interval=40, keep_alive_timeout=4, tcp_keepalive=5).channel_settings()
    upkeep = settings.upkeep()
    assert (upkeep.keepalive.time, upkeep.keepalive.timeout, upkeep.keepalive.tcp_time) == (40, 4, 5)
    assert upkeep.adaptive_window
    off = TransportConfig(
        keep_alive_interval=None, keep_alive_timeout=None, tcp_keepalive=None, http2_adaptive_window=False
    ).channel_settings()
    assert (off.keepalive.time, off.keepalive.timeout, off.keepalive.tcp_time) == (None, 20, None)
    assert not off.upkeep().adaptive_window
