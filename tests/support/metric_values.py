"""Metric values as plain data for assertions."""

from orbit_net._base.observe.histogram import Histogram

__all__ = ["counted"]


def counted(metrics, name):
    """Return what a metric has for each set of labels: a number, or how many values of which sum."""
    [readings] = [readings for instrument, readings in metrics.families() if instrument.name == name]
    return {
        labels: (sum(value.counts), value.total) if isinstance(value, Histogram) else value
        for labels, value in readings
    }
