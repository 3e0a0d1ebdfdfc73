"""The benchmark of durable actors."""

import pytest
from benchmarks import durable

pytestmark = pytest.mark.once


def cell(*rates):
    return {"rate": rates, "cpu_us": [1e6 / rate for rate in rates]}


def test_durable_actor_benchmark_reports_the_median_ratio_to_the_slower_baseline():
    row = {"store": "S", "loop": "L", "bare": cell(1000, 4000, 4000), "stateless": cell(2000, 2000, 2000)}
    row |= {"durable": cell(500, 1000, 400), "crowded": cell(250, 250, 250)}
    text = durable.markdown(durable.document([row], 3, 1, (10, 1000), "today"))
    assert "| S | L | 4,000 | 2,000 | 500 | 0.50 |" in text
    assert "| S | 2,000 | 4,000 | 2.00 | 500 | 250 |" in text


@pytest.mark.slow
def test_durable_actor_benchmark_reports_a_rate_for_every_workload(monkeypatch):
    monkeypatch.setattr(durable, "STORES", {"sqlite": "SQLite"})
    monkeypatch.setattr(durable, "LOOPS", ("asyncio",))
    [row] = durable.measure(1, 0.01, (10, 100), print)
    assert min(row[name]["rate"][0] for name in ("bare", "stateless", "durable", "crowded")) > 0
