"""Validation of durations and counts in all settings and calls."""

import importlib
import math
import pkgutil
from dataclasses import MISSING, fields, is_dataclass
from datetime import timedelta
from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

import orbit_net
from orbit_net._base.validation import duration, number, timeout_of, whole
from orbit_net.client import Channel, ChannelSettings, ConnectionPool, RetryPolicy
from orbit_net.errors import ConfigurationError
from orbit_net.interceptors import DefaultDeadline
from orbit_net.model import NodeId
from orbit_net.orca import LoadMetrics, OrcaService
from orbit_net.raft import GrpcRaftTransport, RaftConfig
from orbit_net.status import Status

NO_TIME = st.one_of(
    st.text(),
    st.binary(),
    st.booleans(),
    st.complex_numbers(),
    st.lists(st.floats()),
    st.just(math.nan),
    st.just(10**400),
    st.just(10**5_000),
    st.just(object()),
)
TIMES = st.one_of(
    st.floats(min_value=1e-6, max_value=1e9),
    st.integers(min_value=1, max_value=10**9),
    st.fractions(min_value=Fraction(1, 1000), max_value=1000),
    st.timedeltas(min_value=timedelta(microseconds=1), max_value=timedelta(days=10_000)),
)
NUMBERS = {
    "backoff_multiplier",
    "control_per_second",
    "error_penalty",
    "jitter",
    "multiplier",
    "rate",
    "resets_per_second",
    "retry_backoff_multiplier",
    "token_ratio",
    "weight",
}
"""The floats of settings that are no times."""
SETTINGS = ("Config", "Limits", "Policy", "Settings", "Throttling", "Detection", "RoundRobin", "PickFirst", "Prepare")


def settings_classes():
    """Yield every dataclass of the package that a user fills with settings."""
    seen = set()
    for module in pkgutil.walk_packages(orbit_net.__path__, "orbit_net."):
        # The keys of a node are checked by their own table (tests/orbit_node/node/configuration/test_config_keys.py).
        others = any(name in module.name for name in (".compiler", ".node", ".postgres", ".telemetry"))
        if others or ".proto" in module.name or module.name.endswith("__main__"):
            continue
        for thing in vars(importlib.import_module(module.name)).values():
            public = isinstance(thing, type) and is_dataclass(thing) and thing.__name__.endswith(SETTINGS)
            if public and thing.__module__.startswith("orbit_net") and thing not in seen:
                seen.add(thing)
                yield thing


def times():
    """Yield ``(class, field)`` of every time in settings."""
    for kind in settings_classes():
        for field in fields(kind):
            if str(field.type) in ("Seconds", "OptionalSeconds", "WholeSeconds", "float | timedelta"):
                yield pytest.param(kind, field, id=f"{kind.__name__}.{field.name}")


TIME_FIELDS = list(times())
REQUIRED = {
    "RetryPolicy": {
        "max_attempts": 2,
        "initial_backoff": 60.0,
        "max_backoff": 60.0,
        "backoff_multiplier": 2.0,
        "retryable_status_codes": {Status.UNAVAILABLE},
    },
    "HedgingPolicy": {"max_attempts": 2},
    "Prepare": {"transaction_id": None, "operations": ()},
}


def made(kind, **given):
    """Make settings of a class, with what it needs."""
    return kind(**REQUIRED.get(kind.__name__, {}) | given)


def seconds(value):
    """Return the seconds of a time."""
    return value.total_seconds() if isinstance(value, timedelta) else float(value)


def shown(value):
    """Return what an error shows of a value: its beginning, if it is long."""
    if isinstance(value, int) and value > 10**4_000:
        return "<int that cannot be printed>"
    text = repr(value)
    return text if len(text) <= 100 else f"{text[:100]}…"


def test_every_duration_field_of_the_settings_classes_is_typed_for_timedelta():
    floats = {
        f"{kind.__name__}.{field.name}"
        for kind in settings_classes()
        for field in fields(kind)
        if "float" in str(field.type) and "timedelta" not in str(field.type) and field.name not in NUMBERS
    }
    assert floats == set()
    assert len(TIME_FIELDS) > 45


@pytest.mark.parametrize(("kind", "field"), TIME_FIELDS)
def test_duration_setting_converts_a_timedelta_to_seconds(kind, field):
    default = 60.0 if field.default in (MISSING, None) else field.default
    settings = made(kind, **{field.name: timedelta(seconds=default)})
    assert getattr(settings, field.name) == default
    assert type(getattr(settings, field.name)) is (int if str(field.type) == "WholeSeconds" else float)
    assert settings == made(kind, **{field.name: default})


@pytest.mark.parametrize(("kind", "field"), TIME_FIELDS)
@pytest.mark.parametrize("value", [math.nan, -1, -math.inf, "1", b"1", True, timedelta(seconds=-1), [1.0]])
def test_invalid_duration_setting_is_rejected_with_its_name_and_value(kind, field, value):
    with pytest.raises(ConfigurationError) as caught:
        made(kind, **{field.name: value})
    text = str(caught.value)
    assert f"{kind.__name__}.{field.name} is {value!r}; it must be " in text
    assert "seconds" in text
    assert "a number or a timedelta" in text


@pytest.mark.slow
@given(TIMES)
def test_duration_accepts_any_positive_number_or_timedelta(value):
    assert duration("x", value) == timeout_of(value) == seconds(value)


@pytest.mark.slow
@given(NO_TIME, st.booleans(), st.booleans())
def test_duration_rejects_non_numeric_values_and_quotes_them(value, zero, endless):
    for check in (
        lambda: duration("its name", value, zero=zero, endless=endless),
        lambda: timeout_of(value, "its name"),
    ):
        with pytest.raises(ConfigurationError) as caught:
            check()
        assert str(caught.value).startswith(f"its name is {shown(value)}; it must be ")


@pytest.mark.slow
@given(st.one_of(st.floats(allow_nan=False), st.integers(-(10**300), 10**300), st.timedeltas()))
def test_call_timeout_accepts_negative_zero_and_infinite_values(value):
    assert timeout_of(value) == seconds(value)


@pytest.mark.slow
@given(st.floats(allow_nan=False))
def test_duration_accepts_zero_and_infinity_only_when_enabled(value):
    for zero in (False, True):
        for endless in (False, True):
            allowed = (value > 0 or (zero and value == 0)) and (endless or value < math.inf)
            if allowed:
                assert duration("x", value, zero=zero, endless=endless) == value
            else:
                with pytest.raises(ConfigurationError, match=r"x is .*; it must be (above|at least) 0 seconds"):
                    duration("x", value, zero=zero, endless=endless)


@pytest.mark.slow
@given(st.one_of(st.integers(), st.floats(), st.booleans(), st.text(), st.none(), st.timedeltas()))
def test_count_and_number_validators_reject_wrong_types_and_ranges(value):
    count = type(value) is int and 1 <= value <= 9
    real = type(value) in (int, float) and 1 <= value <= 9
    for check, allowed in ((whole, count), (number, real)):
        if allowed:
            check("x", value, 1, 9)
        else:
            with pytest.raises(ConfigurationError) as caught:
                check("x", value, 1, 9)
            assert str(caught.value).startswith(f"x is {shown(value)}; it must be a")


@pytest.mark.parametrize(
    "make",
    [
        lambda time: GrpcRaftTransport(NodeId("n1"), {}, connect_timeout=time),
        lambda time: GrpcRaftTransport(NodeId("n1"), {}, request_timeout=time),
        lambda time: OrcaService(LoadMetrics(), minimum_interval=time),
        lambda time: DefaultDeadline(time),
        lambda time: DefaultDeadline(None, methods={"/a.B/C": time}),
        lambda time: RaftConfig(election_timeout=(time, 9)),
        lambda time: RaftConfig(election_timeout=(0.15, time)),
    ],
)
def test_constructor_durations_accept_timedelta_and_reject_non_positive_values(make):
    make(2)
    make(timedelta(seconds=2))
    for wrong in (math.nan, "2", True, 0, timedelta(0), -1):
        with pytest.raises(
            ConfigurationError, match="it must be above 0 seconds, as a number or a timedelta"
        ) as caught:
            make(wrong)
        assert repr(wrong) in str(caught.value)


@pytest.mark.parametrize("given", [0.3, (0.1,), (0.1, 0.2, 0.3), "ab", None])
def test_election_timeout_must_be_a_pair_of_durations(given):
    with pytest.raises(ConfigurationError, match=r"election_timeout(\[0\])? is .*; it must be"):
        RaftConfig(election_timeout=given)


def test_retry_policy_converts_timedelta_backoffs_to_seconds():
    codes = {Status.UNAVAILABLE}
    half = timedelta(milliseconds=500)
    policy = RetryPolicy(
        max_attempts=2, initial_backoff=half, max_backoff=1, backoff_multiplier=2, retryable_status_codes=codes
    )
    assert policy.backoffs == (0.5, 1.0)


def test_settings_object_of_the_wrong_class_is_rejected_by_name():
    for make, name in [
        (lambda: Channel("h:1", settings=RaftConfig()), "settings"),
        (lambda: ConnectionPool(ChannelSettings()), "config"),
        (lambda: ChannelSettings(retry=True), "ChannelSettings.retry"),
        (lambda: ChannelSettings(keepalive=10), "ChannelSettings.keepalive"),
    ]:
        with pytest.raises(ConfigurationError, match=rf"^{name} is .*; it must be a"):
            make()
