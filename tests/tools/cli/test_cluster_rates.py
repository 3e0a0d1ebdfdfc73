"""What two reports come to in a second, and what one alone does not say."""

import math

import pytest

from orbit_net._tools.cli.cluster.totals import Totals, Traffic
from orbit_net.proto.orbit.node import LatencyReport

BOUNDS = (0.01, 0.1, 1.0)


def totals(calls, errors=0, counts=()):
    return Totals(calls, errors, BOUNDS if counts else (), counts)


def test_a_rate_is_the_difference_of_two_reports():
    """By the seconds that the node itself counts between them."""
    found = totals(250, 20).traffic(totals(50, 10), 2.0)
    assert (found.calls, found.errors, found.median) == (100.0, 5.0, None)


def test_one_report_makes_no_rate():
    """Nor do two of the same moment."""
    assert totals(250).traffic(totals(50), None) == Traffic()
    assert totals(250).traffic(totals(50), 0.0) == Traffic()


def test_what_was_not_there_before_is_all_new():
    """A link to a node that has joined, and one that was made anew and counts from nothing."""
    assert totals(30).traffic(None, 2.0).calls == 15.0
    assert totals(30, 2).traffic(totals(1_000, 1), 2.0) == Traffic(15.0, 1.0)


def test_latencies_are_those_of_the_time_between():
    """What was slow before the last report is over."""
    before = totals(100, 0, (0, 0, 100, 0))
    found = totals(300, 0, (200, 0, 100, 0)).traffic(before, 1.0)
    assert found.median == pytest.approx(0.005)
    assert found.slow == pytest.approx(0.0099)


def test_no_latency_of_no_call():
    """And none beyond what the histogram can tell."""
    before = totals(100, 0, (0, 0, 100, 0))
    assert before.traffic(before, 1.0) == Traffic(0.0, 0.0, None, None)
    assert totals(10, 0, (0, 0, 0, 10)).traffic(None, 1.0).median == 1.0


def test_histograms_with_other_bounds_begin_anew():
    """A node of another version has other bounds; its calls are still counted."""
    before = Totals(100, 0, (0.5,), (100, 0))
    assert totals(200, 0, (10, 0, 0, 0)).traffic(before, 1.0).median == pytest.approx(0.005)
    assert (before + totals(5, 0, (5, 0, 0, 0))) == Totals(105, 0)


@pytest.mark.parametrize(
    ("bounds", "counts"),
    [
        ([0.1, 0.01], [1, 1, 1]),
        ([0.1], [1]),
        ([], []),
        ([], [3]),
        ([math.nan], [1, 1]),
        ([0.1, math.inf], [1, 1, 1]),
        ([-1e308, 1e308], [1, 1, 1]),
    ],
)
def test_a_histogram_that_is_none(bounds, counts):
    """A peer may send anything: its calls are counted, and their latency is not known."""
    assert Totals.with_latency(7, 1, LatencyReport(bounds=bounds, counts=counts)) == Totals(7, 1)
