"""Maximum idleness, age and grace on a virtual clock (gRFC A9)."""

import pytest

from orbit_net._rpc.http2 import ConnectionAgeSettings
from orbit_net._rpc.http2.connection_age import ConnectionAge, Retirement
from orbit_net.errors import ConfigurationError

NEVER = float("inf")


def test_connection_age_and_idle_limits_are_off_by_default():
    assert ConnectionAgeSettings() == ConnectionAgeSettings(max_idle=None, max_age=None, age_grace=None)
    life = ConnectionAge(ConnectionAgeSettings(), born=0.0, chance=1.0)
    assert life.due(0.0) == life.due(None) == NEVER
    assert life.act(1e12, 0.0) is None


@pytest.mark.parametrize("name", ["max_idle", "max_age", "age_grace"])
@pytest.mark.parametrize("value", [0, -1.0, float("nan")])
def test_connection_age_settings_must_be_positive(name, value):
    with pytest.raises(ConfigurationError, match=f"{name} is {value}"):
        ConnectionAgeSettings(**{name: value})


def test_connection_retires_once_at_max_idle_after_its_last_call():
    life = ConnectionAge(ConnectionAgeSettings(max_idle=60), born=0.0, chance=0.0)
    assert life.due(10.0) == 70.0
    assert life.act(1e6, None) is None
    assert life.act(69.9, 10.0) is None
    assert life.act(70.0, 10.0) == Retirement(b"max_idle")
    assert life.act(1e6, 10.0) is None


@pytest.mark.parametrize(("chance", "age"), [(-1.0, 90.0), (0.0, 100.0), (1.0, 110.0)])
def test_max_connection_age_has_ten_percent_jitter(chance, age):
    life = ConnectionAge(ConnectionAgeSettings(max_age=100), born=5.0, chance=chance)
    assert life.due(None) == life.due(5.0) == pytest.approx(5 + age)
    assert life.act(4.9 + age, None) is None
    assert life.act(5.1 + age, None) == Retirement(b"max_age")


def test_max_age_grace_is_infinite_by_default():
    life = ConnectionAge(ConnectionAgeSettings(max_age=100), born=0.0, chance=0.0)
    assert life.act(100.0, None) == Retirement(b"max_age")
    assert life.due(None) == NEVER


def test_connection_is_aborted_once_when_the_age_grace_expires():
    life = ConnectionAge(ConnectionAgeSettings(max_age=100, age_grace=10), born=0.0, chance=0.0)
    assert life.act(101.0, None) == Retirement(b"max_age")
    assert life.due(None) == 111.0
    assert life.act(110.9, None) is None
    assert life.act(111.0, None) == Retirement(b"max_age", abort=True)
    assert life.act(1e9, None) is None


def test_connection_that_hits_max_idle_before_max_age_drains_without_a_grace_deadline():
    life = ConnectionAge(ConnectionAgeSettings(max_idle=10, max_age=100, age_grace=1), born=0.0, chance=0.0)
    assert life.act(10.0, 0.0) == Retirement(b"max_idle")
    assert life.due(0.0) == NEVER
