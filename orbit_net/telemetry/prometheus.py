"""Prometheus export of the metrics. Needs the extra ``prometheus``.

Names follow Prometheus's conventions: ``grpc.client.attempt.duration`` becomes
``grpc_client_attempt_duration_seconds``. ``docs/reference/metrics.md`` lists them all.
"""

from __future__ import annotations

import os
from itertools import accumulate, chain
from typing import TYPE_CHECKING, Final, Self

from anyio.lowlevel import checkpoint

from orbit_net._base.extras import install_command

try:
    from prometheus_client import REGISTRY, generate_latest
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
    from prometheus_client.registry import Collector
    from prometheus_client.utils import floatToGoString
except ModuleNotFoundError as error:
    text = f"{error.name} is missing: {install_command('prometheus')}"
    raise ModuleNotFoundError(text, name=error.name) from None

from orbit_net._base.observe.histogram import Histogram
from orbit_net._base.permissions import DIRECTORY
from orbit_net._rpc.server.worker_program import in_worker_thread
from orbit_net.errors import ConfigurationError
from orbit_net.telemetry.http_page import HttpPage
from orbit_net.telemetry.metrics import INSTRUMENTS, Metrics
from orbit_net.telemetry.multiprocess import MultiprocessExporter
from orbit_net.telemetry.worker_pages import merge_pages, page_address, read_pages

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from os import PathLike

    from prometheus_client import CollectorRegistry
    from prometheus_client.metrics_core import Metric

    from orbit_net.telemetry.instruments import Instrument
    from orbit_net.telemetry.registry import Readings

__all__ = ["MetricsCollector", "MetricsServer", "MultiprocessExporter", "metrics_server", "worker_metrics"]

_FORMAT: Final = "text/plain; version=0.0.4; charset=utf-8"
_TURN: Final = 1_000
"""The number of samples formatted before yielding to the event loop."""


class MetricsCollector(Collector):
    """A collector that exposes ``metrics`` in a registry of the Prometheus client.

    Example::

        REGISTRY.register(MetricsCollector(Metrics().open()))
    """

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics

    def describe(self) -> Iterator[Metric]:
        """Yield the metric families without values, so that the registry can detect duplicates."""
        return (_metric(instrument, ()) for instrument in INSTRUMENTS)

    def collect(self) -> Iterator[Metric]:
        """Yield the metric families with their current values."""
        return (_metric(instrument, readings) for instrument, readings in self._metrics.families())


class MetricsServer(HttpPage):
    """Serves metrics at ``/metrics`` while it is open; see :func:`metrics_server`."""

    def __init__(
        self, address: str, metrics: Metrics, registry: CollectorRegistry, folder: str | PathLike[str] | None = None
    ) -> None:
        super().__init__(address, "/metrics", _FORMAT, self._page)
        self._metrics = metrics
        self._registry = registry
        self._folder = folder

    async def open(self) -> Self:
        """Start collecting metrics and serving. Raises :class:`ConfigurationError` if the address cannot be bound."""
        await super().open()
        self._metrics.open()
        return self

    async def aclose(self) -> None:
        """Stop collecting metrics and serving. The counters keep their values."""
        self._metrics.close()
        await super().aclose()

    async def _page(self) -> Iterable[bytes]:
        if self._folder is None:
            return self._text()
        own = []
        for part in self._text():
            own.append(part)
            await checkpoint()
        return merge_pages({str(os.getpid()): b"".join(own).decode(), **await read_pages(self._folder)})

    def _text(self) -> Iterator[bytes]:
        shown = set()
        for metric in chain(self._registry.collect(), MetricsCollector(self._metrics).collect()):
            # A MetricsCollector in the registry would duplicate our metrics, which Prometheus rejects.
            if metric.name not in shown:
                shown.add(metric.name)
                yield from _texts(metric)


def metrics_server(
    address: str,
    *,
    metrics: Metrics | None = None,
    registry: CollectorRegistry = REGISTRY,
    workers: str | PathLike[str] | None = None,
) -> MetricsServer:
    """Return an async context manager that serves this process's metrics at ``/metrics``, without a thread.

    There is no authentication. Example: ``async with metrics_server("127.0.0.1:9464")``.

    Args:
        address: The address to listen on.
        metrics: The metrics to collect while the block runs; pass your own to change their limits.
        registry: A Prometheus client registry whose metrics are served too.
        workers: A directory in which other processes run :func:`worker_metrics`. Their metrics are included, and
            every sample gets a ``pid`` label.
    """
    return MetricsServer(address, Metrics() if metrics is None else metrics, registry, workers)


def worker_metrics(
    folder: str | PathLike[str], *, metrics: Metrics | None = None, registry: CollectorRegistry = REGISTRY
) -> MetricsServer:
    """Expose this process's metrics through another process's :func:`metrics_server` with the same directory.

    Raises :class:`ConfigurationError` in a worker thread, whose calls :func:`metrics_server` already counts.

    Example::

        @asynccontextmanager
        async def make_server():  # for serve_workers
            async with worker_metrics("/run/shop"), Server([Shop()]) as server:
                yield server

        async with metrics_server("127.0.0.1:9464", workers="/run/shop"):
            await serve_workers(make_server, "0.0.0.0:50051")
    """
    if in_worker_thread.get():
        raise ConfigurationError(
            "worker_metrics is for worker processes: with threads=True, enter only metrics_server, around serve_workers"
        )
    os.makedirs(folder, DIRECTORY, exist_ok=True)
    return metrics_server(page_address(folder), metrics=metrics, registry=registry)


def _metric(instrument: Instrument, readings: Readings) -> Metric:
    labels = [label.replace(".", "_") for label in instrument.labels]
    if instrument.kind == "histogram":
        return _histogram(instrument, labels, readings)
    kind = CounterMetricFamily if instrument.kind == "counter" else GaugeMetricFamily
    metric = kind(instrument.family, instrument.description, labels=labels)
    for values, number in readings:
        assert not isinstance(number, Histogram)
        metric.add_metric(values, number)
    return metric


def _histogram(instrument: Instrument, labels: list[str], readings: Readings) -> Metric:
    metric = HistogramMetricFamily(instrument.family, instrument.description, labels=labels)
    limits = [*map(floatToGoString, instrument.bounds), "+Inf"]
    for values, spread in readings:
        assert isinstance(spread, Histogram)
        # Copy the counts atomically: other threads may be recording.
        counts = accumulate(spread.counts.copy())
        metric.add_metric(values, list(zip(limits, counts, strict=True)), spread.total)
    return metric


class _Part(Collector):
    """Wraps one metric family as a registry, for the Prometheus client's text writer."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    def collect(self) -> Iterator[Metric]:
        yield self._metric


def _texts(metric: Metric) -> Iterator[bytes]:
    """Yield the text of a metric, in parts where it is a long one of ours."""
    samples = metric.samples
    if len(samples) <= _TURN or not isinstance(metric, HistogramMetricFamily):
        yield generate_latest(_Part(metric))
        return
    for start in range(0, len(samples), _TURN):
        metric.samples = samples[start : start + _TURN]
        text = generate_latest(_Part(metric))
        # The HELP and TYPE lines may appear only once.
        yield text if not start else text.split(b"\n", 2)[2]
