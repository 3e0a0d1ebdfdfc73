"""What a load says about when calls are due."""

import pytest

from orbit_net.benchmark import LoadSettings
from orbit_net.errors import ConfigurationError


def test_there_is_an_end():
    """Without a number and a time there are 200 calls; with a time alone it ends them."""
    assert LoadSettings().most == 200
    assert LoadSettings(duration=1.0).most == float("inf")
    assert LoadSettings(duration=1.0, total=5).most == 5


@pytest.mark.parametrize("rate", [0.3, 1, 3, 7, 10, 49.9, 1_000])
@pytest.mark.parametrize("elapsed", [0.0, 0.1, 0.3, 1 / 3, 0.7, 1.0, 2.9])
def test_calls_are_counted_as_they_become_due(rate, elapsed):
    """The two answers never differ by a rounded number."""
    load = LoadSettings(rate=rate, total=5_000)
    assert load.due_before(elapsed) == sum(load.due_at(call) < elapsed for call in range(5_000))


def test_no_more_become_due_than_there_are():
    """Neither beyond the number nor after the time."""
    assert LoadSettings(rate=100, total=30).due_before(10) == 30
    assert LoadSettings(rate=100, duration=0.5).due_before(10) == 50
    assert LoadSettings(duration=0.5).due_before(10) == 0


@pytest.mark.parametrize(
    "options",
    [{"concurrency": 0}, {"total": 0}, {"duration": 0}, {"duration": -1}, {"rate": 0}, {"rate": float("nan")}],
)
def test_nonsense_is_refused(options):
    """The error names the field."""
    [name] = options
    with pytest.raises(ConfigurationError, match=f"LoadSettings.{name} is "):
        LoadSettings(**options)
