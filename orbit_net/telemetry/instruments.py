"""What a metric is: its name, its unit, its labels, and what Prometheus calls it."""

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
    """One metric. ``name`` and ``labels`` are as gRPC and OpenTelemetry write them, with dots.

    ``unit`` is UCUM's: "s", "By", or what is counted in braces. ``bounds`` are the upper ends of a histogram's buckets.
    """

    name: str
    kind: Literal["counter", "gauge", "histogram"]
    unit: str
    labels: tuple[str, ...]
    description: str
    bounds: tuple[float, ...] = ()

    @property
    def family(self) -> str:
        """The name at Prometheus, without the ``_total`` that it gives to the samples of a counter."""
        name = self.name.replace(".", "_") + _SUFFIXES.get(self.unit, "")
        return name.removesuffix("_total") if self.kind == "counter" else name

    @property
    def samples(self) -> tuple[str, ...]:
        """The names that a query can ask Prometheus for."""
        if self.kind == "histogram":
            return tuple(f"{self.family}_{part}" for part in ("bucket", "count", "sum"))
        return (f"{self.family}_total",) if self.kind == "counter" else (self.family,)


def counter(name: str, unit: str, labels: tuple[str, ...], description: str) -> Instrument:
    """Return a metric that only goes up."""
    return Instrument(name, "counter", unit, labels, description)


def gauge(name: str, unit: str, labels: tuple[str, ...], description: str) -> Instrument:
    """Return a metric that says how things are now."""
    return Instrument(name, "gauge", unit, labels, description)


def histogram(
    name: str, unit: str, labels: tuple[str, ...], description: str, bounds: tuple[float, ...] = ()
) -> Instrument:
    """Return a metric of how values spread; the buckets of seconds and of bytes are gRPC's."""
    return Instrument(name, "histogram", unit, labels, description, bounds or _BOUNDS[unit])
