"""The rows of the scale bench do what they say, with few; what they measure is read, not tested."""

import pytest
from benchmarks import growth
from benchmarks.growth import ROWS
from benchmarks.profile import Sampler, part_of
from benchmarks.workers import measure

import orbit_net

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.anyio
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.measure.__name__)
async def test_a_row(row, monkeypatch):
    """It makes its calls and has a cost."""
    monkeypatch.setattr(growth, "_CALLS", 20)
    assert await row.measure(3) > 0


def test_two_server_processes():
    """Both are called, and what they spend is found."""
    rate, cost = measure(2, "asyncio")
    assert rate > 0
    assert 0 < cost < 0.1


def test_parts():
    """Code is counted for the part of the whole that it belongs to."""
    with Sampler() as sampler:
        for _ in range(200):
            sum(range(100_000))
    assert sampler.samples
    assert part_of(orbit_net.__file__) in ("orbit_net.__init__", "other")
    assert part_of("/somewhere/site-packages/trio/_core/_run.py") == "trio"
