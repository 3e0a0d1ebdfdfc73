"""Exports metrics through the files of the Prometheus client's multiprocess mode."""

from __future__ import annotations

import atexit
import logging
import os
from threading import Event, Thread
from typing import TYPE_CHECKING, Any, Final, Self

from prometheus_client import values
from prometheus_client.utils import floatToGoString

from orbit_net._base.fork import fork_safe_lock, notice_fork, reset_in_child
from orbit_net._base.observe.histogram import Histogram
from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError
from orbit_net.telemetry.metrics import Metrics

if TYPE_CHECKING:
    from orbit_net.telemetry.instruments import Instrument
    from orbit_net.telemetry.registry import Labels

__all__ = ["MultiprocessExporter"]

_log: Final = logging.getLogger("orbit_net.observe")

_INTERVAL: Final = 1.0
"""Seconds between two writes. Writing at each call instead would take several locks per call."""
_writing: Final = fork_safe_lock()
"""Also held during a fork, so that a child never inherits the Prometheus client's lock from a write of ours."""
_open: Final[set[MultiprocessExporter]] = set()


@set_module("orbit_net.telemetry.prometheus")
class MultiprocessExporter:
    """Writes the metrics of this process to ``PROMETHEUS_MULTIPROC_DIR``, for prefork servers such as gunicorn.

    The Prometheus client's ``MultiProcessCollector`` then reports the sum over all processes; do not register a
    :class:`MetricsCollector` beside it. Open the exporter once, before or after the fork. A thread writes every second,
    and so do :meth:`close` and the interpreter's exit. Call :meth:`flush` before ``os._exit``. Gauges have the mode
    ``livesum``. ``metrics`` are opened and closed with the exporter.

    Example::

        MultiprocessExporter().open()
    """

    def __init__(self, metrics: Metrics | None = None) -> None:
        self._metrics = Metrics() if metrics is None else metrics
        self._written: dict[tuple[Instrument, Labels], list[float]] = {}
        self._values: dict[tuple[Instrument, Labels], list[Any]] = {}
        self._stop = Event()
        reset_in_child(self, MultiprocessExporter._restart_in_child)  # after the reset of its metrics

    def open(self) -> Self:
        """Start collecting and writing metrics. Raises :class:`ConfigurationError` if the multiprocess mode is off."""
        if not getattr(values.ValueClass, "_multiprocess", False):
            raise ConfigurationError("PROMETHEUS_MULTIPROC_DIR must be set before prometheus_client is imported")
        notice_fork()
        with _writing:
            if self not in _open:
                self._metrics.open()
                _open.add(self)
                self._start()
        return self

    def flush(self) -> None:
        """Write the changed metrics now. Raises :class:`OSError` if the directory is not writable."""
        notice_fork()
        with _writing:
            # A gauge that is no longer reported is 0.
            current = {key: [0.0] for key in self._written if key[0].kind == "gauge"} | self._snapshot()
            for key, numbers in current.items():
                before = self._written.get(key)
                if numbers != before:
                    if key not in self._values:
                        self._values[key] = _shared_values(*key)
                    for value, now, then in zip(self._values[key], numbers, before or [0] * len(numbers), strict=True):
                        if key[0].kind == "gauge":
                            value.set(now)
                        elif now != then:
                            value.inc(now - then)
                    self._written[key] = numbers

    def close(self) -> None:
        """Stop collecting metrics, and write their final values."""
        notice_fork()
        with _writing:
            if self in _open:
                _open.remove(self)
                self._stop.set()
                self._metrics.close()
                self.flush()

    def _snapshot(self) -> dict[tuple[Instrument, Labels], list[float]]:
        return {
            (instrument, labels): [*reading.counts, reading.total] if isinstance(reading, Histogram) else [reading]
            for instrument, readings in self._metrics.families()
            for labels, reading in readings
        }

    def _start(self) -> None:
        self._stop = Event()
        Thread(target=self._run, args=(self._stop,), name="orbit_net metrics", daemon=True).start()

    def _run(self, stop: Event) -> None:
        failing = False
        while not stop.wait(_INTERVAL):
            try:
                self.flush()
            except OSError as error:
                if not failing:
                    _log.warning("writing metrics to PROMETHEUS_MULTIPROC_DIR failed, retrying: %s", error)
                failing = True
            else:
                failing = False

    def _restart_in_child(self) -> None:
        if self in _open:
            self._written = self._snapshot()  # whatever was inherited is the parent's to write
            self._start()

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<MultiprocessExporter {'open' if self in _open else 'closed'}>"


def _shared_values(instrument: Instrument, labels: Labels) -> list[Any]:
    """Return the file-backed values of a series: for a histogram one per bucket, not cumulative, and then the sum."""
    names, family = tuple(label.replace(".", "_") for label in instrument.labels), instrument.family
    if instrument.kind == "histogram":
        limits = [*map(floatToGoString, instrument.bounds), "+Inf"]
        samples = [(f"{family}_bucket", (*names, "le"), (*labels, limit)) for limit in limits]
        samples.append((f"{family}_sum", names, labels))
    else:
        samples = [(instrument.samples[0], names, labels)]
    # The client's Histogram accepts only single observations, so this uses the class beneath it.
    make: Any = values.ValueClass
    return [
        make(instrument.kind, family, *sample, instrument.description, multiprocess_mode="livesum")
        for sample in samples
    ]


def _after_fork_in_child() -> None:
    _writing._at_fork_reinit()  # type: ignore[attr-defined] # noqa: SLF001 - as the standard library does


@atexit.register
def _flush_at_exit() -> None:
    for exporter in list(_open):
        exporter.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_writing.acquire, after_in_parent=_writing.release, after_in_child=_after_fork_in_child)
