"""Metrics, traces and structured logs, built on the events of :mod:`orbit_net.observe`.

Each backend is a separate module: :mod:`orbit_net.telemetry.prometheus` (extra ``prometheus``),
:mod:`orbit_net.telemetry.opentelemetry` (extra ``otel``) and :mod:`orbit_net.telemetry.logging`.
"""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports

if TYPE_CHECKING:
    from orbit_net.telemetry.instruments import Instrument
    from orbit_net.telemetry.metrics import Metrics
else:
    __getattr__, __dir__ = lazy_exports(
        __name__, {"orbit_net.telemetry.instruments": ["Instrument"], "orbit_net.telemetry.metrics": ["Metrics"]}
    )

__all__ = ["Instrument", "Metrics"]
