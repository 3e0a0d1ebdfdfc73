"""Metric definitions: name, unit, labels, and the derived Prometheus names."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

from orbit_net._base.observe.histogram import LATENCIES, SIZES
from orbit_net._base.public import set_module

__all__ = ["Instrument", "counter", "gauge", "histogram"]

_SUFFIXES: Final = {"s": "_seconds", "By": "_bytes"}
_BOUNDS: Final = {"s": LATENCIES, "By": SIZES}


@set_module("orbit_net.telemetry")
@dataclass(frozen=True, slots=True)
class Instrument:
    """The definition of one metric. ``name`` and ``labels`` use the dotted form of gRPC and OpenTelemetry.

    ``unit`` is a UCUM unit: "s", "By", or an annotation in braces. ``bounds`` are a histogram's upper bucket bounds.
    """

    name: str
    kind: Literal["counter", "gauge", "histogram"]
    unit: str
    labels: tuple[str, ...]
    description: str
    bounds: tuple[float, ...] = ()

    def __hash__(self) -> int:
        return hash(self.name)  # each measurement looks it up, and hashing the bounds is slow

    @property
    def family(self) -> str:
        """The Prometheus metric family name, without a counter's ``_total`` suffix."""
        name = self.name.replace(".", "_") + _SUFFIXES.get(self.unit, "")
        return name.removesuffix("_total") if self.kind == "counter" else name

    @property
    def samples(self) -> tuple[str, ...]:
        """The names of the Prometheus time series of this metric."""
        if self.kind == "histogram":
            return tuple(f"{self.family}_{part}" for part in ("bucket", "count", "sum"))
        return (f"{self.family}_total",) if self.kind == "counter" else (self.family,)


def counter(name: str, unit: str, labels: tuple[str, ...], description: str) -> Instrument:
    """Define a counter."""
    return Instrument(name, "counter", unit, labels, description)


def gauge(name: str, unit: str, labels: tuple[str, ...], description: str) -> Instrument:
    """Define a gauge."""
    return Instrument(name, "gauge", unit, labels, description)


def histogram(
    name: str, unit: str, labels: tuple[str, ...], description: str, bounds: tuple[float, ...] = ()
) -> Instrument:
    """Define a histogram. The default buckets for seconds and bytes are gRPC's."""
    return Instrument(name, "histogram", unit, labels, description, bounds or _BOUNDS[unit])
