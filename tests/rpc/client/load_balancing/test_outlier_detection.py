"""Outlier detection (gRFC A50): ejection rules, times and limits, without I/O."""

from random import Random
from types import SimpleNamespace

import pytest

from orbit_net._rpc.client.balancer.backend import Backend
from orbit_net._rpc.client.balancer.config import FailurePercentage, OutlierDetection, SuccessRate
from orbit_net._rpc.client.balancer.outlier_detection import Outliers
from orbit_net._rpc.http2 import HeaderBlock
from orbit_net.client import ResolvedEndpoint
from orbit_net.errors import ConfigurationError
from orbit_net.net import TcpAddress

pytestmark = pytest.mark.once

HOSTS = [f"h{number}" for number in range(10)]


def outliers(**options):
    """Return a detector of ten hosts."""
    found = Outliers(OutlierDetection(**options))
    found.keep(HOSTS)
    return found


def traffic(found, *, bad=(), calls=100, failed=90, ok=0):
    """Let each host answer; ``failed`` of a hundred calls fail on the bad ones, ``ok`` on the others."""
    for host, record in found.records.items():
        wrong = calls * (failed if host in bad else ok) // 100
        for number in range(calls):
            record.count(ok=number >= wrong)


def test_success_rate_outlier_is_ejected_twice_as_long_the_second_time():
    found, random = outliers(), Random(1)
    traffic(found, bad=["h3"])
    assert found.sweep(10.0, random) == ["h3"]
    assert found.is_ejected("h3")
    assert found.sweep(20.0, random) == []
    assert found.sweep(39.9, random) == []
    assert found.sweep(40.0, random) == ["h3"]
    assert not found.ejected
    traffic(found, bad=["h3"])
    assert found.sweep(50.0, random) == ["h3"]
    assert found.sweep(100.0, random) == []
    assert found.sweep(110.0, random) == ["h3"]


def test_outlier_sweep_reports_rule_and_reason_for_a_skipped_ejection():
    random = Random(1)
    for options, why in (
        ({}, [None]),
        ({"success_rate": SuccessRate(enforcement=0)}, ["enforcement"]),
        ({"max_ejected_percent": 0}, ["limit"]),
    ):
        found = outliers(**options)
        traffic(found, bad=["h3"])
        found.sweep(10.0, random)
        assert [(record, rule) for record, rule, _ in found.found] == [(found.records["h3"], "success_rate")]
        assert [spared for *_, spared in found.found] == why
        found.sweep(20.0, random)
        assert found.found == []


def test_ejection_multiplier_decays_to_zero_over_healthy_sweeps():
    found, random = outliers(), Random(1)
    traffic(found, bad=["h3"])
    found.sweep(10.0, random)
    found.sweep(40.0, random)
    assert found.records["h3"].multiplier == 1
    traffic(found)
    found.sweep(50.0, random)
    assert found.records["h3"].multiplier == 0
    found.sweep(60.0, random)
    assert found.records["h3"].multiplier == 0, "it never goes below zero"


def test_ejection_time_is_capped_at_max_ejection():
    found, random = outliers(max_ejection=45.0), Random(1)
    now = 0.0
    for _ in range(3):
        traffic(found, bad=["h3"])
        found.sweep(now, random)
        assert found.is_ejected("h3")
        now += 45.0
        found.sweep(now, random)
        assert not found.is_ejected("h3")


def test_ejections_do_not_exceed_max_ejected_percent():
    found = outliers(failure_percentage=FailurePercentage(), success_rate=None)
    traffic(found, bad=["h3", "h4"])
    assert found.sweep(10.0, Random(1)) == ["h3"]
    traffic(found, bad=["h4"])
    assert found.sweep(20.0, Random(1)) == []
    half = outliers(failure_percentage=FailurePercentage(), success_rate=None, max_ejected_percent=50)
    traffic(half, bad=HOSTS[:8])
    assert half.sweep(10.0, Random(1)) == HOSTS[:5]
    none = outliers(max_ejected_percent=0)
    traffic(none, bad=["h3"])
    assert none.sweep(10.0, Random(1)) == []


def test_no_host_is_ejected_below_minimum_request_volume_or_host_count():
    found = outliers()
    traffic(found, bad=["h3"], calls=99, failed=90)
    assert found.sweep(10.0, Random(1)) == []
    few = Outliers(OutlierDetection())
    few.keep(HOSTS[:4])
    traffic(few, bad=["h3"])
    assert few.sweep(10.0, Random(1)) == []


def test_outlier_call_counts_are_reset_at_each_sweep():
    found = outliers()
    for now in (10.0, 20.0):
        traffic(found, bad=["h3"], calls=60)
        assert found.sweep(now, Random(1)) == []


def test_equally_failing_hosts_are_ejected_only_by_failure_percentage():
    found = outliers()
    traffic(found, ok=90)
    assert found.sweep(10.0, Random(1)) == []
    found = outliers(failure_percentage=FailurePercentage(threshold=85))
    traffic(found, ok=90)
    assert len(found.sweep(10.0, Random(1))) == 1
    found = outliers(failure_percentage=FailurePercentage(threshold=90))
    traffic(found, ok=90)
    assert found.sweep(10.0, Random(1)) == [], "the threshold itself is allowed"


@pytest.mark.slow
def test_enforcement_percentage_is_the_probability_of_ejection():
    ejected = 0
    for seed in range(500):
        found = outliers(success_rate=SuccessRate(enforcement=30))
        traffic(found, bad=["h3"])
        ejected += bool(found.sweep(10.0, Random(seed)))
    assert 110 < ejected < 190
    never = outliers(success_rate=SuccessRate(enforcement=0))
    traffic(never, bad=["h3"])
    assert never.sweep(10.0, Random(1)) == []


def test_ejection_survives_address_updates_unless_the_host_is_removed():
    found = outliers()
    traffic(found, bad=["h3"])
    found.sweep(10.0, Random(1))
    found.keep(HOSTS[1:])
    assert found.is_ejected("h3")
    found.keep(HOSTS[:3])
    found.keep(HOSTS)
    assert not found.is_ejected("h3")
    assert not found.is_ejected("unknown")


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"interval": 0}, "interval is 0; it must be above 0 seconds"),
        ({"max_ejected_percent": 101}, "max_ejected_percent is 101; it must be an integer from 0 to 100"),
        ({"child": OutlierDetection()}, "child is .* any other balancing policy"),
    ],
)
def test_invalid_outlier_detection_settings_are_rejected_by_name_and_value(options, text):
    with pytest.raises(ConfigurationError, match=text):
        OutlierDetection(**options)
    with pytest.raises(ConfigurationError, match=r"FailurePercentage\.threshold is -1"):
        FailurePercentage(threshold=-1)


@pytest.mark.parametrize(
    ("headers", "trailers", "ok"),
    [
        ([], [(b"grpc-status", b"0")], True),
        ([], [(b"grpc-status", b"14")], False),
        ([], [(b"x", b"y")], False),
        ([(b"grpc-status", b"0")], None, False),
        ([(b"grpc-status", b"13")], None, False),
        ([], None, False),
    ],
)
def test_outlier_detection_counts_only_ok_in_trailers_as_success(headers, trailers, ok):
    counted = []
    backend = Backend("key", ResolvedEndpoint(addresses=(TcpAddress("10.0.0.1", 1),)), None, None)
    backend.record = SimpleNamespace(count=lambda *, ok: counted.append(ok))
    block = HeaderBlock([(b":status", b"200"), (b"content-type", b"application/grpc"), *headers], 0)
    end = None if trailers is None else HeaderBlock(trailers, 0)
    backend.released(SimpleNamespace(headers=block, trailers=end, ended=True, failure=None))
    assert counted == [ok]
