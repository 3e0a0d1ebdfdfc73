"""Smoke tests of the scale benchmarks and the profiler."""

import pytest
from benchmarks import growth
from benchmarks.growth import ROWS
from benchmarks.profile import Sampler, part_of
from benchmarks.workers import measure

import orbit_net

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.anyio
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.measure.__name__)
async def test_each_scale_benchmark_measures_a_positive_cost(row, monkeypatch):
    monkeypatch.setattr(growth, "_CALLS", 20)
    assert await row.measure(3) > 0


def test_benchmark_of_two_server_processes_measures_rate_and_cpu_cost():
    rate, cost = measure(2, "asyncio")
    assert rate > 0
    assert 0 < cost < 0.1


def test_profiler_takes_samples_and_attributes_files_to_their_package():
    with Sampler() as sampler:
        for _ in range(200):
            sum(range(100_000))
    assert sampler.samples
    assert part_of(orbit_net.__file__) in ("orbit_net.__init__", "other")
    assert part_of("/somewhere/site-packages/trio/_core/_run.py") == "trio"
