"""Metric instruments: buckets, names and the limit on label sets."""

import pytest

from orbit_net._base.observe.histogram import LATENCIES, SIZES, Histogram
from orbit_net.telemetry.instruments import counter, gauge, histogram
from orbit_net.telemetry.registry import Cells


def test_histogram_bucket_includes_its_upper_bound():
    spread = Histogram((0, 1, 5))
    for value in (0, 0.5, 1, 1.1, 5, 6, 700):
        spread.record(value)
    assert (spread.counts, spread.total) == ([1, 2, 2, 2], 713.6)


def test_keys_with_the_same_labels_share_a_metric_cell():
    cells = Cells(lambda _: [], 10, lambda key: (key[0].lower(),))
    cells["A",].append(1)
    cells["a",].append(2)
    cells["b",].append(3)
    assert cells.by_labels == {("a",): [1, 2], ("b",): [3]}


@pytest.mark.slow
def test_label_sets_over_the_limit_share_one_overflow_cell():
    cells = Cells(lambda _: [], 3)
    for number in range(100_000):
        cells[f"{number}", "x"].append(number)
    cells["1", "x"].append("again")
    assert cells.by_labels.keys() == {("0", "x"), ("1", "x"), ("2", "x"), ("other", "other")}
    assert cells.by_labels["1", "x"] == [1, "again"]
    assert len(cells.by_labels["other", "other"]) == 99_997
    assert len(cells) <= 3


def test_prometheus_names_get_unit_and_total_suffixes():
    assert counter("a.b.started", "{call}", (), "").samples == ("a_b_started_total",)
    assert gauge("a.open", "{connection}", (), "").samples == ("a_open",)
    assert histogram("a.size", "By", (), "").samples == (
        "a_size_bytes_bucket",
        "a_size_bytes_count",
        "a_size_bytes_sum",
    )
    assert histogram("a.duration", "s", (), "").family == "a_duration_seconds"


def test_histogram_buckets_are_those_of_grfc_a66():
    """gRFC A66 lists them; their ends go up."""
    assert (len(LATENCIES), LATENCIES[:3], LATENCIES[-2:]) == (41, (0, 0.00001, 0.00005), (50, 100))
    assert (0, 1024, 2048, 4096, *(1024 * 4**power for power in range(2, 12))) == SIZES
    assert all(list(bounds) == sorted(set(bounds)) for bounds in (LATENCIES, SIZES))
